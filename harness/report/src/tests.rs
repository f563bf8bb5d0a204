//! Tests of the analysis and the reports, on synthetic histories.

mod cross_check;
mod host;
mod operations;
mod outages;
mod pages;
mod reported_recovery;

use std::time::Duration;

use firedrill_analysis::{
    checks::Verdict,
    metrics::Measurement,
    verdict::{BudgetVerdict, RunAnalysis, RunResult, analyze_events},
};
use firedrill_core::{
    base::{Exit, Nanos},
    history::{
        Class, Event, FILE_NAME, FaultChange, HarnessEvent, HarnessKind, Outcome, Phase, ProcessChange, Recorder,
        RecorderLimits, build,
        fixture::{delivered_mut, each, fault_mut, op_mut, read_mut},
        synthetic::{Effect, OutageSpec, Script},
    },
};
use serde_json::{Value, json};

use crate::{OUTPUTS, summary, write_all};

fn script() -> Script {
    Script {
        gap: Duration::from_millis(10),
        outages: vec![OutageSpec::ms(5000, 6200, Effect::Refuse)],
        ..Script::default()
    }
}

fn with_plan(mut script: Script, pointer: &str, value: Value) -> Script {
    let mut plan = json!(script.plan);
    *plan.pointer_mut(pointer).expect(pointer) = value;
    script.plan = serde_json::from_value(plan).expect(pointer);
    script
}

fn analyze_script(script: &Script) -> RunAnalysis {
    analyze_events(script.header(), script.events(), None)
}

/// Analyzes [`script`] with `list` as the value of `expect.<key>`.
fn expecting(key: &str, list: &[&str]) -> RunAnalysis {
    analyze_script(&with_plan(script(), &format!("/expect/{key}"), json!(list)))
}

/// Analyzes the events of `script` after `edit`.
fn edited(script: &Script, edit: impl FnOnce(&mut Vec<Event>)) -> RunAnalysis {
    let mut events = script.events();
    edit(&mut events);
    analyze_events(script.header(), events, None)
}

fn with_event(script: &Script, event: Event) -> RunAnalysis {
    edited(script, |events| events.push(event))
}

#[track_caller]
fn assert_reason(analysis: &RunAnalysis, expected: &str) {
    let reasons = &analysis.reasons;
    assert!(reasons.iter().any(|it| it.contains(expected)), "{reasons:?}");
}

fn harness(kind: HarnessKind) -> Event {
    Event::Harness(HarnessEvent {
        at: Nanos::from_millis(7000),
        kind,
        text: "stalled for 3000 ms".to_owned(),
    })
}

pub(crate) fn output(analysis: &RunAnalysis, name: &str) -> String {
    let output = OUTPUTS.iter().find(|o| o.file_name == name).unwrap();
    String::from_utf8((output.render)(analysis).unwrap()).unwrap()
}

#[test]
fn healthy_run_passes() {
    let analysis = analyze_script(&script());
    assert_eq!(analysis.exit(), Exit::Pass, "{:?}", analysis.reasons);
    assert_eq!(analysis.verdict, Verdict::Pass);
    assert!(analysis.reasons.is_empty());
    assert!(analysis.load.ok > 1000 && analysis.load.offered >= analysis.load.ok);
}

#[test]
fn budget_passes_fails_or_is_inconclusive() {
    let budgets = json!([
        "send.time_to_recover < 5s",
        "send.time_to_recover < 500ms",
        "put.time_to_recover < 1s",
        "send.relapses <= 0"
    ]);
    let script = with_plan(script(), "/expect/recovery", budgets);
    let analysis = analyze_script(&with_plan(
        script,
        "/expect/slo",
        json!(["send.success >= 10%", "send.p50 < 1ms"]),
    ));
    let verdicts: Vec<_> = analysis.budgets.iter().map(|b| b.verdict).collect();
    assert_eq!(
        verdicts,
        [
            BudgetVerdict::Pass,
            BudgetVerdict::Fail,
            BudgetVerdict::Unknown,
            BudgetVerdict::Pass,
            BudgetVerdict::Pass,
            BudgetVerdict::Fail,
        ]
    );
    assert_eq!(analysis.exits(), [Exit::Budget, Exit::Inconclusive]);
    assert_eq!(
        analysis.verdict,
        Verdict::Fail,
        "an inconclusive budget does not hide a failure"
    );
}

#[test]
fn never_is_greater_than_any_limit() {
    let analysis = expecting("slo", &["send.p99 > 1s", "send.p99 < 1000s"]);
    let found = analysis.budgets.iter().filter(|it| it.expr.contains("p99"));
    let found: Vec<_> = found.map(|it| (it.actual, it.verdict)).collect();
    assert_eq!(
        found,
        [
            (Measurement::Never, BudgetVerdict::Pass),
            (Measurement::Never, BudgetVerdict::Fail)
        ]
    );
}

#[test]
fn budget_longer_than_the_run_is_not_exceeded() {
    let script = Script {
        outages: vec![OutageSpec::ms(5000, 600_000, Effect::Refuse)],
        ..script()
    };
    let analysis = analyze_script(&with_plan(
        script,
        "/expect/recovery",
        json!(["send.time_to_first_success < 1s", "send.time_to_first_success < 1000s"]),
    ));
    let [short, long, ..] = &analysis.budgets[..] else {
        panic!("{:?}", analysis.budgets)
    };
    assert_eq!(
        (short.verdict, long.verdict),
        (BudgetVerdict::Fail, BudgetVerdict::Unknown)
    );
    assert!(long.why.contains("`settle.timeout`"), "{long:?}");
}

#[test]
fn unconfirmed_recovery_fails_only_the_budgets_it_has_used_up() {
    // The heal is at 15 s and the load ends at 16 s, too soon to confirm the recovery.
    let script = Script {
        outages: vec![OutageSpec::ms(5000, 15_000, Effect::Refuse)],
        ..script()
    };
    for (budget, verdict) in [
        ("send.time_to_recover < 8s", BudgetVerdict::Fail),
        ("send.time_to_recover < 10500ms", BudgetVerdict::Unknown),
        ("send.time_to_recover_after_heal < 500ms", BudgetVerdict::Unknown),
        ("deliver.time_to_full_recovery < 5s", BudgetVerdict::Unknown),
    ] {
        let analysis = analyze_script(&with_plan(script.clone(), "/expect/recovery", json!([budget])));
        let result = &analysis.budgets[0];
        assert_eq!(
            (result.actual, result.verdict),
            (Measurement::Never, verdict),
            "{budget}"
        );
    }
}

