//! Renders a plan as text: systems, workloads, timeline and expectations.

use firedrill_core::base::{HumanDuration, format_outage_offset};
use firedrill_core::history::Class;
use firedrill_system::{DiskKind, SystemKind, SystemSpec};
use firedrill_workload::ScheduleSpec;

use super::{Start, model::Plan, systems::registered_info};
use crate::scenario::{CheckSelection, Incident, LoadKind, WhenEvent};

/// Renders the plan as a series of aligned tables.
#[must_use]
pub fn table(plan: &Plan) -> String {
    let profile = plan.profile.as_ref().map(|name| format!("profile {name}, "));
    let mut out = format!(
        "{}  ({}seed {}, backend {}, {} run(s))\n{}\n\n",
        plan.scenario,
        profile.unwrap_or_default(),
        plan.seed,
        plan.backend,
        plan.repeat,
        plan.description
    );
    let systems = || plan.systems.iter();
    out += &section("system", systems().map(|it| [it.name.clone(), system_text(it)]));
    let fallbacks = systems().filter_map(|it| super::requirements::proxy_fallback(plan, it));
    out += &section("on this machine", fallbacks.map(|text| [text]));
    out += &section("load", plan.loads.iter().map(|it| [it.system.clone(), load_text(it)]));
    out += &section("timeline", timeline(plan));
    if let Some(it) = &plan.incident {
        let why = format!("{} [{}]", it.mechanism, it.confidence.name());
        let facts = [
            ["what", &it.event],
            ["when", &it.date],
            ["duration", &it.lasted],
            ["why", &why],
        ];
        let facts = facts.into_iter().map(|row| row.map(str::to_owned));
        out += &section("incident", facts.chain(labelled("source", &it.links)));
        let title = format!("incident timeline and scenario steps (time scale {})", it.time_scale);
        out += &section(&title, incident_timeline(plan, it));
    }
    out += &section("expected", expected(plan));
    if let Some(scope) = &plan.scope {
        let covered = labelled("covered", &scope.covered);
        out += &section("scope", covered.chain(labelled("not covered", &scope.not_covered)));
        let lacking = scope.not_carried_over.iter().map(|text| [text.clone()]);
        out += &section("not carried over to this system", lacking);
    }
    out
}

/// Formats rows as aligned columns, omitting those that are empty in every row.
#[must_use]
pub fn aligned<const N: usize>(rows: &[[String; N]]) -> String {
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..N).map(width).collect();
    let line = |row: &[String; N]| {
        let cells = row.iter().zip(&widths).filter(|(_, width)| **width > 0);
        let cells: Vec<String> = cells.map(|(cell, width)| format!("{cell:<width$}")).collect();
        format!("{}\n", cells.join("  ").trim_end())
    };
    rows.iter().map(line).collect()
}

/// Formats a titled table, or nothing if there are no rows.
fn section<const N: usize>(title: &str, rows: impl IntoIterator<Item = [String; N]>) -> String {
    match aligned(&Vec::from_iter(rows)).trim_end() {
        "" => String::new(),
        table => format!("{title}\n  {}\n\n", table.replace('\n', "\n  ")),
    }
}

fn labelled<'a>(label: &str, texts: impl IntoIterator<Item = &'a String>) -> impl Iterator<Item = [String; 2]> {
    texts.into_iter().map(move |text| [label.to_owned(), text.clone()])
}

fn system_text(system: &SystemSpec) -> String {
    let project = system.project.iter().map(|it| format!(", in the Compose project {it}"));
    let order = (!system.depends_on.is_empty()).then(|| format!(", starts after {}", system.depends_on.join(" and ")));
    std::iter::once(kind_text(system)).chain(project).chain(order).collect()
}

