//! Tests `node-recovery` with three nodes, a fault from 6 s to 8 s, and load until 13 s.

use firedrill_core::{
    base::HumanDuration,
    history::{GroupStatus, HealthCheck, MigrationChange, NodeStatus, Observed, build},
    plan::RecordedPlan,
};

use super::*;
use crate::window::{NodeState, node_results};

pub(super) const COVERED: [&str; 1] = ["node-recovery"];

/// `ok(node, ms)` gives the result of a request, or `None` if none is sent.
fn check(healed: bool, ok: impl Fn(u8, u64) -> Option<bool>) -> (Verdict, Vec<NodeState>) {
    check_with(healed, "deadline", &[], ok)
}

fn check_with(
    healed: bool,
    error: &str,
    standby: &[&str],
    ok: impl Fn(u8, u64) -> Option<bool>,
) -> (Verdict, Vec<NodeState>) {
    // A fault that outlasts the load is healed during the drain.
    let faults = [(6000, if healed { 8000 } else { 13_100 })];
    let edit = |plan: &mut RecordedPlan| plan.expect.standby_nodes = standby.iter().map(ToString::to_string).collect();
    let (finding, states) = evaluate(&faults, error, edit, ok);
    (finding.verdict, states)
}

fn evaluate(
    faults: &[(u64, u64)],
    error: &str,
    edit_plan: impl Fn(&mut RecordedPlan),
    ok: impl Fn(u8, u64) -> Option<bool>,
) -> (Finding, Vec<NodeState>) {
    evaluate_with(Vec::new(), faults, error, edit_plan, ok)
}

fn evaluate_with(
    more_events: Vec<Event>,
    faults: &[(u64, u64)],
    error: &str,
    edit_plan: impl Fn(&mut RecordedPlan),
    ok: impl Fn(u8, u64) -> Option<bool>,
) -> (Finding, Vec<NodeState>) {
    let fault = |(from, to): &(u64, u64)| OutageSpec::ms(*from, *to, Effect::Slow(1.0));
    let script = Script {
        outages: faults.iter().map(fault).collect(),
        ..script()
    };
    let mut events = script.events();
    events.retain(|event| matches!(event, Event::Phase(_) | Event::Fault(_)));
    events.extend(more_events);
    for ms in (0..13_000).step_by(10) {
        events.extend((1..=3).filter_map(|node| {
            Some(Event::HealthCheck(HealthCheck {
                system: "main".to_owned(),
                node: format!("n{node}"),
                sent: Nanos::from_millis(ms),
                done: Nanos::from_millis(ms + 1),
                error: (!ok(node, ms)?).then(|| error.to_owned()),
            }))
        }));
    }
    let mut header = script.header();
    edit_plan(&mut header.plan);
    let history = History::new(header.clone(), events.clone());
    let results = node_results(&history, &history.systems["main"]);
    let states = results.iter().map(|it| it.state).collect();
    let found = crate::checks::evaluate(
        header,
        events,
        &[&crate::checks::availability::node_recovery::NodeRecovery],
    );
    (found[0].clone(), states)
}

/// n1 and n3 always serve. Returns the verdict and the state of n2.
fn check_n2(ok: impl Fn(u64) -> Option<bool>) -> (Verdict, NodeState) {
    let (verdict, states) = check(true, |node, ms| if node == 2 { ok(ms) } else { Some(true) });
    (verdict, states[1])
}

#[test]
fn node_that_stays_broken_is_flaky_or_relapses_fails() {
    let broken = (Verdict::Fail, NodeState::Broken);
    assert_eq!(check_n2(|ms| Some(ms < 6000)), broken);
    assert_eq!(check_n2(|ms| Some(ms < 6000 || ms % 40 != 0)), broken);
    assert_eq!(check_n2(|ms| Some(ms < 6000 || (8000..12_500).contains(&ms))), broken);
}

#[test]
fn added_node_must_serve_or_be_an_up_to_date_standby() {
    // n3 joins at 7 s and never serves. The first `serving` nodes always do.
    let verdict = |serving: u8, in_sync: Option<bool>| {
        let (node, member) = ("n3".to_owned(), true);
        let joined = build::migration(
            "1-add_nodes",
            None,
            7000,
            0,
            MigrationChange::Membership { node, member },
        );
        let status = in_sync.map(|_| NodeStatus {
            groups: vec![GroupStatus {
                in_sync,
                ..GroupStatus::default()
            }],
            ..NodeStatus::default()
        });
        let observed = Observed {
            at: Nanos::from_millis(12_000),
            requested: None,
            system: "main".to_owned(),
            node: "n3".to_owned(),
            status: status.map(Into::into),
        };
        let events = vec![Event::Migration(joined), Event::Observed(observed)];
        let ok = |node, ms| (node < 3 || ms >= 7000).then_some(node <= serving);
        evaluate_with(events, &[(6000, 8000)], "read-only", |_| {}, ok)
            .0
            .verdict
    };
    assert_eq!(verdict(2, Some(true)), Verdict::Fail);
    assert_eq!(verdict(1, Some(true)), Verdict::Pass);
    assert_eq!(verdict(1, Some(false)), Verdict::Unknown);
    assert_eq!(verdict(1, None), Verdict::Unknown);
}

