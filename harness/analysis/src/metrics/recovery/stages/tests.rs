use firedrill_core::{
    base::Nanos,
    history::{
        Class, Event, LogLine,
        synthetic::{Effect, OutageSpec, Script},
    },
    plan::LogMilestone::{self, Detection, Election, Reconnect},
};

use crate::verdict::{BudgetVerdict, RunAnalysis, analyze_events};

/// Analyzes a fault from 5 s to 9 s that refuses all operations, with log lines at these times in milliseconds.
fn analysis(lines: &[(u64, LogMilestone)], budget: &str) -> RunAnalysis {
    let script = Script {
        outages: vec![OutageSpec::ms(5000, 9000, Effect::Refuse)],
        ..Script::default()
    };
    let (mut header, mut events) = (script.header(), script.events());
    header.plan.expect.recovery = vec![budget.parse().unwrap()];
    // Without a heal, only the lines can explain the outage.
    events.retain(|it| lines.is_empty() || !matches!(it, Event::Fault(fault) if fault.at >= Nanos::from_millis(8000)));
    events.extend(lines.iter().map(|&(ms, milestone)| {
        Event::custom(LogLine {
            at: Nanos::from_millis(ms),
            since: Nanos::from_millis(ms - 10),
            count: 1,
            system: "main".to_owned(),
            node: "n2".to_owned(),
            text: format!("12:00:{ms} {milestone:?}"),
            milestone: Some(milestone),
        })
    }));
    analyze_events(header, events, None)
}

/// Returns each stage of at least 100 ms, with its end in tenths of a second.
fn stages(lines: &[(u64, LogMilestone)]) -> Vec<(&'static str, f64)> {
    let analysis = analysis(lines, "send.downtime < 1m");
    let row = analysis
        .rows()
        .find(|it| it.class == Class::Send && !it.stages.is_empty())
        .unwrap();
    assert_eq!(row.stages.last().map(|it| it.to_ms), row.time_to_recover_ms.value());
    let long = row.stages.iter().filter(|it| it.to_ms - it.from_ms >= 100.0);
    long.map(|it| (it.kind.name(), (it.to_ms / 100.0).round())).collect()
}

#[test]
fn each_stage_ends_at_its_evidence_and_the_rest_is_unexplained() {
    assert_eq!(stages(&[]), [("fault", 40.0)]);
    assert_eq!(
        stages(&[
            (6000, Detection),
            (6200, Detection),
            (7000, Election),
            (9000, Reconnect)
        ]),
        [("detection", 10.0), ("election", 20.0), ("reconnect", 40.0)]
    );
    assert_eq!(stages(&[(7000, Election)]), [("failover", 20.0), ("unexplained", 40.0)]);
    // These lines are not part of the outage.
    assert_eq!(
        stages(&[(4000, Detection), (12_000, Election)]),
        [("unexplained", 40.0)]
    );
}

#[test]
fn budget_on_a_stage_is_not_met_by_missing_evidence() {
    let all = [(6000, Detection), (7000, Election), (9000, Reconnect)];
    for (lines, budget, expected) in [
        (&all[..], "send.election_stage < 1500ms", BudgetVerdict::Pass),
        (
            &all[..],
            "send[fault:every].election_stage < 500ms",
            BudgetVerdict::Fail,
        ),
        (&all[..2], "send.election_stage < 1500ms", BudgetVerdict::Unknown),
        (&all[1..], "send.election_stage < 1500ms", BudgetVerdict::Unknown),
        (&all[..0], "send.election_stage < 1500ms", BudgetVerdict::Unknown),
        (&all[..2], "send.unexplained_stage < 1s", BudgetVerdict::Fail),
    ] {
        assert_eq!(
            analysis(lines, budget).budgets[0].verdict,
            expected,
            "{budget} with {lines:?}"
        );
    }
}
