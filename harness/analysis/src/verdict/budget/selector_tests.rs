//! Tests that every metric honours or rejects every selector.

use firedrill_core::{
    base::expr::{METRICS, OPERATION, SELECTORS},
    history::{
        Event, FaultChange, Header, OVERLOADED_ERROR, Operation, Outcome, SessionChange, build,
        synthetic::{Effect, OutageSpec, Script, exprs},
    },
};

use super::*;
use crate::{metrics::recovery::tests::measure, verdict::analyze_events};

const fn at(ms: u64) -> Nanos {
    Nanos::from_millis(ms)
}

/// Returns the history of two systems, of which only `main` has faults: from 5 to 6 s and from 11 to 12 s. They harm only the clients
/// in zone `east`, which are also the cohort `old`. The first slows them down; the second rejects them, with a relapse.
fn two_systems() -> (Header, Vec<Event>) {
    let harmless = |from| OutageSpec::ms(from, from + 1000, Effect::Slow(1.0));
    let script = Script {
        gap: Duration::from_millis(10),
        outages: vec![harmless(5000), harmless(11_000)],
        load_end: at(20_000),
        ..Script::default()
    };
    let (slow, rejected, relapse) = (at(5000)..at(6200), at(11_300)..at(12_600), at(15_000)..at(15_500));
    let mut events = Vec::new();
    for mut event in script.events() {
        if !matches!(event, Event::Fault(_) | Event::Phase(_)) {
            let text = serde_json::to_string(&event).unwrap();
            events.push(serde_json::from_str(&text.replace("\"main\"", "\"other\"")).unwrap());
        }
        match &mut event {
            Event::Op(op) if op.groups["zone"] == "east" => {
                op.groups.insert("cohort".to_owned(), "old".to_owned());
                if slow.contains(&op.intended) {
                    op.done = op.sent.plus(Duration::from_millis(200));
                } else if rejected.contains(&op.intended) || relapse.contains(&op.intended) {
                    (op.outcome, op.error) = (Outcome::Failed, Some(OVERLOADED_ERROR.to_owned()));
                    events.push(Event::Op(Operation {
                        attempt: 2,
                        ..op.clone()
                    }));
                }
            }
            Event::Op(op) => drop(op.groups.insert("cohort".to_owned(), "new".to_owned())),
            Event::Delivered(it) if it.user % 2 == 0 && (at(11_000)..at(13_000)).contains(&it.at) => it.at = at(13_000),
            _ => {}
        }
        events.push(event);
    }
    let is_delivery_of_other = |it: &Event| matches!(it, Event::Delivered(it) if it.system == "other");
    events.remove(events.iter().position(is_delivery_of_other).unwrap());
    let lost = SessionChange::Lost { reason: String::new() };
    for (ms, change) in [
        (11_100, lost),
        (12_400, build::connected(2, 0)),
        (12_401, build::current(0, 1)),
    ] {
        events.push(build::session_event(at(ms), 0, 0, change));
    }
    let entered = build::entered("copy", build::progress(0, 1, 0));
    events.push(Event::Migration(build::migration("1-kill", None, 5000, 1, entered)));
    events.sort_by_key(Event::at);
    (script.header(), events)
}

/// Returns the result of the one budget `text`.
fn result_of(text: &str, (mut header, events): (Header, Vec<Event>)) -> BudgetResult {
    header.plan.expect.slo = exprs(&[text]);
    analyze_events(header, events, None).result.budgets.remove(0)
}

