//! Validates the `system` and `systems` sections.

use std::collections::BTreeSet;

use super::{admin::Templates, command::command};
use crate::scenario::{Findings, MAIN, NODES_MAX, Name, Nodes, Scenario, SystemEntry, SystemKind, SystemSettings};

/// Maximum systems per scenario.
const SYSTEMS_MAX: usize = 8;

pub(super) fn systems(scenario: &Scenario, own_client: bool, findings: &mut Findings<'_>) {
    let several = scenario.systems.as_ref();
    match (&scenario.system, several) {
        (Some(_), Some(several)) if several.contains_key(MAIN) => {
            findings.add("systems.main", "`system` is called `main` already; rename this one");
        }
        (None, None) => findings.add(
            "",
            "no system is given; add `system: { kind: command, ... }` or `system: { preset: NAME_OR_FILE }`, or start from `firedrill new`",
        ),
        _ => {}
    }
    if let Some(several) = several {
        let systems = scenario.systems();
        findings.check((1..=SYSTEMS_MAX).contains(&systems.len()), "systems", || {
            format!("{} systems are out of range; use 1 to {SYSTEMS_MAX}", systems.len())
        });
        let nodes: usize = systems.iter().map(|it| it.1.topology().nodes.len()).sum();
        findings.check(nodes <= NODES_MAX, "systems", || {
            format!("the systems have {nodes} nodes together; use up to {NODES_MAX}")
        });
        for name in several.keys() {
            findings.check(name.parse::<Name>().is_ok(), &format!("systems.{name}"), || {
                format!(
                    "`{name}` is not a valid name; use lower-case letters, digits and dashes, starting with a letter"
                )
            });
        }
    }
    for (name, system) in scenario.systems() {
        let path = if several.is_some_and(|it| it.contains_key(name)) {
            format!("systems.{name}")
        } else {
            "system".to_owned()
        };
        one_system(system, &path, findings);
        dependencies(scenario, name, system, &path, findings);
        if let Some(own) = system.command() {
            // Without any load, the missing load is reported too.
            let needs_client = !own_client && (scenario.has_load_on(name) || scenario.systems().len() == 1);
            command(
                &Templates::new(scenario, name, system),
                own,
                needs_client,
                &path,
                findings,
            );
        }
        for (_, key, patterns) in system.milestones.iter().flat_map(|it| it.all()) {
            for (index, pattern) in patterns.iter().enumerate() {
                let is_specific = !pattern.trim_matches(['*', ' ']).is_empty();
                findings.check(is_specific, &format!("{path}.milestones.{key}[{index}]"), || {
                    format!(
                        "the pattern `{pattern}` matches every line; give text that only the milestone's line contains"
                    )
                });
            }
        }
        if let Some(model) = &system.fault_model {
            model.validate(&format!("{path}.fault_model"), findings);
        }
        super::driver::guarantee_applies(scenario, name, system, &path, findings);
        if let Some(settings) = system.registered_settings() {
            settings.validate(system, &scenario.systems(), &path, findings);
        }
    }
}

fn dependencies(scenario: &Scenario, name: &str, system: &SystemEntry, path: &str, findings: &mut Findings<'_>) {
    let names = Vec::from_iter(scenario.systems().into_iter().map(|it| it.0));
    for (index, other) in system.depends_on.iter().enumerate() {
        let path = format!("{path}.depends_on[{index}]");
        findings.check_known(&path, "system", other, &names);
        findings.check(!scenario.dependencies_of(other).contains(name), &path, || {
            format!(
                "`{name}` depends on `{other}`, which depends on `{name}`, so neither can start; remove one of the two"
            )
        });
    }
}

fn one_system(system: &SystemEntry, path: &str, findings: &mut Findings<'_>) {
    let kind = system.kind.name();
    for (name, timeout) in [
        ("start_timeout", system.start_timeout),
        ("stop_timeout", system.stop_timeout),
        ("tear_down_timeout", system.tear_down_timeout),
    ] {
        findings.check(
            timeout.is_none_or(|it| it.as_millis() > 0),
            &format!("{path}.{name}"),
            || format!("`{name}` must be at least 1ms; write a duration such as 30s"),
        );
    }
    let all = system.all_nodes();
    let nodes = all.count();
    findings.check((1..=NODES_MAX).contains(&nodes), &format!("{path}.nodes"), || {
        format!("{nodes} nodes are out of range; use 1 to {NODES_MAX}")
    });
    if let Nodes::Named(names) = &all {
        findings.check(
            names.iter().collect::<BTreeSet<_>>().len() == names.len(),
            &format!("{path}.nodes"),
            || "a node name is given twice; use unique names".to_owned(),
        );
        findings.check(system.kind == SystemKind::Command, &format!("{path}.nodes"), || {
            format!("nodes of kind {kind} are named n1, n2, ...; give a count instead of names")
        });
    }
    if let Some(zones) = &system.zones {
        let distinct = zones.iter().collect::<BTreeSet<_>>().len();
        findings.check(distinct == zones.len(), &format!("{path}.zones"), || {
            "a zone is given twice; keep one".to_owned()
        });
        findings.check(zones.len() <= nodes, &format!("{path}.zones"), || {
            format!(
                "{} zones for {nodes} nodes; each zone needs at least one node",
                zones.len()
            )
        });
    }
    spares_and_release(system, path, findings);
    project(system, path, findings);
}

fn spares_and_release(system: &SystemEntry, path: &str, findings: &mut Findings<'_>) {
    let settings = system.registered_settings();
    let supported = system.kind == SystemKind::Command || settings.is_some_and(SystemSettings::has_spares_and_releases);
    for (key, given) in [
        ("spares", system.spares.is_some()),
        ("release", system.release.is_some()),
    ] {
        findings.check(supported || !given, &format!("{path}.{key}"), || {
            format!("`{key}` is not valid for kind {}; remove it", system.kind.name())
        });
    }
    let Some(spares) = system.spares else { return };
    let (nodes, path) = (system.all_nodes(), format!("{path}.spares"));
    let room = u32::try_from(NODES_MAX.saturating_sub(nodes.count())).unwrap_or(0);
    findings.check((1..=room).contains(&spares), &path, || {
        let nodes = nodes.count();
        format!("`spares: {spares}` is out of range for {nodes} nodes; use 1 to {room}, or remove it")
    });
    for name in system.spare_names().iter().filter(|name| nodes.names().contains(name)) {
        findings.add(
            &path,
            format!("a spare is named `{name}`, like one of `nodes`; rename that node"),
        );
    }
}

fn project(system: &SystemEntry, path: &str, findings: &mut Findings<'_>) {
    let Some(project) = &system.project else { return };
    let path = format!("{path}.project");
    let is_valid = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '-' | '_');
    findings.check(!project.is_empty() && project.chars().all(is_valid), &path, || {
        format!("`{project}` is not a Compose project name; use lower-case letters, digits, dashes and underscores")
    });
    if let Some(own) = system.command() {
        findings.check(system.sets("attach") && own.compose.is_none(), &path, || {
            "`project` names containers that already run; use it with `attach` and without `compose`".to_owned()
        });
    } else {
        let can_attach = system.registered_settings().is_some_and(SystemSettings::can_attach);
        findings.check(can_attach, &path, || {
            let kind = system.kind.name();
            format!("a system of kind {kind} cannot use running containers; remove `project`")
        });
    }
}
