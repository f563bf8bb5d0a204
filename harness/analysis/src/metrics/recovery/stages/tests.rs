use std::{assert_matches, time::Duration};

use firedrill_core::{
    base::Nanos,
    history::{
        Class, Event, LogLine, Operation, Outcome, ProcessChange, ProcessEvent,
        synthetic::{Effect, OutageSpec, Script},
    },
    plan::LogMilestone::{self, Backlog, Detection, Election, Reconnect, Restart},
};

use super::{Measurement, Stage, StageKind, total};
use crate::verdict::{BudgetVerdict, RunAnalysis, analyze_events};

fn line(ms: u64, node: &str, milestone: LogMilestone) -> Event {
    line_with_text(ms, node, milestone, &format!("{milestone:?}"))
}

fn line_with_text(ms: u64, node: &str, milestone: LogMilestone, text: &str) -> Event {
    Event::custom(LogLine {
        at: Nanos::from_millis(ms),
        since: Nanos::from_millis(ms - 10),
        count: 1,
        system: "main".to_owned(),
        node: node.to_owned(),
        text: format!("12:00:{ms} {text}"),
        milestone: Some(milestone),
    })
}

fn start(ms: u64, node: &str) -> Event {
    Event::Process(ProcessEvent {
        at: Nanos::from_millis(ms),
        system: "main".to_owned(),
        node: node.to_owned(),
        pid: 2,
        change: ProcessChange::Started,
    })
}

/// Analyzes a fault from 5 s to 9 s, with log lines at these times in milliseconds. A node that logs a restart starts at 5.5 s.
fn analysis(effect: Effect, lines: &[(u64, LogMilestone)], budget: &str) -> RunAnalysis {
    let script = Script {
        outages: vec![OutageSpec::ms(5000, 9000, effect)],
        ..Script::default()
    };
    let (mut header, mut events) = (script.header(), script.events());
    header.plan.expect.recovery = vec![budget.parse().unwrap()];
    // Without a heal, only the lines can explain the outage.
    events.retain(|it| lines.is_empty() || !matches!(it, Event::Fault(fault) if fault.at >= Nanos::from_millis(8000)));
    events.extend(lines.iter().map(|&(ms, milestone)| line(ms, "n2", milestone)));
    events.extend(lines.iter().filter(|it| it.1 == Restart).map(|_| start(5500, "n2")));
    analyze_events(header, events, None)
}

/// Returns each stage of at least 100 ms, with its end in tenths of a second.
fn stages_of(effect: Effect, lines: &[(u64, LogMilestone)]) -> Vec<(&'static str, f64)> {
    let analysis = analysis(effect, lines, "send.downtime < 1m");
    let row = analysis
        .rows()
        .find(|it| it.class == Class::Send && !it.stages.is_empty())
        .unwrap();
    assert_eq!(row.stages.last().map(|it| it.to_ms), row.time_to_recover_ms.value());
    let long = row.stages.iter().filter(|it| it.to_ms - it.from_ms >= 100.0);
    long.map(|it| (it.kind.name(), (it.to_ms / 100.0).round())).collect()
}

fn stages(lines: &[(u64, LogMilestone)]) -> Vec<(&'static str, f64)> {
    stages_of(Effect::Refuse, lines)
}

#[test]
fn queue_that_is_worked_off_is_a_backlog_but_a_constant_delay_is_not() {
    let queue = stages_of(Effect::Queue, &[(7000, Election)]);
    assert_eq!(queue[0], ("failover", 20.0));
    assert_matches!(queue[1], ("backlog", 35.0..=40.0));
    let delay = stages_of(Effect::Slow(350.0), &[(7000, Election)]);
    assert!(delay.iter().all(|it| it.0 != "backlog"), "{delay:?}");
}

#[test]
fn logged_backlog_needs_several_lines_and_lasts_from_the_first_to_the_last() {
    let lines = [7000, 8000, 8100, 8200, 8300, 8500].map(|ms| (ms, if ms == 7000 { Election } else { Backlog }));
    assert_eq!(
        stages(&lines),
        [
            ("failover", 20.0),
            ("unexplained", 30.0),
            ("backlog", 35.0),
            ("unexplained", 40.0)
        ]
    );
    assert_eq!(stages(&lines[..5]), [("failover", 20.0), ("unexplained", 40.0)]);
}

