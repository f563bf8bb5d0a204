//! Validates the `system` and `systems` sections, and derives a system's topology.

use std::collections::BTreeSet;

use firedrill_core::{
    base::did_you_mean,
    target::{ExternalNodes, Topology, TopologyNode},
};
use firedrill_system::AdminSpec;

use super::{command::command, findings::Findings};
use crate::scenario::{
    model::Scenario,
    system::{EffectEntry, FIELDS, NODES_MAX, Nodes, SystemEntry},
    system_kind::{SystemKind, SystemSettings},
    units::Name,
};

/// Maximum systems per scenario.
const SYSTEMS_MAX: usize = 4;

impl SystemEntry {
    /// Returns the nodes, from either `services` or `nodes`.
    #[must_use]
    pub fn all_nodes(&self) -> Nodes {
        let services = self.services.clone().map(Nodes::Named);
        services.unwrap_or_else(|| self.nodes.clone())
    }

    /// Returns the topology against which steps are validated.
    #[must_use]
    pub fn topology(&self) -> Topology {
        match self.registered_settings() {
            Some(settings) => settings.topology(self),
            None if self.kind == SystemKind::Command => Topology {
                releases: self.admin_spec().release_names(),
                external: Some(ExternalNodes {
                    spares: self.spare_names().into_iter().collect(),
                    ..ExternalNodes::default()
                }),
                ..self.topology_of([self.all_nodes().names(), self.spare_names()].concat())
            },
            None => self.topology_of(self.all_nodes().names()),
        }
    }

    /// Returns the names of the spares. An excessive count, which validation rejects, is capped here.
    #[must_use]
    pub fn spare_names(&self) -> Vec<String> {
        let numbers = self.all_nodes().count().saturating_add(1)..=NODES_MAX;
        let numbers = numbers.zip(0..self.spares.unwrap_or(0));
        numbers.map(|(number, _)| format!("n{number}")).collect()
    }

    pub(crate) fn admin_spec(&self) -> AdminSpec {
        AdminSpec {
            roles: self.roles.clone().unwrap_or_default(),
            init: self.init.clone().unwrap_or_default(),
            setup: self.setup.clone().unwrap_or_default(),
            releases: self.releases.clone().unwrap_or_default(),
            release: self.release.clone(),
            spares: self.spare_names().into_iter().collect(),
            operations: self.operations.clone().unwrap_or_default(),
        }
    }

    /// Returns a topology of the nodes called `names`, assigned to the zones round-robin.
    #[must_use]
    pub fn topology_of(&self, names: Vec<String>) -> Topology {
        let zones = self.zones.as_deref().unwrap_or_default();
        let nodes = names
            .into_iter()
            .zip((0..zones.len().max(1)).cycle())
            .map(|(name, zone)| TopologyNode {
                name,
                zone: zones.get(zone).map(ToString::to_string).unwrap_or_default(),
            })
            .collect();
        Topology {
            nodes,
            ..Topology::default()
        }
    }

    /// Returns the names of the ports that each node listens on. Defaults to `client`.
    #[must_use]
    pub fn port_names(&self) -> Vec<String> {
        let given: Vec<String> = self.ports.iter().flatten().map(ToString::to_string).collect();
        match &self.listens {
            _ if !given.is_empty() => given,
            Some(listens) => listens.keys().cloned().collect(),
            None => vec!["client".to_owned()],
        }
    }
}