#[test]
fn budgets_are_inconclusive_without_steady_state() {
    let script = with_plan(script(), "/expect/recovery", json!(["send.time_to_recover < 500ms"]));
    assert_eq!(analyze_script(&script).exits(), [Exit::Budget]);
    let analysis = with_event(&script, harness(HarnessKind::NotSteady));
    assert_eq!(analysis.exits(), [Exit::Inconclusive]);
    assert!(analysis.budgets[0].why.contains("never reached"), "{analysis:?}");
}

#[test]
fn loss_counts_without_steady_state_unless_the_harness_gave_up_on_a_node() {
    let script = with_plan(script(), "/expect/slo", json!(["deliver.lost < 1"]));
    let verdicts = [HarnessKind::NotSteady, HarnessKind::TimedOut].map(|kind| {
        let analysis = edited(&script, |events| {
            let first = events.iter().position(|it| matches!(it, Event::Delivered(_)));
            events.remove(first.unwrap());
            events.push(harness(kind));
        });
        analysis.budgets[0].verdict
    });
    assert_eq!(verdicts, [BudgetVerdict::Fail, BudgetVerdict::Unknown]);
}

#[test]
fn users_within_slo_counts_users_not_operations() {
    let evaluate = |script: Script, budget: &str| {
        let analysis = analyze_script(&with_plan(script, "/expect/slo", json!([budget])));
        analysis.budgets[0].clone()
    };
    let healthy = evaluate(Script::default(), "send.users_within_slo >= 99%");
    assert_eq!(healthy.verdict, BudgetVerdict::Pass, "{healthy:?}");
    // 90% of all sends succeed, but every user sees a failure.
    let outage = Script {
        outages: vec![OutageSpec::ms(8000, 9200, Effect::Refuse)],
        retries: 0,
        ..Script::default()
    };
    let success = evaluate(outage.clone(), "send.success >= 85%");
    assert_eq!(success.verdict, BudgetVerdict::Pass, "{success:?}");
    let flawless = evaluate(outage, "send.users_within_slo >= 1%");
    assert_eq!(flawless.verdict, BudgetVerdict::Fail, "{flawless:?}");
}

#[test]
fn budget_limits_overload_rejection_latency() {
    let evaluate = |reason: &str, budget: &str| {
        let script = with_plan(script(), "/expect/slo", json!([budget]));
        let analysis = edited(&script, |events| {
            for attempt in each(events, op_mut).filter(|it| it.outcome == Outcome::Failed) {
                attempt.error = Some(reason.to_owned());
                attempt.done = attempt.sent.plus(Duration::from_millis(7));
            }
        });
        analysis.budgets[0].verdict
    };
    assert_eq!(evaluate("OVERLOADED", "send.refused_p99 < 8ms"), BudgetVerdict::Pass);
    assert_eq!(evaluate("OVERLOADED", "send.refused_p99 < 5ms"), BudgetVerdict::Fail);
    // Other errors are not overload rejections, and without any the metric is unresolved.
    assert_eq!(evaluate("NOT_LEADER", "send.refused_p99 < 8ms"), BudgetVerdict::Unknown);
}

/// Returns the verdict for `budget` after removing the events that match `remove`.
fn budget_without(script: Script, budget: &str, remove: impl Fn(&Event) -> bool) -> BudgetVerdict {
    let script = with_plan(script, "/expect/recovery", json!([budget]));
    edited(&script, |events| events.retain(|event| !remove(event))).budgets[0].verdict
}

#[test]
fn budget_on_unobserved_metric_is_inconclusive() {
    let observed = |event: &Event| matches!(event, Event::Observed(_));
    let sessions = |event: &Event| matches!(event, Event::Session(_));
    let nothing = |_: &Event| false;
    for (budget, remove, verdict) in [
        (
            "send.replica_catch_up < 10s",
            &nothing as &dyn Fn(&Event) -> bool,
            BudgetVerdict::Pass,
        ),
        ("send.replica_catch_up < 10s", &observed, BudgetVerdict::Unknown),
        ("send.sessions_back < 10s", &nothing, BudgetVerdict::Pass),
        ("send.sessions_back < 10s", &sessions, BudgetVerdict::Unknown),
        ("deliver.drained < 10s", &nothing, BudgetVerdict::Pass),
        // `drained` applies only to deliveries.
        ("send.drained < 10s", &nothing, BudgetVerdict::Unknown),
    ] {
        assert_eq!(budget_without(script(), budget, remove), verdict, "{budget}");
    }
}

#[test]
fn after_heal_budget_is_inconclusive_without_heal() {
    let healing = |event: &Event| match event {
        Event::Fault(fault) => matches!(fault.change, FaultChange::HealRequested | FaultChange::Healed { .. }),
        _ => false,
    };
    let quiet = Script {
        outages: Vec::new(),
        ..script()
    };
    for metric in [
        "time_to_first_success_after_heal",
        "time_to_recover_after_heal",
        "sessions_back",
        "replica_catch_up",
    ] {
        let budget = format!("send.{metric} < 10s");
        assert_eq!(
            budget_without(script(), &budget, healing),
            BudgetVerdict::Unknown,
            "{budget}"
        );
    }
    let drained = "deliver.drained < 10s";
    assert_eq!(budget_without(script(), drained, healing), BudgetVerdict::Unknown);
    assert_eq!(budget_without(quiet, drained, healing), BudgetVerdict::Unknown);
}

#[test]
fn errors_within_baseline_need_no_recovery() {
    let hiccup = Script {
        retries: 0,
        outages: vec![OutageSpec::ms(5000, 5011, Effect::Refuse)],
        ..script()
    };
    let baseline = json!(["send.success >= 95%", "send.p99 < 50ms"]);
    let hiccup = with_plan(hiccup, "/steady_state/require", baseline);
    let verdict = budget_without(hiccup, "send.time_to_recover_after_heal < 1s", |_| false);
    assert_eq!(verdict, BudgetVerdict::Pass);
}