#[test]
fn short_pause_in_a_long_backlog_counts_as_backlog_but_meets_no_budget() {
    let times = [6000, 6900, 7800, 9300, 10_200, 11_100, 12_000, 13_000];
    let script = Script {
        outages: vec![OutageSpec::ms(5000, 13_000, Effect::Refuse)],
        ..Script::default()
    };
    let (mut header, mut events) = (script.header(), script.events());
    header.plan.expect.recovery = vec!["send.unexplained_stage < 1s".parse().unwrap()];
    events.retain(|it| !matches!(it, Event::Fault(fault) if fault.at >= Nanos::from_millis(8000)));
    events.push(line(5900, "n2", Election));
    events.extend(times.map(|ms| line(ms, "n2", Backlog)));
    let analysis = analyze_events(header, events, None);
    let budget = &analysis.budgets[0];
    assert!(budget.actual.value().is_some_and(|ms| ms < 200.0), "{budget:?}");
    assert_eq!(budget.verdict, BudgetVerdict::Unknown);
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
            analysis(Effect::Refuse, lines, budget).budgets[0].verdict,
            expected,
            "{budget} with {lines:?}"
        );
    }
}

#[test]
fn budget_on_a_stage_is_not_met_by_the_evidence_of_something_else() {
    let overlap = [(7800, Detection), (8000, Restart), (9000, Election)];
    let late_restart = [(6000, Detection), (8800, Restart), (9000, Election)];
    let routine = [(3500, Detection), (5200, Detection), (9000, Election)];
    for (lines, budget) in [
        (overlap, "send.restart_stage < 1s"),
        (late_restart, "send.election_stage < 1s"),
        (routine, "send.detection_stage < 1s"),
    ] {
        let verdict = analysis(Effect::Refuse, &lines, budget).budgets[0].verdict;
        assert_eq!(verdict, BudgetVerdict::Unknown, "{budget}");
    }
    assert_eq!(
        stages(&[(8000, Detection), (8500, Election), (9000, Restart)]),
        [("restart", 40.0)]
    );
}

#[test]
fn budget_on_a_stage_is_not_met_if_the_log_shows_more_of_that_stage() {
    let backlog = |from: u64, step: u64| (0..6).map(move |index| (from + step * index, Backlog));
    let two_rounds = vec![(5200, Detection), (5400, Election), (8800, Detection), (9000, Election)];
    let open_round = vec![
        (5200, Detection),
        (5400, Election),
        (6000, Detection),
        (9000, Reconnect),
    ];
    let hidden = Vec::from_iter(backlog(5500, 600).chain([(5400, Election), (9000, Reconnect)]));
    let late = Vec::from_iter(backlog(8950, 10).chain([(5400, Election), (5500, Reconnect)]));
    let hand_over = vec![(8000, Election), (8800, Detection), (9000, Election)];
    let silent_round = vec![(5200, Detection), (5400, Election), (9000, Election)];
    let two_reconnections = vec![(5400, Election), (8400, Reconnect), (8800, Election), (9000, Reconnect)];
    for (lines, budget) in [
        (hand_over, "send.election_stage < 1s"),
        (silent_round, "send.detection_stage < 1s"),
        (two_reconnections, "send.reconnect_stage < 1s"),
        (two_rounds, "send.detection_stage < 1s"),
        (open_round, "send.election_stage < 1s"),
        (hidden, "send.backlog_stage < 1s"),
        (late, "send.reconnect_stage < 1s"),
    ] {
        let verdict = analysis(Effect::Refuse, &lines, budget).budgets[0].verdict;
        assert_eq!(verdict, BudgetVerdict::Unknown, "{budget}");
    }
}

#[test]
fn backlog_may_be_hidden_by_a_step_that_nobody_waited_for() {
    let budget = &analysis(Effect::Queue, &[(8950, Election)], "send.backlog_stage < 1s").budgets[0];
    assert_eq!(budget.verdict, BudgetVerdict::Unknown, "{budget:?}");
}