#[test]
fn every_metric_honours_or_rejects_every_selector() {
    let (mut header, events) = two_systems();
    let mut analysis = analyze_events(header.clone(), events.clone(), None);
    // The history has no elections or migrations, so these get a value for each system and fault, as in a real run.
    let value = |system: &str, fault: &str| f64::from(system.bytes().chain(fault.bytes()).map(u32::from).sum::<u32>());
    for row in analysis.recovery.values_mut().flat_map(|it| &mut it.rows) {
        let own = Measurement::count(value(&row.system, &row.fault));
        (row.detect_ms, row.failover_ms) = (own, own);
        (row.replica_catch_up_ms, row.all_clear_after_heal_ms) = (own, own);
    }
    let template = &analysis.operations[0];
    let admin = [("main", "1-kill", 1_u32), ("main", "2-kill", 2), ("other", "3-kill", 3)].map(|(system, id, size)| {
        let (ms, mut it) = (f64::from(size), template.clone());
        (it.system, it.id, it.failed) = (system.to_owned(), id.to_owned(), size.into());
        (it.cut_over_gap_ms, it.cut_over_gap_open, it.cut_over_p99_ms) = (Some(ms), false, Measurement::count(ms));
        (it.copy_extra_p99_ms, it.catch_up_ms, it.reduced_redundancy_ms) = (Some(ms), Some(ms), Some(ms));
        (it.ended_ms, it.lasted_ms) = (Some(ms), ms);
        it
    });
    let mut pairs = Vec::new();
    for (metric, key) in METRICS
        .iter()
        .flat_map(|it| SELECTORS.iter().map(move |key| (it, *key)))
    {
        let class = match (metric.scope, metric.name) {
            (Scope::Operation, _) => OPERATION,
            (_, "drained" | "time_to_full_recovery" | "lost") => "deliver",
            _ => "send",
        };
        let limit = match metric.unit {
            Unit::Ratio => "> 99%",
            Unit::Millis => "< 0ms",
            Unit::Count => "< 0",
        };
        let values = match key {
            "system" => ["main", "other"],
            "fault" => ["1-kill", "2-kill"],
            "zone" => ["east", "west"],
            "cohort" => ["old", "new"],
            _ => panic!("add two values of `{key}` to the history"),
        };
        let system = if key == "system" { "" } else { "system:main," };
        let budget = |value| {
            format!("{class}[{system}{key}:{value}].{} {limit}", metric.name)
                .parse::<Expr>()
                .ok()
        };
        pairs.push((metric, key, values.map(budget)));
    }
    header.plan.expect.slo = pairs
        .iter()
        .flat_map(|(.., budgets)| budgets)
        .flatten()
        .cloned()
        .collect();
    let (history, metrics) = measure(header, events);
    let measured = Measured {
        history: &history,
        metrics: &metrics,
        operations: &admin,
    };
    let mut ignored = Vec::new();
    for (metric, key, budgets) in pairs {
        let [first, second] = budgets.map(|it| Some(evaluate_budget(measured, &analysis.recovery, &it?).actual));
        let may_reject =
            matches!(key, "zone" | "cohort") && !metric.is_per_group() || (key, metric.name) == ("fault", "lost");
        if first == second && !(may_reject && first.is_none()) {
            ignored.push(format!("{} is {first:?} for any {key}", metric.name));
        }
    }
    assert!(ignored.is_empty(), "{ignored:#?}");
}

#[test]
fn service_level_of_a_fault_covers_its_effect_to_its_heal() {
    let script = Script {
        outages: vec![
            OutageSpec::ms(5000, 6000, Effect::Slow(1.0)),
            OutageSpec::ms(11_000, 12_000, Effect::Refuse),
        ],
        retries: 0,
        ..Script::default()
    };
    let success = |events: Vec<Event>, fault: &str| {
        let result = result_of(
            &format!("send[fault:{fault}].success >= 60%"),
            (script.header(), events),
        );
        (result.actual.value(), result.verdict)
    };
    for (fault, expected) in [
        ("1-kill", (Some(1.0), BudgetVerdict::Pass)),
        ("2-kill", (Some(0.0), BudgetVerdict::Fail)),
        ("every", (Some(0.0), BudgetVerdict::Fail)),
        ("run", (Some(0.933_333), BudgetVerdict::Pass)),
        ("3-kill", (None, BudgetVerdict::Unknown)),
    ] {
        assert_eq!(success(script.events(), fault), expected, "{fault}");
    }
    let mut unhealed = script.events();
    unhealed.retain(|it| !matches!(it, Event::Fault(it) if matches!(it.change, FaultChange::Healed { .. })));
    assert_eq!(
        success(unhealed, "2-kill").0,
        Some(0.8),
        "it lasts until the load ends at 16 s"
    );
}

#[test]
fn baseline_takes_the_strictest_of_repeated_conditions() {
    let mut script = Script::default();
    script.plan.steady_state.require = exprs(&[
        "send.success >= 99%",
        "send.p99 < 50ms",
        "send[system:main].success >= 50%",
        "send.p99 < 5s",
    ]);
    let baseline = analyze_events(script.header(), script.events(), None).recovery["main"].baselines[&Class::Send];
    assert!(
        baseline.success_min > 0.98 && baseline.p99_max == Duration::from_millis(50),
        "{baseline:?}"
    );
}

#[test]
fn exceeded_budget_names_only_the_systems_that_exceeded_it() {
    for (text, expected) in [("send.success >= 99.9%", "main"), ("deliver.lost < 1", "other")] {
        let result = result_of(text, two_systems());
        assert_eq!(result.exceeded_on, [expected.to_owned()].into(), "{text}");
    }
}