#[test]
fn harness_problems_never_fail_the_system() {
    for kind in [
        HarnessKind::Stalled,
        HarnessKind::NotSteady,
        HarnessKind::NotDrained,
        HarnessKind::NotFenced,
        HarnessKind::NotReadBack,
        HarnessKind::NotTriggered,
    ] {
        let analysis = with_event(&script(), harness(kind));
        assert_eq!(analysis.exit(), Exit::Inconclusive, "{kind:?}");
        assert_eq!(analysis.verdict, Verdict::Unknown);
    }
    for (kind, exit) in [
        (HarnessKind::Failure, Exit::Internal),
        (HarnessKind::Interrupted, Exit::Interrupted),
        (HarnessKind::Dirty, Exit::HealFailed),
        (HarnessKind::Note, Exit::Pass),
        (HarnessKind::NotRepeatable, Exit::Pass),
    ] {
        assert_eq!(with_event(&script(), harness(kind)).exit(), exit, "{kind:?}");
    }
}

#[test]
fn exit_of_a_node_is_inconclusive_if_a_fault_was_distorted() {
    let exit_with = |kind| {
        let analysis = edited(&script(), |events| {
            let process = events.iter_mut().find_map(|event| match event {
                Event::Process(process) => Some(process),
                _ => None,
            });
            let (how, process) = ("signal 6".to_owned(), process.unwrap());
            process.change = firedrill_core::history::ProcessChange::Ended { how, asked_for: false };
            process.at = Nanos::from_millis(8000);
            events.push(harness(kind));
        });
        analysis.exit().code()
    };
    assert_eq!([HarnessKind::Note, HarnessKind::Distorted].map(exit_with), [7, 5]);
}

#[test]
fn saturated_host_is_named_when_a_run_fails() {
    let run = |budget: &str, saturated_ms: f64| {
        let script = with_plan(script(), "/expect/recovery", json!([budget]));
        let analysis = edited(&script, |events| {
            events.extend((0..32).map(|n| {
                Event::Host(firedrill_core::history::HostSample {
                    from: Nanos::from_millis(n * 500),
                    at: Nanos::from_millis(n * 500 + 500),
                    processors: 2,
                    other_processors: Some(0.0),
                    saturated_ms,
                    ..Default::default()
                })
            }));
        });
        let is_named = summary(&analysis, false).contains("host was saturated");
        assert_eq!(analysis.load.saturated_share, Some(saturated_ms / 500.0));
        assert_eq!(analysis.blames_host, is_named);
        (analysis.exit(), is_named)
    };
    assert_eq!(run("send.time_to_recover < 500ms", 300.0), (Exit::Budget, true));
    assert_eq!(run("send.time_to_recover < 500ms", 200.0), (Exit::Budget, false));
    assert_eq!(run("send.time_to_recover < 5s", 300.0), (Exit::Pass, false));
}

/// The first fault is healed at 6 s, and the second one lasts from 8 s to 8.5 s.
#[test]
fn later_fault_does_not_shorten_an_outage() {
    let two = Script {
        outages: vec![
            OutageSpec::ms(5000, 6000, Effect::Refuse),
            OutageSpec::ms(8000, 8500, Effect::Refuse),
        ],
        ..script()
    };
    // With `one_session`, only that session's operations wait. Otherwise all operations fail.
    let judge = |budget: &str, down: std::ops::Range<u64>, one_session: bool| {
        let script = with_plan(two.clone(), "/expect/recovery", json!([budget]));
        let analysis = edited(&script, |events| {
            let down = Nanos::from_millis(down.start)..Nanos::from_millis(down.end);
            let mut first_session = None;
            for op in each(events, op_mut).filter(|it| down.contains(&it.sent)) {
                if !one_session {
                    op.outcome = Outcome::Unknown;
                } else if op.outcome == Outcome::Ok && op.session == *first_session.get_or_insert(op.session) {
                    op.done = down.end;
                }
            }
        });
        analysis.budgets[0].clone()
    };
    for one_session in [false, true] {
        for metric in ["downtime", "worst_gap"] {
            for selector in ["1-kill", "every"] {
                let budget = format!("send[fault:{selector}].{metric} < 4s");
                let unbroken = judge(&budget, 6000..11_000, one_session);
                assert_eq!(unbroken.verdict, BudgetVerdict::Unknown, "{unbroken:?}");
                assert!(unbroken.actual.high() < Some(6500.0), "{unbroken:?}");
            }
            // The second fault's own outage is not the first one's, however long it lasts.
            let separate = judge(&format!("send[fault:1-kill].{metric} < 2s"), 8000..13_000, one_session);
            assert_eq!(separate.verdict, BudgetVerdict::Pass, "{separate:?}");
        }
    }
    let lost = |end| judge("send[fault:1-kill].lost_user_seconds < 1", 6000..end, false).actual;
    let (cut, whole) = (lost(8000), lost(11_000));
    assert!(whole.high() > cut.value().map(|it| 1.9 * it), "{cut:?}, {whole:?}");
}

#[test]
fn repeated_faults_have_distribution_and_per_fault_budget() {
    let outages = [(5000_u32, 5400_u32), (9000, 10_200), (14_000, 14_800)];
    let several = Script {
        outages: outages
            .map(|(from, to)| OutageSpec::ms(from.into(), to.into(), Effect::Refuse))
            .into(),
        load_end: Nanos::from_millis(20_000),
        ..script()
    };
    let budgets = json!([
        "send[fault:every].time_to_first_success < 1s",
        "send.time_to_first_success < 1s"
    ]);
    let analysis = analyze_script(&with_plan(several, "/expect/recovery", budgets));
    let found = &analysis.repeated;
    let first_ok = found
        .iter()
        .find(|one| one.title().ends_with("send.time_to_first_success"))
        .unwrap();
    assert_eq!((first_ok.values_ms.len(), first_ok.unmeasured), (3, 0));
    for (value, (from, to)) in first_ok.values_ms.iter().zip(outages) {
        let (value, lasted) = (value.unwrap(), f64::from(to - from));
        assert!((value - lasted).abs() <= 60.0, "{value} of {lasted}");
    }
    let verdicts: Vec<_> = analysis.budgets.iter().map(|budget| budget.verdict).collect();
    assert_eq!(
        verdicts,
        [BudgetVerdict::Fail, BudgetVerdict::Fail],
        "both take the worst of the three"
    );
    assert!(summary(&analysis, false).contains(&first_ok.format_stats()));
}

