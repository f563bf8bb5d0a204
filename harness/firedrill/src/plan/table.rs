//! Renders a plan as text: systems, workloads, timeline and expectations.

use std::fmt::Write as _;

use firedrill_core::base::format_outage_offset;
use firedrill_system::{DiskKind, SystemKind, SystemSpec};
use firedrill_workload::ScheduleSpec;

use super::{Start, model::Plan, systems::registered_info};
use crate::scenario::{CheckSelection, Incident, LoadKind, WhenEvent};

/// Renders the plan as a series of aligned tables.
#[must_use]
pub fn table(plan: &Plan) -> String {
    let mut out = String::new();
    // Writing to a String never fails.
    let _ = write(plan, &mut out);
    out
}

fn write(plan: &Plan, out: &mut String) -> std::fmt::Result {
    let profile = plan.profile.as_ref().map(|name| format!("profile {name}, "));
    writeln!(
        out,
        "{}  ({}seed {}, backend {}, {} run(s))",
        plan.scenario,
        profile.unwrap_or_default(),
        plan.seed,
        plan.backend,
        plan.repeat
    )?;
    writeln!(out, "{}\n", plan.description)?;
    let systems: Vec<[String; 2]> = plan
        .systems
        .iter()
        .map(|system| [system.name.clone(), system_text(system)])
        .collect();
    rows(out, "system", &systems)?;
    let fallbacks = plan
        .systems
        .iter()
        .filter_map(|system| super::requirements::proxy_fallback(plan, system));
    rows(out, "on this machine", &Vec::from_iter(fallbacks.map(|text| [text])))?;
    let loads: Vec<[String; 2]> = plan
        .loads
        .iter()
        .map(|load| [load.system.clone(), load_text(load)])
        .collect();
    rows(out, "load", &loads)?;
    rows(out, "timeline", &timeline(plan))?;
    if let Some(event) = &plan.incident {
        let of = [
            ["what".to_owned(), event.event.clone()],
            ["when".to_owned(), event.date.clone()],
            ["duration".to_owned(), event.lasted.clone()],
            [
                "why".to_owned(),
                format!("{} [{}]", event.mechanism, event.confidence.name()),
            ],
        ];
        let links = event.links.iter().map(|link| ["source".to_owned(), link.clone()]);
        let of: Vec<[String; 2]> = of.into_iter().chain(links).collect();
        rows(out, "incident", &of)?;
        let title = format!("incident timeline and scenario steps (time scale {})", event.time_scale);
        rows(out, &title, &incident_timeline(plan, event))?;
    }
    rows(out, "expected", &expected(plan))?;
    if let Some(scope) = &plan.scope {
        let now = scope.covered.iter().map(|text| ["covered".to_owned(), text.clone()]);
        let later = scope
            .not_covered
            .iter()
            .map(|text| ["not covered".to_owned(), text.clone()]);
        rows(out, "scope", &now.chain(later).collect::<Vec<_>>())?;
        let lacking = scope.not_carried_over.iter().map(|text| [text.clone()]);
        rows(out, "not carried over to this system", &Vec::from_iter(lacking))?;
    }
    Ok(())
}

/// Writes a titled, aligned table, or nothing if there are no rows. The last column is not padded.
fn rows<const N: usize>(out: &mut String, title: &str, rows: &[[String; N]]) -> std::fmt::Result {
    if rows.is_empty() {
        return Ok(());
    }
    let mut widths = [0; N];
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = (*width).max(cell.chars().count());
        }
    }
    writeln!(out, "{title}")?;
    for row in rows {
        let mut line = String::from(" ");
        for (width, cell) in widths.iter().zip(row) {
            write!(line, " {cell:<width$} ")?;
        }
        writeln!(out, "{}", line.trim_end())?;
    }
    writeln!(out)
}