pub(super) fn systems(scenario: &Scenario, own_client: bool, findings: &mut Findings<'_>) {
    let several = scenario.systems.as_ref();
    match (&scenario.system, several) {
        (Some(_), Some(_)) => findings.add("systems", "`system` and `systems` are both given; keep one"),
        (None, None) => findings.add(
            "",
            "no system is given; add `system: { kind: command, ... }` or `system: { preset: NAME_OR_FILE }`, or start from `firedrill new`",
        ),
        _ => {}
    }
    if let Some(several) = several {
        findings.check((1..=SYSTEMS_MAX).contains(&several.len()), "systems", || {
            format!("{} systems are out of range; use 1 to {SYSTEMS_MAX}", several.len())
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
        let path = if several.is_some() {
            format!("systems.{name}")
        } else {
            "system".to_owned()
        };
        one_system(system, own_client, &path, findings);
        super::driver::guarantee_applies(scenario, name, system, &path, findings);
        if let Some(settings) = system.registered_settings() {
            settings.validate(system, scenario, &path, findings);
        }
    }
}

fn one_system(system: &SystemEntry, own_client: bool, path: &str, findings: &mut Findings<'_>) {
    let kind = system.kind.name();
    for field in FIELDS {
        let given = (field.is_set)(system);
        if given && field.kind != system.kind {
            let name = field.name;
            let field_kind = field.kind.name();
            findings.add(
                &format!("{path}.{name}"),
                format!("`{name}` is only valid for kind {field_kind}, not {kind}; remove it"),
            );
        }
        let required = field.required && !((own_client || system.driver.is_some()) && field.name == "client");
        if required && field.kind == system.kind && !given {
            findings.add(
                path,
                format!("a system of kind {kind} needs `{0}`; add `{0}: ...`", field.name),
            );
        }
    }
    for (name, timeout) in [
        ("start_timeout", system.start_timeout),
        ("stop_timeout", system.stop_timeout),
    ] {
        findings.check(
            timeout.is_none_or(|it| it.as_millis() > 0),
            &format!("{path}.{name}"),
            || format!("`{name}` must be at least 1ms; write a duration such as 30s"),
        );
        if let Some(timeout) = timeout.filter(|_| system.kind == SystemKind::Scripted) {
            findings.add(
                &format!("{path}.{name}"),
                format!("`{name}: {timeout}` has no effect, because a scripted system has no processes; remove it"),
            );
        }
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
        findings.check(system.kind != SystemKind::Scripted, &format!("{path}.zones"), || {
            let zones = Vec::from_iter(zones.iter().map(Name::as_str)).join(", ");
            format!("`zones: [{zones}]` has no effect, because a scripted system has no processes; remove it")
        });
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
    command(system, path, findings);
    spares_and_release(system, path, findings);
    project(system, path, findings);
    for (i, outage) in system.outages.iter().flatten().enumerate() {
        let path = format!("{path}.outages[{i}].effect");
        match &outage.effect {
            EffectEntry::Errors(share) => findings.check((0.0..=1.0).contains(share), &path, || {
                format!("`{share}` is not a valid fraction; use 0 to 1")
            }),
            EffectEntry::Slow(factor) => findings.check((1.0..=1e6).contains(factor), &path, || {
                format!("`{factor}` is not a valid factor; use 1 or more")
            }),
            EffectEntry::Flapping { on, off } => {
                findings.check(!on.get().is_zero() && !off.get().is_zero(), &path, || {
                    "`on` and `off` must both be longer than 0s; use `dead` for a continuous outage".to_owned()
                })
            }
            EffectEntry::Dead | EffectEntry::Silent => {}
        }
    }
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
    if system.kind == SystemKind::Command {
        findings.check(system.attach.is_some() && system.compose.is_none(), &path, || {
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

/// Returns the system called `name`. Reports an unknown name, or a missing name if there are several systems.
pub(super) fn named_system<'a>(
    scenario: &'a Scenario,
    name: Option<&str>,
    path: &str,
    findings: &mut Findings<'_>,
) -> Option<&'a SystemEntry> {
    let system = scenario.system_named(name);
    if system.is_none() && !scenario.systems().is_empty() {
        let names: Vec<&str> = scenario.systems().into_iter().map(|(name, _)| name).collect();
        match name {
            Some(name) => findings.add(
                path,
                format!("there is no system `{name}`; {}", did_you_mean(name, names)),
            ),
            None => findings.add(
                path,
                format!("there are several systems; name one: {}", names.join(", ")),
            ),
        }
    }
    system.map(|(_, system)| system)
}