#[test]
fn distribution_and_per_fault_budget_count_bursts_but_not_their_parent() {
    let three = Script {
        outages: [5000, 9000, 14_000]
            .map(|from| OutageSpec::ms(from, from + 800, Effect::Refuse))
            .into(),
        load_end: Nanos::from_millis(20_000),
        ..script()
    };
    let budgets = [
        "[fault:every].time_to_recover < 2s",
        "[fault:1-kill].time_to_recover < 2s",
        "[fault:every].time_to_recover < 800ms",
    ];
    let three = with_plan(three, "/expect/recovery", json!(budgets.map(|it| format!("send{it}"))));
    let analysis = edited(&three, |events| {
        each(events, fault_mut).for_each(|fault| fault.id = format!("1-kill.{}", &fault.id[..1]));
    });
    assert_eq!(analysis.history.faults.len(), 4);
    assert_eq!(analysis.repeated[0].values_ms.len(), 3);
    let [each_burst, combined, close] = &analysis.budgets[..] else {
        panic!("{:?}", analysis.budgets)
    };
    assert_eq!(
        [each_burst.verdict, combined.verdict],
        [BudgetVerdict::Pass, BudgetVerdict::Fail]
    );
    assert!(close.why.starts_with("800 ms ["), "{close:?}");
}

#[test]
fn externally_frozen_node_is_inconclusive() {
    let frozen = |at, asked_for| build::process(at, "n2", 7, ProcessChange::Stopped { asked_for });
    let analysis = with_event(&script(), frozen(7000, false));
    assert_eq!(analysis.exit(), Exit::Inconclusive);
    let debug_output = format!("{analysis:?}");
    assert!(debug_output.contains("n2 (pid 7) of main was frozen externally at 7.000 s and never resumed"));
    assert_eq!(with_event(&script(), frozen(7000, true)).exit(), Exit::Pass);
    assert_eq!(
        with_event(&script(), frozen(1, false)).exit(),
        Exit::Pass,
        "before anything is measured"
    );
}

#[test]
fn harness_problem_does_not_hide_a_violation() {
    let mut events = script().events();
    each(&mut events, delivered_mut).next().unwrap().hash ^= 1;
    events.push(harness(HarnessKind::Stalled));
    let analysis = analyze_events(script().header(), events, Some("cut off"));
    assert_eq!(analysis.exits(), [Exit::Violation, Exit::Inconclusive]);
    assert!(analysis.reasons[0].contains("corrupted"), "{:?}", analysis.reasons);
}

#[test]
fn unexplained_outage_is_inconclusive() {
    let analysis = edited(&script(), |events| events.retain(|e| !matches!(e, Event::Fault(_))));
    assert_eq!(analysis.exit(), Exit::Inconclusive);
    assert_reason(&analysis, "no fault explains it");
}

/// Analyzes two outages separated by `apart`, of which only the first has a fault.
fn second_without_a_fault(apart: Duration) -> RunAnalysis {
    let again = 6200 + u64::try_from(apart.as_millis()).unwrap();
    let script = Script {
        outages: vec![
            OutageSpec::ms(5000, 6200, Effect::Refuse),
            OutageSpec::ms(again, again + 1200, Effect::Refuse),
        ],
        load_end: Nanos::from_millis(again + 8000),
        ..script()
    };
    let mut events = script.events();
    events.retain(|e| !matches!(e, Event::Fault(f) if f.id.starts_with("2-")));
    analyze_events(script.header(), events, None)
}

#[test]
fn only_outages_soon_after_a_fault_are_attributed_to_it() {
    let late = second_without_a_fault(Duration::from_secs(16));
    assert_eq!(late.exit(), Exit::Inconclusive);
    assert_reason(&late, "no fault explains it");
    let wave = second_without_a_fault(Duration::from_secs(3));
    assert_eq!(wave.exit(), Exit::Pass, "{:?}", wave.reasons);
}

#[test]
fn fault_explains_outages_until_its_target_serves_again() {
    let script = Script {
        outages: vec![
            OutageSpec::ms(5000, 6200, Effect::Refuse),
            OutageSpec::ms(22_200, 23_400, Effect::Refuse),
        ],
        load_end: Nanos::from_millis(30_000),
        ..script()
    };
    for (back_ms, expected) in [(21_000, Exit::Pass), (7000, Exit::Inconclusive)] {
        let analysis = edited(&script, |events| {
            events.retain(|it| !matches!(it, Event::Fault(fault) if fault.id.starts_with("2-")));
            for event in events {
                if let Event::Observed(it) = event
                    && it.node == "n2"
                    && (Nanos::from_millis(5000)..Nanos::from_millis(back_ms)).contains(&it.at)
                {
                    it.status = None;
                }
            }
        });
        assert_eq!(analysis.exit(), expected, "{:?}", analysis.reasons);
    }
}

#[test]
fn fault_explains_the_requests_that_were_in_flight() {
    // The requests of the 600 ms before the fault hang, and fail at the fault. Only the limit of 1 s tolerates the wait.
    for (limit, is_explained) in [("1s", true), ("100ms", false)] {
        let require = json!([
            "send.success >= 99.9%",
            format!("send.p99 < {limit}"),
            format!("deliver.p99 < {limit}")
        ]);
        let script = with_plan(Script { retries: 0, ..script() }, "/steady_state/require", require);
        let analysis = edited(&script, |events| {
            let in_flight = Nanos::from_millis(4400)..Nanos::from_millis(5000);
            for op in each(events, op_mut).filter(|it| in_flight.contains(&it.intended)) {
                (op.outcome, op.done) = (Outcome::Unknown, Nanos::from_millis(5001));
            }
        });
        let is_unexplained = analysis.reasons.iter().any(|it| it.contains("no fault explains it"));
        assert_eq!(!is_unexplained, is_explained, "{limit}: {:?}", analysis.reasons);
    }
}