fn kind_text(system: &SystemSpec) -> String {
    match &system.kind {
        SystemKind::Registered(spec) => match registered_info(spec) {
            Some(info) => (info.describe)(system),
            None => spec.kind.clone(),
        },
        SystemKind::Command(spec) => {
            let disk = match spec.disk {
                None => "",
                Some(DiskKind::Volatile) => ", disks that lose unsynced writes",
                Some(DiskKind::IgnoreFsync) => ", disks that IGNORE fsync",
            };
            let nodes = spec.nodes.len();
            if let Some(file) = &spec.compose {
                return format!("command, {nodes} services of {file}");
            }
            if let Some(pods) = &spec.pods {
                return format!("command, {nodes} nodes, existing pods with `{}`", pods.selector);
            }
            if !spec.attach.is_empty() {
                return format!("command, {nodes} existing containers");
            }
            let first = spec.nodes.keys().next().map_or("", String::as_str);
            let spec = spec.of_node(first, spec.first_release());
            if let (Some(image), []) = (&spec.image, spec.command.as_slice()) {
                return format!("command, {nodes} nodes{disk}, image {image}");
            }
            let command = spec.command.join(" ");
            match command.trim_end().split_once('\n') {
                Some((first_line, _)) => format!("command, {nodes} nodes{disk}, `{first_line} …`"),
                None => format!("command, {nodes} nodes{disk}, `{}`", command.trim_end()),
            }
        }
    }
}

fn load_text(load: &firedrill_workload::LoadSpec) -> String {
    let rate = match &load.schedule {
        ScheduleSpec::Constant(rate) => format!("{rate} at constant spacing"),
        ScheduleSpec::Poisson(rate) => format!("{rate}, Poisson arrivals"),
        ScheduleSpec::Ramp(ramp) => format!("{} to {} over {}", ramp.from, ramp.to, seconds(ramp.over.as_millis())),
        ScheduleSpec::Steps(steps) => format!("{} rate steps", steps.len()),
    };
    let class = load.class;
    let mut text = format!("{class} {rate}, {} bytes", load.size_bytes);
    match class {
        Class::Send => {
            let sessions = u64::from(load.users) * u64::from(load.devices);
            text += &format!(
                ", {} accounts x {} devices = {sessions} sessions",
                load.users, load.devices
            );
            if load.consumer_groups {
                text += ", in a consumer group per account";
            }
        }
        Class::Put if load.users == 1 => text += ", 1 key",
        Class::Put => text += &format!(", {} keys", load.users),
        _ => match LoadKind::of(load.class) {
            Some(kind) => text += &format!(", {}", (kind.describe)(load)),
            None => text += &format!(", {} sessions", load.users),
        },
    }
    text += &format!(
        ", at most {} attempts of {} each",
        load.retry.attempts,
        seconds(load.op_timeout_ms)
    );
    if let Some(probe) = &load.probe {
        text += &format!(", probe {probe} per shard");
    }
    text
}

