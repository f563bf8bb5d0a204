//! Builds the trace of a run from its analysis, so that it agrees with run.json.

use std::{collections::BTreeMap, time::Duration};

use firedrill_analysis::{
    metrics::{
        Measurement,
        recovery::{ALL_CLIENTS, Outage, RUN, Row},
    },
    verdict::{RunAnalysis, result::ExplainedOutage},
    window::{History, SystemView},
};
use firedrill_core::{
    base::{
        Nanos,
        expr::{METRICS, Scope, Unit},
    },
    history::{
        Class, FaultOutcome, FaultWindow, Migration, MigrationEnd, ProcessChange, TraceIds, Violation, phase_name,
    },
};

use super::Span;

/// An outage is attributed to a fault that begins up to this much later.
const ONSET_MARGIN: Duration = Duration::from_millis(250);
/// Maximum number of phase spans per migration.
const MIGRATION_PHASES_MAX: usize = 128;

/// Returns the spans of the run's own trace: phases, faults and their stages, migrations, outages and violations, and last the root.
#[must_use]
pub fn run_trace(analysis: &RunAnalysis) -> Vec<Span> {
    let history = &analysis.history;
    let mut spans = Vec::new();
    for (phase, _) in history.phases.all() {
        let name = format!("firedrill.phase {}", phase_name(*phase));
        let window = history.phases.window(*phase, history.ended);
        spans.extend(window.map(|window| child(history, "run", &name, name.clone(), window)));
    }
    spans.extend(history.faults.iter().map(|it| fault(history, it)));
    spans.extend(analysis.outages.iter().flat_map(|it| stages(history, it)));
    spans.extend(history.migrations.iter().flat_map(|it| migration(history, it)));
    for (system, recovery) in &analysis.recovery {
        for (class, outages) in &recovery.outages {
            spans.extend(outages.iter().map(|it| outage(analysis, system, *class, it)));
        }
    }
    spans.extend(
        history
            .violations
            .iter()
            .map(|it| violation_span(&history.trace_ids, it)),
    );
    spans.push(root(analysis));
    spans
}

/// Returns the span of a violation, which is an instant. It needs no analysis, so it can be sent during the run.
#[must_use]
pub fn violation_span(ids: &TraceIds, violation: &Violation) -> Span {
    let Violation {
        at,
        system,
        check,
        text,
    } = violation;
    let (context, parent) = (ids.span(&format!("violation {system} {check}")), ids.span("run").span);
    let mut span = Span::new(
        context,
        Some(parent),
        format!("firedrill.violation {check}"),
        (*at, *at),
    );
    span.set("firedrill.system", system);
    span.set("firedrill.check", check);
    span.fail("violation", text);
    span
}

fn child(history: &History, parent: &str, key: &str, name: String, window: (Nanos, Nanos)) -> Span {
    let ids = &history.trace_ids;
    Span::new(ids.span(key), Some(ids.span(parent).span), name, window)
}

fn root(analysis: &RunAnalysis) -> Span {
    let history = &analysis.history;
    let (ids, plan) = (&history.trace_ids, history.plan());
    let name = format!("firedrill.run {}", plan.scenario);
    let mut span = Span::new(ids.span("run"), ids.parent, name, (Nanos(0), history.ended));
    for (name, value) in super::run_attributes(&history.header) {
        span.set(name, value);
    }
    let verdict = analysis.verdict.as_str();
    span.set("firedrill.seed", plan.seed);
    span.set("firedrill.backend", &plan.backend);
    span.set("firedrill.verdict", verdict);
    span.set("firedrill.exit_code", u64::from(analysis.exit().code()));
    span.set("test.case.result.status", verdict);
    if let Some(loss) = analysis.confirmed_data_loss() {
        span.set("firedrill.writes.acknowledged", loss.acknowledged);
        span.set("firedrill.writes.lost", loss.lost);
        span.set("firedrill.writes.unverified", loss.unverified);
    }
    if let Some(reason) = analysis.reasons.first() {
        span.fail(verdict, reason);
    }
    for event in &history.harness {
        span.event(event.at, "harness message", [("text", (&event.text).into())]);
    }
    for system in history.systems.values() {
        node_events(&mut span, system);
    }
    span.events.sort_by_key(|event| event.0);
    span
}