#[test]
fn outage_is_timed_from_the_fault_of_another_system() {
    let mut script = with_plan(
        script(),
        "/expect/recovery",
        json!(["send[system:main].time_to_recover < 1500ms"]),
    );
    script
        .plan
        .systems
        .push(firedrill_core::plan::RecordedSystem::new("database", "store"));
    script.plan.expect.bystander_loss_percent = 100;
    let analysis = edited(&script, |events| {
        each(events, fault_mut).for_each(|fault| fault.system = "database".to_owned());
    });
    assert_eq!(analysis.exit(), Exit::Pass, "{:?}", analysis.reasons);
    let time = analysis.budgets[0].actual;
    assert!(time.low() <= Some(1200.0) && Some(1200.0) <= time.high(), "{time:?}");
}

#[test]
fn unexplained_outage_makes_bystander_check_inconclusive() {
    // Two outages. Half of the users are on an untargeted shard, and lose every second send once the second outage
    // starts.
    let script = Script {
        outages: vec![
            OutageSpec::ms(5000, 6200, Effect::Refuse),
            OutageSpec::ms(8000, 9200, Effect::Refuse),
        ],
        ..script()
    };
    let of_fault = |event: &Event, id: &str| matches!(event, Event::Fault(fault) if fault.id.starts_with(id));
    let bystander = |faults: &[&str]| {
        let mut events = script.events();
        events.retain(|it| !matches!(it, Event::Fault(_)) || faults.iter().any(|id| of_fault(it, id)));
        for event in &mut events {
            if let Event::Op(op) = event
                && (op.session / 10) % 2 == 1
            {
                op.shard = "shard:1".to_owned();
                if op.class == Class::Send && op.id.is_multiple_of(2) && op.intended >= Nanos::from_millis(8000) {
                    op.outcome = Outcome::Failed;
                }
            }
        }
        let analysis = analyze_events(script.header(), events, None);
        let found = analysis.findings.iter().find(|it| it.name == "blast-radius");
        found.expect("the check ran").clone()
    };
    let both = bystander(&["1-", "2-"]);
    assert_eq!(both.verdict, Verdict::Fail, "{both:?}");
    let second = bystander(&["2-"]);
    assert_eq!(second.verdict, Verdict::Unknown, "{second:?}");
    let reason = second.reason.expect("an inconclusive check has a reason");
    assert!(
        reason.contains("on shard:1") && reason.contains("no fault explains it"),
        "{reason}"
    );
}

#[test]
fn too_few_operations_to_show_recovery_is_inconclusive() {
    let analysis = analyze_script(&Script {
        gap: Duration::from_millis(700),
        probe_gap: Duration::from_millis(900),
        ..script()
    });
    assert_eq!(analysis.exit(), Exit::Inconclusive);
    assert_reason(&analysis, "too few operations (send)");
}

#[test]
fn budget_within_error_bound_is_inconclusive() {
    let measured = analyze_script(&script());
    let row = measured
        .rows()
        .find(|r| r.is_summary() && r.class.name() == "send")
        .unwrap();
    let time = row.time_to_recover_ms;
    let [low, high] = [time.low(), time.high()].map(Option::unwrap);
    let verdict = |limit_ms: f64| {
        let budget = json!([format!("send.time_to_recover < {}ms", limit_ms.round())]);
        analyze_script(&with_plan(script(), "/expect/recovery", budget)).budgets[0].verdict
    };
    assert_eq!(verdict(high + 1.0), BudgetVerdict::Pass);
    assert_eq!(verdict(high - 1.0), BudgetVerdict::Unknown);
    assert_eq!(verdict(low + 1.0), BudgetVerdict::Unknown);
    assert_eq!(verdict(low - 1.0), BudgetVerdict::Fail);
}

#[test]
fn unconfirmed_fault_or_failed_heal_does_not_pass() {
    let with_fault_change = |change: fn(&FaultChange) -> Option<FaultChange>| {
        edited(&script(), |events| {
            for fault in each(events, fault_mut) {
                if let Some(other) = change(&fault.change) {
                    fault.change = other;
                }
            }
        })
    };
    let unproven = with_fault_change(|c| {
        matches!(c, FaultChange::Installed { .. }).then(|| FaultChange::Indeterminate { reason: "x".to_owned() })
    });
    assert_eq!(unproven.exit(), Exit::Inconclusive);
    let dirty = with_fault_change(|c| {
        matches!(c, FaultChange::Healed { .. }).then(|| FaultChange::HealFailed { reason: "x".to_owned() })
    });
    assert_eq!(dirty.exit(), Exit::HealFailed);
}

#[test]
fn stall_during_startup_is_ignored() {
    let analysis = with_event(
        &script(),
        Event::Harness(HarnessEvent {
            at: Nanos::from_millis(400),
            kind: HarnessKind::Stalled,
            text: "while nodes were starting".to_owned(),
        }),
    );
    assert_eq!(analysis.exit(), Exit::Pass, "{:?}", analysis.reasons);
}

#[test]
fn unconfirmed_heal_is_inconclusive() {
    let mut events = script().events();
    events.retain(|e| !matches!(e, Event::Fault(f) if matches!(f.change, FaultChange::Healed { .. })));
    let analysis = analyze_events(script().header(), events, None);
    assert_eq!(analysis.exit(), Exit::Inconclusive);
    assert_reason(&analysis, "never confirmed healed");
}

#[test]
fn reports_generator_shedding_with_its_cause() {
    for (code, cause) in [
        ("behind_schedule", "it was the bottleneck, and sent at most "),
        ("in_flight_max", "raise `in_flight_max`"),
        ("no_socket", "ran out of descriptors"),
    ] {
        let mut shedding = script().events();
        for (number, event) in shedding.iter_mut().enumerate() {
            if let Event::Op(op) = event
                && number % 20 == 0
                && op.attempt == 1
                && op.last
            {
                (op.outcome, op.error) = (Outcome::Shed, Some(code.to_owned()));
            }
        }
        let limit = with_plan(script(), "/validity/shed_percent", json!(0.0001));
        let shedding = analyze_events(limit.header(), shedding, None);
        assert!(shedding.load.shed > 0);
        assert_reason(&shedding, "shed");
        assert_reason(&shedding, cause);
    }
}