/// Returns the timeline rows. The columns are the time, the name and the description.
fn timeline(plan: &Plan) -> Vec<[String; 3]> {
    let row = |cells: [&str; 3]| cells.map(str::to_owned);
    let time = |duration: HumanDuration| seconds(duration.as_millis());
    let steady = &plan.steady_state;
    let conditions = Vec::from_iter(steady.require.iter().map(|expr| expr.text.as_str())).join(" and ");
    let (lasts, timeout) = (time(steady.lasts), time(steady.timeout));
    let steady = format!("{conditions} for {lasts}, timeout {timeout}");
    let mut rows = vec![row(["before 0s", "steady", &steady])];
    for step in &plan.steps {
        let when = match step.at {
            Start::At { ms } => seconds(ms),
            Start::When {
                event,
                timeout_ms,
                delay_ms,
                start_on_timeout,
            } => {
                let event = match event {
                    WhenEvent::LeaderElected => "a leader is elected",
                    WhenEvent::Steady => "the load is steady",
                    WhenEvent::Injected => "the previous step takes effect",
                    WhenEvent::Healed => "all faults have ended",
                    WhenEvent::Recovered => "the system has recovered",
                };
                let when = delay_ms.map_or("when".to_owned(), |ms| format!("{} after", seconds(ms)));
                let limit = if start_on_timeout { "or after" } else { "within" };
                format!("{when} {event}, {limit} {}", seconds(timeout_ms))
            }
        };
        // A fault serializes as a map with one entry. Show its value as compact JSON.
        let value = serde_json::to_value(&step.fault).unwrap_or_default();
        let value = value
            .get(step.fault.kind())
            .map(ToString::to_string)
            .unwrap_or_default();
        let ending = match (step.heal_after_ms, step.duration_ms) {
            (Some(ms), _) => format!(", healed after {}", seconds(ms)),
            (None, 0) if step.fault.info().heals => ", healed at the end of the steps".to_owned(),
            (None, 0) => String::new(),
            (None, ms) => format!(", ends by itself after {}", seconds(ms)),
        };
        let system = if plan.systems.len() > 1 && step.fault.implied_system() != Some(&step.system) {
            format!(" of {}", step.system)
        } else {
            String::new()
        };
        rows.push([
            when,
            step.id.clone(),
            format!("{}{system}{ending}", value.replace('"', "")),
        ]);
    }
    let (stable_for, timeout) = (time(plan.settle.stable_for), time(plan.settle.timeout));
    let settle = format!("steady again for {stable_for}, timeout {timeout}");
    let timeout = time(plan.drain_timeout);
    let drain = format!("the load stops; wait up to {timeout} for pending deliveries");
    rows.extend([
        row([&seconds(plan.steps_end_ms()), "settle", &settle]),
        row(["then", "drain", &drain]),
        row(["then", "check", "fence sessions, read the data back and run the checks"]),
    ]);
    rows
}

fn expected(plan: &Plan) -> Vec<[String; 2]> {
    let budgets = [
        ("recovery", &plan.expect.recovery),
        ("service level", &plan.expect.slo),
        ("operations", &plan.expect.operations),
    ];
    let budgets = budgets
        .into_iter()
        .flat_map(|(label, all)| labelled(label, all.iter().map(|expr| &expr.text)));
    let checks = match &plan.expect.checks {
        CheckSelection::All => "all".to_owned(),
        CheckSelection::Listed(names) => names.join(", "),
    };
    let expected_failure = plan.expect.exit.map(|code| {
        let violated = plan.expect.violates.join(" and ");
        let violated = if violated.is_empty() {
            String::new()
        } else {
            format!(", violating {violated}")
        };
        ["must fail".to_owned(), format!("exit code {code}{violated}")]
    });
    budgets
        .chain([["checks".to_owned(), checks]])
        .chain(expected_failure)
        .collect()
}

/// Formats milliseconds as seconds, without trailing zeros.
#[expect(
    clippy::cast_precision_loss,
    reason = "for display: a day in milliseconds is far below 2^52"
)]
fn seconds(ms: u64) -> String {
    format!("{}s", ms as f64 / 1000.0)
}

/// Merges the real incident's timeline with the plan's steps, sorted by run time. The columns are the time, the incident
/// milestone and the step.
fn incident_timeline(plan: &Plan, incident: &Incident) -> Vec<[String; 3]> {
    let mut rows: Vec<(u64, [String; 3])> = Vec::new();
    for it in &incident.timeline {
        let at = incident.compressed_ms(it);
        let milestone = format!(
            "{}: {} [{}]",
            format_outage_offset(it.after.as_millis()),
            it.what,
            it.confidence.name()
        );
        rows.push((at, [seconds(at), milestone, String::new()]));
    }
    for step in &plan.steps {
        // An event-triggered step has no fixed time.
        let Start::At { ms } = step.at else { continue };
        let row = |at: u64, what: String| (at, [seconds(at), String::new(), what]);
        rows.push(row(ms, step.id.clone()));
        if step.duration_ms > 0 {
            let ended = ms.saturating_add(step.duration_ms);
            rows.push(row(ended, format!("{} ends", step.id)));
        }
    }
    rows.sort_by_key(|(at, _)| *at);
    rows.into_iter().map(|(_, row)| row).collect()
}
