//! Tests `blast-radius` on a run in which half of the users need a shard that the fault does not affect.

use firedrill_core::history::{FaultEvent, FaultScope};

use super::*;

/// The checks that this file violates.
pub(super) const COVERED: [&str; 1] = ["blast-radius"];

/// When the fault takes effect, in milliseconds.
const FAULT_MS: u64 = 6000;

/// Checks a run that kills n1, the leader of shard 0, after applying `mutate` to each event. Odd-numbered users need
/// shard 1.
fn run_check(mut mutate: impl FnMut(&mut Event)) -> Finding {
    let script = Script {
        outages: vec![OutageSpec::ms(FAULT_MS, 8000, Effect::Slow(1.0))],
        ..script()
    };
    let mut events = script.events();
    for event in &mut events {
        if let Event::Op(op) = event
            && (op.session / 10) % 2 == 1
        {
            op.shard = "shard:1".to_owned();
        }
        mutate(event);
    }
    findings(&script, events)["blast-radius"].clone()
}

/// Fails every second send to `shard` that is scheduled at or after `from_ms`.
fn failing(shard: &'static str, from_ms: u64) -> impl FnMut(&mut Event) {
    move |event| {
        if let Event::Op(op) = event
            && op.class == Class::Send
            && op.shard == shard
            && op.id.is_multiple_of(2)
            && op.intended >= Nanos::from_millis(from_ms)
        {
            op.outcome = Outcome::Failed;
        }
    }
}

fn fault(change: impl Fn(&mut FaultEvent)) -> impl FnMut(&mut Event) {
    move |event| {
        if let Event::Fault(fault) = event {
            change(fault);
        }
    }
}

#[test]
fn clients_of_other_shards_are_checked() {
    let found = run_check(|_| {});
    assert_eq!((found.verdict, found.assertions), (Verdict::Pass, 1), "{found:?}");
    let found = run_check(failing("shard:1", FAULT_MS));
    assert_violated(&found, &["on shard:1 by clients of zone:west"]);
}

#[test]
fn targeted_and_baseline_losses_are_ignored() {
    // The fault targets shard 0, and a loss from the start is part of the baseline.
    assert_eq!(run_check(failing("shard:0", FAULT_MS)).verdict, Verdict::Pass);
    assert_eq!(run_check(failing("shard:1", 0)).verdict, Verdict::Pass);
}

#[test]
fn sessions_and_operations_on_the_target_node_are_affected() {
    // The failing sessions have logged in at `node`, or else their sends go there.
    for class in [Class::LogIn, Class::Send] {
        for (node, expected) in [("n1", Verdict::NotExercised), ("n2", Verdict::Fail)] {
            let mut mutate = failing("shard:1", FAULT_MS);
            let found = run_check(|event| {
                mutate(event);
                if let Event::Op(op) = event {
                    op.node = (op.class == class).then(|| node.to_owned());
                }
            });
            assert_eq!(found.verdict, expected, "{class:?} at {node}");
        }
    }
}

#[test]
fn shards_led_by_target_are_affected() {
    let mut mutate = failing("shard:1", FAULT_MS);
    let named = run_check(|event| {
        mutate(event);
        fault(|fault| fault.shards = vec!["shard:1".to_owned()])(event);
    });
    assert_eq!(named.verdict, Verdict::NotExercised, "{named:?}");
    let led = run_check(|event| {
        if let Event::Observed(observed) = event
            && observed.node == "n1"
            && let Some(status) = observed.status_mut()
        {
            let mut other = status.groups[0].clone();
            other.group = "shard:1".to_owned();
            status.groups.push(other);
        }
    });
    assert_eq!(led.verdict, Verdict::NotExercised, "{led:?}");
}

#[test]
fn concurrent_faults_take_a_majority_only_if_their_nodes_fall_silent() {
    let script = Script {
        outages: vec![OutageSpec::ms(FAULT_MS, 8000, Effect::Slow(1.0))],
        ..script()
    };
    for (is_silent, expected) in [(true, Verdict::NotExercised), (false, Verdict::Fail)] {
        let mut events = Vec::new();
        for mut event in script.events() {
            match &mut event {
                Event::Op(op) if (op.session / 10) % 2 == 1 => op.shard = "shard:1".to_owned(),
                Event::Fault(first) => events.push(Event::Fault(FaultEvent {
                    id: "second".to_owned(),
                    targets: vec!["n2".to_owned()],
                    ..first.clone()
                })),
                Event::Observed(it) if is_silent && it.node != "n3" && it.at > Nanos::from_millis(FAULT_MS) => {
                    it.status = None
                }
                Event::Observed(it) => {
                    let groups = &mut it.status.as_mut().map(std::sync::Arc::make_mut).unwrap().groups;
                    groups.push(groups[0].clone());
                    (groups[1].group, groups[1].leader) = ("shard:1".to_owned(), it.node == "n3");
                }
                _ => {}
            }
            failing("shard:1", FAULT_MS)(&mut event);
            events.push(event);
        }
        assert_eq!(findings(&script, events)["blast-radius"].verdict, expected);
    }
}