#[test]
fn operations_that_the_generator_could_not_send_neither_pass_nor_fail_a_budget() {
    let script = with_plan(script(), "/validity/shed_percent", json!(50));
    let script = with_plan(script, "/expect/slo", json!(["send.success >= 100%"]));
    let verdict = |code: &str| {
        let mut events = script.events();
        for event in &mut events {
            if let Event::Op(op) = event
                && op.id % 20 == 0
            {
                (op.outcome, op.error) = (Outcome::Shed, Some(code.to_owned()));
            }
        }
        let budgets = analyze_events(script.header(), events, None).result.budgets;
        budgets
            .iter()
            .find(|it| it.expr.contains("success >= 100"))
            .unwrap()
            .verdict
    };
    assert_eq!(verdict("behind_schedule"), BudgetVerdict::Unknown);
    assert_eq!(verdict("no_socket"), BudgetVerdict::Unknown);
    assert_eq!(verdict("in_flight_max"), BudgetVerdict::Fail);
}

#[test]
fn too_little_traffic_is_inconclusive() {
    let sparse = Script {
        gap: Duration::from_secs(2),
        probe_gap: Duration::from_secs(2),
        ..script()
    };
    let analysis = analyze_script(&sparse);
    assert_eq!(analysis.exit(), Exit::Inconclusive);
    assert_reason(&analysis, "too little traffic");
}

#[test]
fn fault_that_is_over_in_an_instant_needs_traffic_after_it() {
    for (gap_ms, is_enough) in [(10, true), (2000, false)] {
        let script = Script {
            gap: Duration::from_millis(gap_ms),
            probe_gap: Duration::from_millis(gap_ms),
            outages: vec![OutageSpec::ms(6000, 6000, Effect::Slow(1.0))],
            ..script()
        };
        let reasons = analyze_script(&script).reasons.clone();
        assert_eq!(
            !reasons.iter().any(|it| it.contains("of the disturbed phase")),
            is_enough,
            "{reasons:?}"
        );
    }
}

#[test]
fn requested_check_must_be_exercised() {
    let analysis = expecting("checks", &["bad-resume", "lost-acked"]);
    assert_eq!(
        analysis.exit(),
        Exit::Inconclusive,
        "no client reconnects in this history"
    );
    let names: Vec<_> = analysis.findings.iter().map(|f| f.name).collect();
    assert_eq!(
        names,
        [
            "lost-acked",
            "bad-resume",
            "node-recovery",
            "assumptions",
            "coverage",
            "node-exit"
        ]
    );
}

#[test]
fn run_without_recovery_does_not_pass() {
    let analysis = analyze_script(&Script {
        outages: vec![OutageSpec::ms(5000, 15_900, Effect::Refuse)],
        ..script()
    });
    assert_ne!(analysis.exit(), Exit::Pass);
    assert_reason(&analysis, "did not return");
}

#[test]
fn generated_schema_is_up_to_date() {
    let generator = schemars::generate::SchemaSettings::default().for_serialize();
    let schema = generator.into_generator().into_root_schema_for::<RunResult>();
    let text = serde_json::to_string_pretty(&schema).unwrap() + "\n";
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/run.schema.json");
    if std::env::var_os("UPDATE_GENERATED").is_some() {
        std::fs::write(file, &text).unwrap();
    }
    let is_current = std::fs::read_to_string(file).unwrap() == text;
    assert!(is_current, "run UPDATE_GENERATED=1 cargo test generated");
}

#[test]
fn run_json_keeps_its_stable_keys_even_for_a_torn_history() {
    let mut events = script().events();
    events.truncate(events.len() / 2);
    let torn = analyze_events(script().header(), events, Some("torn"));
    for (analysis, verdict, exit_code) in [(analyze_script(&script()), "pass", 0), (torn, "unknown", 5)] {
        let document: Value = serde_json::from_str(&output(&analysis, "run.json")).unwrap();
        assert_eq!(
            [&document["verdict"], &document["exit_code"]],
            [&json!(verdict), &json!(exit_code)]
        );
        assert!(document["faults"].is_array() && document["recovery"].is_array() && document["load"].is_object());
    }
}

#[test]
fn run_json_is_read_back_without_loss() {
    let mut analysis = expecting("recovery", &["send.time_to_recover < 500ms", "send.goodput > 1%"]);
    analysis.result.sections.insert("extra".to_owned(), json!([1]));
    let read = assert_round_trip(&analysis);
    assert_eq!((&read.reasons, &read.sections), (&analysis.reasons, &analysis.sections));
    assert_eq!(read.budgets[1].format_actual(), analysis.budgets[1].format_actual());
}

/// Asserts that reading run.json and writing it again gives the same JSON. Returns what was read.
#[track_caller]
pub(crate) fn assert_round_trip(analysis: &RunAnalysis) -> RunResult {
    let text = output(analysis, "run.json");
    let read: RunResult = serde_json::from_str(&text).unwrap();
    assert_eq!(json!(read), serde_json::from_str::<Value>(&text).unwrap());
    read
}

#[test]
fn summary_starts_with_verdict_and_colour_is_optional() {
    let analysis = expecting("recovery", &["send.time_to_recover < 500ms"]);
    let plain = summary(&analysis, false);
    assert!(
        plain.trim_start().starts_with("✘ FAIL: a budget is exceeded"),
        "{plain}"
    );
    assert!(!plain.contains('\x1b'));
    assert!(
        plain.contains("1-kill") && plain.contains("send.time_to_recover < 500ms") && plain.contains("firedrill run")
    );
    let bar = plain.lines().find(|l| l.trim_start().starts_with("send ")).unwrap();
    assert!(bar.contains('▆') || bar.contains('▇'), "{bar}");
    assert!(summary(&analysis, true).contains("\x1b[31m"));
}

#[test]
fn junit_counts_failures_and_errors() {
    let analysis = expecting("recovery", &["send.time_to_recover < 500ms", "put.p99 < 1s"]);
    let xml = output(&analysis, "junit.xml");
    let report = quick_junit::Report::deserialize_from_str(&xml).unwrap();
    assert!(report.failures >= 2, "the budget and the run");
    assert!(report.errors >= 1, "the inconclusive budget");
    assert!(report.test_suites[0].test_cases.len() > 20);
    for case in &report.test_suites[0].test_cases {
        assert!(case.classname.is_some(), "{case:?}");
        let quick_junit::TestCaseStatus::NonSuccess {
            message, description, ..
        } = &case.status
        else {
            continue;
        };
        // The message is a single line, and the description starts with it.
        let (title, body) = (message.as_ref().unwrap(), description.as_ref().unwrap());
        let below = body.as_str().starts_with(title.as_str());
        assert!(below && !title.as_str().contains('\n'), "{case:?}");
    }
    assert!(xml.contains("reproduce: firedrill run"), "{xml}");
}