#[test]
fn violation_names_the_settle_timeout_only_if_it_ended_the_load() {
    let names_it = |timeout_ms: u64| {
        let edit = |plan: &mut RecordedPlan| plan.settle.timeout = HumanDuration::from_millis(timeout_ms);
        let (finding, _) = evaluate(&[(6000, 8000)], "status 503", edit, |_, ms| Some(ms < 6000));
        assert_eq!(finding.verdict, Verdict::Fail);
        format!("{finding:?}").contains("had not recovered when `settle.timeout`")
    };
    assert_eq!([names_it(5000), names_it(30_000)], [true, false]);
}

#[test]
fn node_that_exited_is_not_advised_to_settle_longer() {
    let (how, asked_for) = ("signal 9, out of memory".to_owned(), false);
    let exit = build::process(6000, "n2", 7, ProcessChange::Ended { how, asked_for });
    let edit = |plan: &mut RecordedPlan| plan.settle.timeout = HumanDuration::from_secs(5);
    let ok = |node, ms| Some(node != 2 || ms < 6000);
    let (finding, _) = evaluate_with(vec![exit], &[(6000, 8000)], "reset", edit, ok);
    let text = finding.counterexample.unwrap();
    assert!(
        text.ends_with("(reset); n2 had exited (signal 9, out of memory) and stayed down"),
        "{text}"
    );
}

#[test]
fn node_that_is_down_in_bursts_fails_although_it_gets_few_requests_then() {
    let down = |ms: u64| ms >= 8000 && ms % 2000 >= 1600;
    let found = check_n2(|ms| (!down(ms) || ms % 100 == 0).then_some(!down(ms)));
    assert_eq!(found, (Verdict::Fail, NodeState::Broken));
}

#[test]
fn node_that_is_still_down_at_the_next_fault_is_inconclusive() {
    let verdict = |back| {
        let ok = |node, ms| Some(node != 2 || !((5500..back).contains(&ms) || (9000..9500).contains(&ms)));
        evaluate(&[(5500, 6000), (9000, 9500)], "status 500", |_| {}, ok)
            .0
            .verdict
    };
    assert_eq!([verdict(9000), verdict(8500)], [Verdict::Unknown, Verdict::Pass]);
}

#[test]
fn node_that_is_ready_over_http_but_never_serves_is_inconclusive() {
    let verdict = |over_http: bool| {
        let edit = |plan: &mut RecordedPlan| plan.systems[0].ready_over_http = over_http;
        evaluate(&[(6000, 8000)], "connection lost", edit, |node, _| Some(node != 2))
            .0
            .verdict
    };
    assert_eq!([verdict(true), verdict(false)], [Verdict::Unknown, Verdict::Pass]);
}

#[test]
fn slow_return_and_baseline_errors_pass() {
    let serving = (Verdict::Pass, NodeState::Serving);
    assert_eq!(check_n2(|ms| Some(!(6000..9500).contains(&ms))), serving);
    assert_eq!(check_n2(|ms| Some(ms % 40 != 0)), serving);
}

#[test]
fn node_without_requests_after_the_heal_is_inconclusive() {
    assert_eq!(
        check_n2(|ms| (ms < 6000).then_some(true)),
        (Verdict::Unknown, NodeState::Unverified)
    );
}

#[test]
fn node_that_only_answers_with_errors_is_inconclusive_unless_declared() {
    let verdict = |standby| check_with(true, "status 500", standby, |node, _| Some(node != 2)).0;
    assert_eq!(verdict(&[]), Verdict::Unknown);
    assert_eq!(verdict(&["n2"]), Verdict::Pass);
}

#[test]
fn demoted_primary_passes_only_if_declared() {
    let ok = |node, ms| Some(node == if ms < 6500 { 1 } else { 2 });
    assert_eq!(check(true, ok).0, Verdict::Unknown);
    let found = check_with(true, "deadline", &["n1"], ok);
    let states = vec![NodeState::Replaced, NodeState::Serving, NodeState::NotServing];
    assert_eq!(found, (Verdict::Pass, states));
}

#[test]
fn late_starter_does_not_excuse_a_broken_peer() {
    let found = check(true, |node, ms| {
        Some(node == 3 || node == if ms < 6500 { 1 } else { 2 })
    });
    assert_eq!((found.0, found.1[0]), (Verdict::Fail, NodeState::Broken));
}

#[test]
fn node_whose_fault_outlasts_the_load_is_not_blamed() {
    let found = check(false, |node, ms| Some(node != 2 || ms < 6000));
    assert_eq!(found, (Verdict::NotExercised, vec![NodeState::NotChecked; 3]));
}

#[test]
fn timeouts_on_every_node_are_inconclusive() {
    assert_eq!(check(true, |_, ms| Some(ms < 6000 || ms % 40 == 0)).0, Verdict::Unknown);
}