#[test]
fn silent_follower_affects_a_shard_of_two_replicas_but_not_of_three() {
    for (holders, expected) in [
        (&["n1", "n3"][..], Verdict::NotExercised),
        (&["n1", "n2", "n3"], Verdict::Fail),
        (&["n2", "n3"], Verdict::Fail),
    ] {
        let found = run_check(|event| match event {
            Event::Observed(it) if it.node == "n1" && it.at > Nanos::from_millis(FAULT_MS) => it.status = None,
            Event::Observed(it) if holders.contains(&it.node.as_str()) => {
                let is_leader = it.node == "n3";
                let groups = &mut it.status_mut().unwrap().groups;
                groups.push(groups[0].clone());
                (groups[1].group, groups[1].leader) = ("shard:1".to_owned(), is_leader);
            }
            _ => failing("shard:1", FAULT_MS)(event),
        });
        assert_eq!(found.verdict, expected, "{holders:?}");
    }
}

#[test]
fn cut_link_affects_its_clients() {
    let cut = |zone: &'static str| {
        let mut mutate = failing("shard:1", FAULT_MS);
        run_check(move |event| {
            mutate(event);
            fault(|fault| fault.effects.scope = FaultScope::Clients([format!("zone:{zone}")].into()))(event);
        })
    };
    assert_eq!(
        cut("east").verdict,
        Verdict::Fail,
        "clients in the west lost operations"
    );
    let west = cut("west");
    assert_eq!((west.verdict, west.assertions), (Verdict::Pass, 1), "{west:?}");
}

#[test]
fn system_wide_fault_has_no_bystanders() {
    for (scope, target) in [(FaultScope::System, "n1"), (FaultScope::Nodes, "gw-east-1")] {
        let mut mutate = failing("shard:1", FAULT_MS);
        let found = run_check(|event| {
            mutate(event);
            fault(|fault| (fault.effects.scope, fault.targets) = (scope.clone(), vec![target.to_owned()]))(event);
        });
        assert_eq!(found.verdict, Verdict::NotExercised, "{target}: {found:?}");
        assert!(
            found.reason.expect("a reason").contains("affected all clients"),
            "{target}"
        );
    }
}

#[test]
fn not_exercised_without_a_fault() {
    let script = Script {
        outages: Vec::new(),
        ..script()
    };
    let found = &findings(&script, script.events())["blast-radius"];
    assert_eq!(found.verdict, Verdict::NotExercised);
}

/// Checks a run in which every `before`th send to shard 1 fails before the fault, and every `after`th from then on.
fn verdict_with_loss(before: u64, after: u64, tolerance: u32) -> Verdict {
    let script = Script {
        outages: vec![OutageSpec::ms(FAULT_MS, 8000, Effect::Slow(1.0))],
        ..script()
    };
    let (mut events, mut count) = (script.events(), 0_u64);
    for event in &mut events {
        if let Event::Op(op) = event
            && op.class == Class::Send
            && !op.probe
            && (op.session / 10) % 2 == 1
        {
            op.shard = "shard:1".to_owned();
            count += 1;
            if count.is_multiple_of(if op.intended < Nanos::from_millis(FAULT_MS) {
                before
            } else {
                after
            }) {
                op.outcome = Outcome::Failed;
            }
        }
    }
    let mut header = script.header();
    header.plan.expect.bystander_loss_percent = tolerance;
    crate::checks::evaluate(
        header,
        events,
        &[&crate::checks::availability::blast_radius::BlastRadius],
    )[0]
    .verdict
}

#[test]
fn ten_percent_loss_fails_unless_the_scenario_tolerates_it() {
    assert_eq!(verdict_with_loss(u64::MAX, 10, 5), Verdict::Fail);
    assert_eq!(verdict_with_loss(u64::MAX, 10, 20), Verdict::Pass);
}

#[test]
fn loss_in_the_baseline_does_not_raise_the_tolerance() {
    assert_eq!(verdict_with_loss(50, 25, 5), Verdict::Pass);
    // A rise from 2 % to 4 % may be random, but a rise to 20 % is not.
    assert_eq!(verdict_with_loss(50, 25, 0), Verdict::Unknown);
    assert_eq!(verdict_with_loss(50, 5, 0), Verdict::Fail);
}

#[test]
fn shards_with_few_operations_are_judged_together() {
    let mut mutate = failing("shard:1", FAULT_MS);
    let found = run_check(|event| {
        mutate(event);
        if let Event::Op(op) = event
            && op.shard == "shard:1"
        {
            op.shard = format!("shard:{}", 1 + op.id);
        }
    });
    assert_violated(&found, &["on shards with little traffic"]);
}

#[test]
fn operations_that_hang_until_the_next_fault_are_judged() {
    let script = Script {
        outages: [(FAULT_MS, 7000), (15_000, 15_500)]
            .map(|(from, to)| OutageSpec::ms(from, to, Effect::Slow(1.0)))
            .into(),
        ..script()
    };
    let mut events = script.events();
    for event in &mut events {
        if let Event::Op(op) = event
            && (op.session / 10) % 2 == 1
        {
            op.shard = "shard:1".to_owned();
            if op.class == Class::Send && (7000..9000).contains(&op.intended.since(Nanos(0)).as_millis()) {
                (op.outcome, op.done) = (Outcome::Unknown, Nanos::from_millis(15_200));
            }
        }
    }
    assert_violated(&findings(&script, events)["blast-radius"], &["on shard:1"]);
}