/// Adds the system's process and leader changes to `span`.
fn node_events(span: &mut Span, system: &SystemView) {
    let name = || ("system", (&system.name).into());
    for event in &system.processes {
        let change = match event.change {
            ProcessChange::Started => "process started",
            ProcessChange::Stopped { .. } => "process stopped",
            ProcessChange::Continued => "process resumed",
            ProcessChange::Ended { .. } => "process ended",
        };
        span.event(event.at, change, [name(), ("node", (&event.node).into())]);
    }
    let mut leaders: BTreeMap<&String, (u64, &String)> = BTreeMap::new();
    for sample in &system.observed {
        for group in sample.groups().iter().filter(|group| group.leader) {
            let known = leaders.get(&group.group);
            if known.is_some_and(|known| *known == (group.term, &sample.node) || known.0 > group.term) {
                continue;
            }
            leaders.insert(&group.group, (group.term, &sample.node));
            let attributes = [
                name(),
                ("node", (&sample.node).into()),
                ("shard", (&group.group).into()),
                ("term", group.term.into()),
            ];
            span.event(sample.at, "leader elected", attributes);
        }
    }
}

fn fault(history: &History, fault: &FaultWindow) -> Span {
    let ids = &history.trace_ids;
    let start = fault.effective.or(fault.requested).unwrap_or_default();
    let end = match fault.outcome {
        FaultOutcome::Skipped => start,
        _ => fault.healed.unwrap_or(history.ended),
    };
    let parent = fault.parent.as_deref().map_or(ids.span("run"), |flap| ids.fault(flap));
    let name = format!("firedrill.fault {}", fault.kind);
    let mut span = Span::new(ids.fault(&fault.id), Some(parent.span), name, (start, end));
    span.set("firedrill.system", &fault.system);
    span.set("firedrill.fault.id", &fault.id);
    span.set("firedrill.fault.kind", &fault.kind);
    span.set("firedrill.fault.targets", &fault.targets.join(","));
    span.set("firedrill.fault.outcome", fault.outcome.as_str());
    span.set("firedrill.fault.evidence", &fault.evidence);
    if let Some(reason) = &fault.heal_failed {
        span.fail("heal_failed", reason);
    } else if fault.outcome == FaultOutcome::Indeterminate {
        span.fail("indeterminate", &fault.evidence);
    }
    span
}

/// Returns a child of the fault's span for each stage of an outage.
fn stages(history: &History, outage: &ExplainedOutage) -> Vec<Span> {
    let (ids, at) = (&history.trace_ids, |ms: f64| {
        Nanos(((outage.from_ms + ms) * 1e6) as u64)
    });
    let spans = outage.stages.iter().enumerate().map(|(index, stage)| {
        let context = ids.span(&format!("stage {} {} {index}", outage.fault, outage.system));
        let (parent, name) = (
            ids.fault(&outage.fault).span,
            format!("firedrill.stage {}", stage.kind.name()),
        );
        let mut span = Span::new(context, Some(parent), name, (at(stage.from_ms), at(stage.to_ms)));
        span.set("firedrill.system", &outage.system);
        span.set("firedrill.class", outage.class.name());
        span.set("firedrill.fault.id", &outage.fault);
        span.set("firedrill.stage.kind", stage.kind.name());
        span.set("firedrill.stage.evidence", &stage.evidence);
        span.set("firedrill.stage.bound_ms", stage.length().bound().unwrap_or_default());
        span
    });
    spans.collect()
}