fn system_text(system: &SystemSpec) -> String {
    match &system.project {
        Some(project) => format!("{}, in the Compose project {project}", kind_text(system)),
        None => kind_text(system),
    }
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
                return format!("command, {nodes} services of {}", file.display());
            }
            if let Some(pods) = &spec.pods {
                return format!("command, {nodes} nodes, existing pods with `{}`", pods.selector);
            }
            if !spec.attach.is_empty() {
                return format!("command, {nodes} existing containers");
            }
            let first = spec.nodes.keys().next().map_or("", String::as_str);
            let spec = spec.of_node(first, spec.admin.first_release());
            if let (Some(image), []) = (&spec.image, spec.command.as_slice()) {
                return format!("command, {nodes} nodes{disk}, image {image}");
            }
            format!("command, {nodes} nodes{disk}, `{}`", spec.command.join(" "))
        }
        SystemKind::Scripted(spec) => format!("scripted, {} outage(s)", spec.outages.len()),
    }
}

fn load_text(load: &firedrill_workload::LoadSpec) -> String {
    let rate = match &load.schedule {
        ScheduleSpec::Constant { per_s } => format!("{per_s}/s at constant spacing"),
        ScheduleSpec::Poisson { per_s } => format!("{per_s}/s, Poisson arrivals"),
        ScheduleSpec::Ramp {
            from_per_s,
            to_per_s,
            over_ms,
        } => {
            format!("{from_per_s}/s to {to_per_s}/s over {}", seconds(*over_ms))
        }
        ScheduleSpec::Steps { steps } => format!("{} rate steps", steps.len()),
    };
    let class = load.class.name();
    let mut text = format!("{class} {rate}, {} bytes", load.size_bytes);
    match class {
        "send" => {
            let sessions = u64::from(load.users) * u64::from(load.devices);
            text += &format!(
                ", {} accounts x {} devices = {sessions} sessions",
                load.users, load.devices
            );
        }
        "put" => text += &format!(", {} keys", load.users),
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
        text += &format!(", probe {}/s per shard", probe.per_s);
    }
    text
}

/// Returns the timeline rows. The columns are the time, the name and the description.
fn timeline(plan: &Plan) -> Vec<[String; 3]> {
    let conditions: Vec<&str> = plan
        .steady_state
        .require
        .iter()
        .map(|expr| expr.text.as_str())
        .collect();
    let mut rows = vec![[
        "before 0s".to_owned(),
        "steady".to_owned(),
        format!(
            "{} for {}, timeout {}",
            conditions.join(" and "),
            seconds(plan.steady_state.lasts.as_millis()),
            seconds(plan.steady_state.timeout.as_millis())
        ),
    ]];
    for step in &plan.steps {
        let when = match step.at {
            Start::At { ms } => seconds(ms),
            Start::When { event, timeout_ms } => {
                let event = match event {
                    WhenEvent::LeaderElected => "a leader is elected",
                    WhenEvent::Steady => "the load is steady",
                };
                format!("when {event}, within {}", seconds(timeout_ms))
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
        let system = if plan.systems.len() > 1 {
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
    let end = seconds(plan.steps_end_ms());
    rows.push([
        end,
        "settle".to_owned(),
        format!(
            "steady again for {}, timeout {}",
            seconds(plan.settle.stable_for.as_millis()),
            seconds(plan.settle.timeout.as_millis())
        ),
    ]);
    rows.push([
        "then".to_owned(),
        "drain".to_owned(),
        format!(
            "the load stops; wait up to {} for pending deliveries",
            seconds(plan.drain_timeout.as_millis())
        ),
    ]);
    rows.push([
        "then".to_owned(),
        "check".to_owned(),
        "fence sessions, read the data back and run the checks".to_owned(),
    ]);
    rows
}

fn expected(plan: &Plan) -> Vec<[String; 2]> {
    let recovery = plan
        .expect
        .recovery
        .iter()
        .map(|expr| ["recovery".to_owned(), expr.text.clone()]);
    let slo = plan
        .expect
        .slo
        .iter()
        .map(|expr| ["service level".to_owned(), expr.text.clone()]);
    let operations = plan
        .expect
        .operations
        .iter()
        .map(|expr| ["operations".to_owned(), expr.text.clone()]);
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
    recovery
        .chain(slo)
        .chain(operations)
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