#[test]
fn series_totals_match_the_history() {
    let analysis = analyze_script(&script());
    let csv = output(&analysis, "series.csv");
    let offered: u64 = csv
        .lines()
        .skip(1)
        .filter(|line| line.split(',').nth(2) == Some("send"))
        .map(|line| line.split(',').nth(3).unwrap().parse::<u64>().unwrap())
        .sum();
    let systems = analysis.history.systems.values();
    let sends = systems
        .flat_map(firedrill_analysis::checks::testing::writes)
        .filter(|o| o.class == firedrill_core::history::Class::Send);
    assert_eq!(offered, sends.count() as u64);
    let log = output(&analysis, "latency.hlog");
    assert!(log.lines().filter(|l| l.starts_with("Tag=send")).count() > 10, "{log}");
}

#[test]
fn reanalysis_from_disk_gives_identical_output() {
    let dir = tempfile::tempdir().unwrap();
    let script = script();
    let recorder = Recorder::create(&dir.path().join(FILE_NAME), script.header(), RecorderLimits::default()).unwrap();
    for event in script.events() {
        recorder.record(event);
    }
    recorder.finish().unwrap();
    let again = firedrill_analysis::verdict::analyze(dir.path()).unwrap();
    assert_eq!(
        serde_json::to_value(&again.result).unwrap(),
        serde_json::to_value(analyze_script(&script).result).unwrap()
    );
    write_all(&again, dir.path()).unwrap();
    for output in OUTPUTS {
        let written = std::fs::read(dir.path().join(output.file_name)).unwrap();
        assert!(
            written == (output.render)(&analyze_script(&script)).unwrap(),
            "{}: the same history gives the same bytes",
            output.file_name
        );
        assert!(written.len() > 100, "{}", output.file_name);
        assert!(output.description.len() > 10);
    }
    let left: Vec<_> = std::fs::read_dir(dir.path())
        .unwrap()
        .filter_map(|e| e.unwrap().file_name().into_string().ok())
        .collect();
    assert!(left.iter().all(|name| !name.contains("partial")), "{left:?}");
    assert!(firedrill_analysis::verdict::analyze(&dir.path().join("nowhere")).is_err());
}

#[test]
fn renders_empty_and_partial_histories() {
    let script = script();
    let mut events = script.events();
    events.retain(|e| matches!(e, Event::Phase(p) if p.phase == Phase::Steady));
    for events in [Vec::new(), events] {
        let analysis = analyze_events(script.header(), events, None);
        assert_eq!(analysis.exit(), Exit::Inconclusive);
        for output in OUTPUTS {
            (output.render)(&analysis).unwrap();
        }
        assert!(summary(&analysis, false).contains("INCONCLUSIVE"));
    }
}

#[cfg(feature = "otlp")]
#[test]
fn trace_is_valid_otlp_with_nested_spans() {
    let analysis = analyze_script(&script());
    let text = output(&analysis, "trace.otlp.json");
    let trace: Value = serde_json::from_str(&text).unwrap();
    assert_eq!(
        trace["resourceSpans"][0]["resource"]["attributes"][0],
        json!({"key": "service.name", "value": {"stringValue": "firedrill"}})
    );
    let spans = trace["resourceSpans"][0]["scopeSpans"][0]["spans"].as_array().unwrap();
    let text_of = |span: &Value, key: &str| span[key].as_str().unwrap_or_default().to_owned();
    let hex = |text: &str, len: usize| {
        text.len() == len
            && text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
            && text.bytes().any(|b| b != b'0')
    };
    let nanos = |span: &Value, key: &str| text_of(span, key).parse::<u64>().unwrap();
    let by_id: std::collections::BTreeMap<String, &Value> = spans.iter().map(|s| (text_of(s, "spanId"), s)).collect();
    assert_eq!(by_id.len(), spans.len(), "no id twice");
    let roots: Vec<&Value> = spans.iter().filter(|s| s["parentSpanId"] == "").collect();
    assert_eq!(roots.len(), 1);
    assert!(text_of(roots[0], "name").starts_with("firedrill.run "));
    // The start time comes from the script's header.
    assert_eq!(nanos(roots[0], "startTimeUnixNano"), 1_767_225_600_000_000_000);
    for span in spans {
        assert!(
            hex(&text_of(span, "traceId"), 32) && hex(&text_of(span, "spanId"), 16),
            "{span}"
        );
        assert_eq!(text_of(span, "traceId"), text_of(roots[0], "traceId"));
        assert_eq!(span["kind"], 1);
        let (start, end) = (nanos(span, "startTimeUnixNano"), nanos(span, "endTimeUnixNano"));
        assert!(start <= end, "{span}");
        if span["parentSpanId"] != "" {
            let parent = by_id[&text_of(span, "parentSpanId")];
            assert!(nanos(parent, "startTimeUnixNano") <= start && end <= nanos(parent, "endTimeUnixNano"));
        }
    }
    let named = |name: &str| spans.iter().filter(|s| text_of(s, "name") == name).count();
    assert_eq!(
        (named("firedrill.phase disturb"), named("firedrill.fault kill")),
        (1, 1)
    );
    let run: Value = serde_json::from_str(&output(&analysis, "run.json")).unwrap();
    assert_eq!(run["trace_id"], roots[0]["traceId"]);
    assert!(summary(&analysis, false).contains(run["trace_id"].as_str().unwrap()));
    let find = |name: &str| spans.iter().find(|s| text_of(s, "name") == name).unwrap();
    let (fault, outage) = (find("firedrill.fault kill"), find("firedrill.outage send"));
    assert_eq!(outage["links"][0]["spanId"], fault["spanId"]);
    let mut attributes = outage["attributes"].as_array().unwrap().iter();
    let recovery = attributes.find(|it| it["key"] == "firedrill.recovery.time_to_recover_ms");
    let mut rows = run["recovery"].as_array().unwrap().iter();
    let row = rows.find(|row| row["fault"] == run["faults"][0]["id"] && row["class"] == "send");
    let row = row.unwrap();
    assert_eq!(recovery.unwrap()["value"]["doubleValue"], row["time_to_recover_ms"]);
    let length = nanos(outage, "endTimeUnixNano") - nanos(outage, "startTimeUnixNano");
    let error = row["downtime_ms"].as_f64().unwrap() - Nanos(length).as_millis_f64();
    assert!(
        error.abs() <= row["bounds_ms"]["downtime_ms"].as_f64().unwrap(),
        "{length}"
    );
    assert!(roots[0]["status"].is_null());
    // The root span of a failed run has an error status.
    let failed = expecting("recovery", &["send.time_to_recover < 500ms"]);
    let failed: Value = serde_json::from_str(&output(&failed, "trace.otlp.json")).unwrap();
    let spans = failed["resourceSpans"][0]["scopeSpans"][0]["spans"].as_array().unwrap();
    assert_eq!(spans.last().unwrap()["status"]["code"], 2);
}