#[test]
fn evidence_of_the_first_outage_does_not_cover_a_relapse() {
    let stage = |(kind, from_ms, to_ms): (StageKind, f64, f64)| Stage {
        kind,
        from_ms,
        to_ms,
        end_interval_ms: [to_ms; 2],
        length_interval_ms: [to_ms - from_ms; 2],
        evidence: String::new(),
    };
    let stages = [
        (StageKind::Election, 0.0, 300.0),
        (StageKind::Served, 300.0, 3000.0),
        (StageKind::Restart, 3000.0, 7000.0),
    ];
    let election = total(
        &stages.map(stage),
        StageKind::Election,
        Measurement::count(7000.0),
        true,
    );
    assert_eq!((election.value(), election.high()), (Some(300.0), Some(4300.0)));
}

/// Returns the verdict on `budget` for an outage from 5 s to 9 s, which follows the last of these `faults`. The first hits n1, and the second n2.
fn verdict_after(faults: &[(u64, u64)], lines: Vec<Event>, budget: &str) -> BudgetVerdict {
    let script = |times: &[(u64, u64)]| Script {
        outages: Vec::from_iter(times.iter().map(|it| OutageSpec::ms(it.0, it.1, Effect::Refuse))),
        ..Script::default()
    };
    let (mut header, mut events) = (script(faults).header(), script(&[(5000, 9000)]).events());
    header.plan.expect.recovery = vec![budget.parse().unwrap()];
    events.retain(|it| !matches!(it, Event::Fault(_) | Event::Process(_)));
    for event in script(faults).events() {
        if let Event::Fault(mut fault) = event {
            fault.targets = vec![format!("n{}", &fault.id[..1])];
            events.push(Event::Fault(fault));
        }
    }
    events.extend(lines);
    analyze_events(header, events, None).budgets[0].verdict
}

#[test]
fn detection_may_belong_to_another_fault_that_is_still_active() {
    let lines = || {
        vec![
            line(5100, "n3", Detection),
            line(8900, "n2", Detection),
            line(9000, "n2", Election),
        ]
    };
    let verdicts = [&[(5000, 11_000)][..], &[(4000, 11_000), (5000, 11_000)]]
        .map(|faults| verdict_after(faults, lines(), "send.detection_stage < 1s"));
    assert_eq!(verdicts, [BudgetVerdict::Pass, BudgetVerdict::Unknown]);
}

#[test]
fn detection_by_the_target_itself_may_not_be_the_decisive_one() {
    let lines = vec![
        line(5100, "n1", Detection),
        line(8900, "n2", Detection),
        line(9000, "n2", Election),
    ];
    assert_eq!(
        verdict_after(&[(5000, 11_000)], lines, "send.detection_stage < 1s"),
        BudgetVerdict::Unknown
    );
}

#[test]
fn second_election_may_hide_a_detection_whatever_its_line_says() {
    // Lines that are read together have the same time.
    for first_election_ms in [5200, 5400] {
        let lines = vec![
            line(5200, "n2", Detection),
            line_with_text(first_election_ms, "n2", Election, "won the vote"),
            line_with_text(9000, "n3", Election, "took over"),
        ];
        let verdict = verdict_after(&[(5000, 11_000)], lines, "send.detection_stage < 1s");
        assert_eq!(verdict, BudgetVerdict::Unknown, "{first_election_ms}");
    }
}

#[test]
fn election_waits_for_a_restart_if_two_faults_together_take_the_majority() {
    let starts = [start(5200, "n2"), start(5500, "n1")];
    let lines = [
        line(5300, "n2", Restart),
        line(8800, "n1", Restart),
        line(9000, "n2", Election),
    ];
    let events = starts.into_iter().chain(lines).collect();
    let verdict = verdict_after(&[(5000, 5500), (5050, 5200)], events, "send.restart_stage < 1s");
    assert_eq!(verdict, BudgetVerdict::Fail);
}

#[test]
fn backoff_may_be_hidden_by_an_election_that_nobody_waited_for() {
    let script = Script {
        outages: vec![OutageSpec::ms(5000, 11_000, Effect::Slow(1.0))],
        ..Script::default()
    };
    let (mut header, mut events) = (script.header(), script.events());
    header.plan.expect.recovery = vec!["send.backoff_stage < 1s".parse().unwrap()];
    let is_held = |it: &Operation| {
        it.id.is_multiple_of(3) && (Nanos::from_millis(5000)..Nanos::from_millis(9000)).contains(&it.sent)
    };
    for event in &mut events {
        if let Event::Op(attempt) = event
            && is_held(attempt)
        {
            (attempt.node, attempt.error) = (Some("n1".to_owned()), Some("deadline".to_owned()));
            (attempt.outcome, attempt.done) = (Outcome::Unknown, attempt.sent.plus(Duration::from_secs(2)));
        }
    }
    events.push(line(8700, "n2", Election));
    let budget = &analyze_events(header, events, None).budgets[0];
    assert!(budget.actual.high() > Some(3000.0), "{budget:?}");
}