fn migration(history: &History, migration: &Migration) -> Vec<Span> {
    let end = migration.ended.as_ref().map_or(history.ended, |ended| ended.1);
    let key = format!("migration {}", migration.id);
    let name = format!("firedrill.migration {}", migration.kind);
    let mut span = child(history, "run", &key, name, (migration.began().unwrap_or(end), end));
    if history.faults.iter().any(|fault| fault.id == migration.id) {
        span.parent = Some(history.trace_ids.fault(&migration.id).span);
    }
    span.set("firedrill.system", &migration.system);
    span.set("firedrill.fault.id", &migration.id);
    match &migration.ended {
        Some((MigrationEnd::Completed, ..)) => {}
        Some((how, _, reason)) => span.fail(how.as_str(), reason),
        None => span.fail(MigrationEnd::Unknown.as_str(), "the run ended first"),
    }
    let phases = migration.phases.iter().take(MIGRATION_PHASES_MAX).enumerate();
    let phases = phases.map(|(index, phase)| {
        let name = format!("firedrill.migration.phase {}", phase.name);
        let window = (phase.from, phase.to.unwrap_or(end));
        let mut span = child(history, &key, &format!("{key} {index}"), name, window);
        span.set("firedrill.migration.items", phase.done.items);
        span.set("firedrill.migration.bytes", phase.done.bytes);
        span
    });
    phases.chain([span]).collect()
}

/// Returns the span of one interval outside the baseline, with the metrics of the last fault that began before it.
fn outage(analysis: &RunAnalysis, system: &str, class: Class, outage: &Outage) -> Span {
    let history = &analysis.history;
    let key = format!("outage {system} {} {}", class.name(), outage.from.0);
    let name = format!("firedrill.outage {}", class.name());
    let mut span = child(
        history,
        "run",
        &key,
        name,
        (outage.from, outage.end(history.load_end())),
    );
    span.set("firedrill.system", system);
    span.set("firedrill.class", class.name());
    span.set("firedrill.outage.recovered", outage.to.is_some());
    span.set(
        "firedrill.outage.start_bound_ms",
        Nanos(outage.from_bound).as_millis_f64(),
    );
    span.set("firedrill.outage.end_bound_ms", Nanos(outage.to_bound).as_millis_f64());
    span.fail("outage", "operations failed or were slower than the baseline allows");
    // An operation that was scheduled just before a fault can be its first victim.
    let latest = outage.from.plus(ONSET_MARGIN).min(span.end);
    let faults = history.faults_of(system);
    let cause = faults.filter(|it| it.effective.is_some_and(|at| at <= latest));
    let cause = cause
        .max_by_key(|it| it.effective)
        .map(|it| it.parent.as_ref().unwrap_or(&it.id));
    span.links.extend(cause.map(|id| history.trace_ids.fault(id)));
    let fault = cause.map_or(RUN, String::as_str);
    let mut rows = analysis.rows();
    let is_own = |row: &&Row| row.system == system && row.class == class && row.group == ALL_CLIENTS;
    if let Some(row) = rows.find(|row| is_own(row) && row.fault == fault) {
        span.set("firedrill.fault.id", fault);
        recovery_attributes(&mut span, row);
    }
    span
}

fn recovery_attributes(span: &mut Span, row: &Row) {
    let mut unfinished = Vec::new();
    for metric in METRICS
        .iter()
        .filter(|metric| metric.scope == Scope::Recovery && !metric.id.is_stage())
    {
        let name = format!("firedrill.recovery.{}", metric.name);
        match row.measurement(metric.id) {
            Some(Measurement::Value { value, below, above }) if metric.unit == Unit::Millis => {
                span.set(format!("{name}_ms"), *value);
                span.set(format!("{name}_bound_ms"), below.max(*above));
            }
            Some(Measurement::Value { value, .. }) => span.set(name, *value),
            Some(Measurement::Never) => unfinished.push(metric.name),
            _ => {}
        }
    }
    if !unfinished.is_empty() {
        span.set("firedrill.recovery.unfinished", &unfinished.join(","));
    }
}