#[cfg(feature = "otlp")]
#[test]
fn trace_rejects_invalid_start_time() {
    let script = script();
    let mut header = script.header();
    header.started = "yesterday".to_owned();
    let analysis = analyze_events(header, script.events(), None);
    let otlp = OUTPUTS.iter().find(|o| o.file_name == "trace.otlp.json").unwrap();
    assert!((otlp.render)(&analysis).unwrap_err().to_string().contains("yesterday"));
}

#[test]
fn unmeasured_budget_is_inconclusive_with_reason() {
    let harmless = Script {
        outages: vec![OutageSpec::ms(5000, 6000, Effect::Slow(1.0))],
        ..script()
    };
    for (script, budget, reason) in [
        (&Script::default(), "send.time_to_recover < 1s", "no fault"),
        (&Script::default(), "send.downtime < 1s", "no fault"),
        (&harmless, "send.failover < 1s", "no election"),
        (&harmless, "send.time_to_impact > 1s", "no impact"),
    ] {
        let analysis = analyze_script(&with_plan(script.clone(), "/expect/recovery", json!([budget])));
        assert_eq!(analysis.exit(), Exit::Inconclusive, "{budget}");
        assert!(analysis.reasons[0].contains(reason), "{:?}", analysis.reasons);
    }
    let verdict = |budget| budget_without(harmless.clone(), budget, |_| false);
    assert_eq!(verdict("send.time_to_recover < 1s"), BudgetVerdict::Pass);
    assert_eq!(verdict("send.time_to_recover > 1s"), BudgetVerdict::Fail);
}

#[test]
fn summary_leads_with_recovery_downtime_and_data_loss() {
    let script = Script { retries: 0, ..script() };
    let text = summary(&analyze_script(&script), false);
    let lines: Vec<&str> = text.lines().filter(|line| !line.is_empty()).collect();
    for (line, label, value) in [
        (1, "time to recover", "1.20 ± 0.0"),
        (2, "downtime", "1.20 ± 0.0"),
        (3, "acknowledged writes lost", " 0 of "),
    ] {
        assert!(lines[line].contains(label) && lines[line].contains(value), "{text}");
    }
    assert!(!text.contains("bad-resume") && !text.contains("failover"), "{text}");
}

#[test]
fn data_loss_counts_writes_and_is_never_zero_when_unchecked() {
    let mut events = script().events();
    for read in each(&mut events, read_mut) {
        read.items.pop();
    }
    let lossy = analyze_events(script().header(), events.clone(), None);
    assert!(summary(&lossy, false).contains("writes lost  6 of "));
    events.retain(|event| !matches!(event, Event::Read(_)));
    let unread = analyze_events(script().header(), events, None);
    let disabled = expecting("checks", &["phantom"]);
    for analysis in [unread, disabled] {
        assert!(summary(&analysis, false).contains("data loss was not checked"));
        assert!(output(&analysis, "report.html").contains("data loss was not checked"));
        assert!(output(&analysis, "run.json").contains("\"data_loss\": null"));
    }
}

#[test]
fn every_output_counts_time_from_the_start_of_the_run() {
    let analysis = analyze_script(&Script {
        outages: vec![OutageSpec::ms(6000, 7000, Effect::Refuse)],
        ..script()
    });
    assert!(summary(&analysis, false).contains("at   6.00 s"));
    assert!(output(&analysis, "run.json").contains("\"effective_ms\": 6000.0"));
    assert!(output(&analysis, "report.html").contains("6.000 s"));
    #[cfg(feature = "otlp")]
    assert!(output(&analysis, "trace.otlp.json").contains("\"1767225606000000000\""));
    let chart = output(&analysis, "chart.svg");
    let x_of = |marker: &str| {
        let element = chart.split('<').find(|element| element.contains(marker)).unwrap();
        let x = element.split(" x=\"").nth(1).unwrap().split('"').next().unwrap();
        x.parse::<f64>().unwrap()
    };
    assert!((x_of(">6 s") - x_of("fail outage")).abs() < 1.0);
}

#[test]
fn checker_that_this_program_lacks_is_inconclusive() {
    let mut header = script().header();
    header.registered_checks.push("my-check".to_owned());
    let recorded = firedrill_analysis::verdict::analyze_events(header, script().events(), None);
    let listed = expecting("checks", &["phantom", "my-check"]);
    for analysis in [recorded, listed] {
        assert_eq!(analysis.exit(), Exit::Inconclusive);
        assert!(analysis.reasons[0].starts_with("check my-check is not part of this program"));
    }
}

#[test]
fn failed_driver_leaves_the_system_unmeasured() {
    let script = with_plan(script(), "/expect/slo", json!(["send.success >= 10%"]));
    let analysis = with_event(&script, harness(HarnessKind::DriverFailed));
    assert_eq!(analysis.exits(), [Exit::Inconclusive]);
    assert_eq!(analysis.reason_texts(), ["stalled for 3000 ms"]);
    assert_eq!(analysis.rows().count(), 0);
    assert!(analysis.findings.iter().all(|it| it.verdict != Verdict::Pass));
    assert!(analysis.budgets.iter().all(|it| it.verdict == BudgetVerdict::Unknown));
    let text = summary(&analysis, false);
    assert!(
        text.contains("not measured: the driver failed") && !text.contains("most common errors"),
        "{text}"
    );
    for output in OUTPUTS {
        (output.render)(&analysis).unwrap();
    }
}