#[test]
fn detection_may_have_taken_the_time_before_a_late_outage() {
    let lines = vec![line(5200, "n2", Detection), line(9000, "n2", Election)];
    assert_eq!(
        verdict_after(&[(4000, 11_000)], lines, "send.detection_stage < 1s"),
        BudgetVerdict::Unknown
    );
}

#[test]
fn election_may_have_begun_before_a_late_outage() {
    let verdicts = [&[8800][..], &[4200, 8800]].map(|times| {
        let lines = times.iter().map(|ms| line(*ms, "n2", Detection));
        let lines = lines.chain([line(9000, "n2", Election)]).collect();
        verdict_after(&[(4000, 11_000)], lines, "send.election_stage < 1s")
    });
    assert_eq!(verdicts, [BudgetVerdict::Pass, BudgetVerdict::Unknown]);
}

#[test]
fn fault_that_begins_after_an_outage_does_not_explain_it() {
    for caused in [vec![], vec![line(9035, "n2", Election)], vec![start(9035, "n2")]] {
        let verdict = verdict_after(&[(5000, 6000), (9020, 9040)], caused, "send.unexplained_stage < 1s");
        assert_eq!(verdict, BudgetVerdict::Fail);
    }
}

#[test]
fn time_between_two_faults_is_not_a_wait_for_a_heal() {
    let verdicts = [6000, 8700].map(|healed_ms| {
        let faults = [(5000, healed_ms), (8500, 9000)];
        verdict_after(&faults, Vec::new(), "send.unexplained_stage < 1s")
    });
    assert_eq!(verdicts, [BudgetVerdict::Fail, BudgetVerdict::Pass]);
}

#[test]
fn fault_in_the_background_does_not_fill_the_time_between_two_others() {
    let faults = [(4000, 12_000), (5000, 6000), (8500, 9000)];
    let verdict = verdict_after(&faults, Vec::new(), "send.unexplained_stage < 1s");
    assert_eq!(verdict, BudgetVerdict::Fail);
}

#[test]
fn election_after_a_later_fault_does_not_explain_the_time_before_that_fault() {
    let elected = vec![line(9000, "n3", Election)];
    let verdict = verdict_after(&[(5000, 6000), (8500, 12_000)], elected, "send.unexplained_stage < 1s");
    assert_eq!(verdict, BudgetVerdict::Fail);
}

#[test]
fn wait_for_a_heal_may_be_backoff_if_another_node_was_up() {
    let verdicts = [Vec::new(), vec![start(0, "spare")]].map(|it| verdict_with(it, "send.backoff_stage < 1s"));
    assert_eq!(verdicts, [BudgetVerdict::Pass, BudgetVerdict::Unknown]);
}

/// Returns the verdict on `budget`. The fault is healed at 8.5 s, and a reconnection ends the outage at 9 s.
fn verdict_with(mut more: Vec<Event>, budget: &str) -> BudgetVerdict {
    more.push(line(9000, "n2", Reconnect));
    verdict_after(&[(5000, 8500)], more, budget)
}

#[test]
fn heal_shortens_the_reconnection_only_if_no_other_node_was_up() {
    let verdicts = [Vec::new(), vec![start(0, "spare")]].map(|it| verdict_with(it, "send.reconnect_stage < 1s"));
    assert_eq!(verdicts, [BudgetVerdict::Pass, BudgetVerdict::Unknown]);
}

#[test]
fn restart_by_the_supervisor_lasts_until_the_node_is_ready() {
    let verdicts = [Some(8550), Some(8950), None].map(|ready_ms| {
        let ready = ready_ms.map(|ms| line(ms, &LogLine::supervisor_of("app"), Restart));
        verdict_with(
            [start(8510, "app")].into_iter().chain(ready).collect(),
            "send.restart_stage < 200ms",
        )
    });
    assert_eq!(
        verdicts,
        [BudgetVerdict::Pass, BudgetVerdict::Fail, BudgetVerdict::Unknown]
    );
}
