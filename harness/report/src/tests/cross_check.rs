//! Tests of runs whose clients contradict the evidence of a fault.

use firedrill_analysis::window::History;
use firedrill_core::history::{DiskPowerLoss, DiskRecovery, LateAck, NodeUnreachable, Unreachable};

use super::*;

/// A fault from 5 s to 8 s that clients do not notice.
fn harmless() -> Script {
    Script {
        outages: vec![OutageSpec::ms(5000, 8000, Effect::Slow(1.0))],
        ..script()
    }
}

/// Analyzes a run with `extra` events, in which n1 is the fault's target and is asked for everything.
fn run(answered_by: Option<&str>, extra: &[Event]) -> RunAnalysis {
    edited(&harmless(), |events| {
        for op in each(events, op_mut) {
            (op.node, op.answered_by) = (Some("n1".to_owned()), answered_by.map(str::to_owned));
        }
        each(events, fault_mut).for_each(|fault| fault.targets = vec!["n1".to_owned()]);
        events.extend_from_slice(extra);
    })
}

fn killed(ms: u64) -> Event {
    let (how, asked_for) = ("signal 9".to_owned(), true);
    build::process(ms, "n1", 7, ProcessChange::Ended { how, asked_for })
}

fn unreachable(why: Unreachable, ms: u64) -> Event {
    Event::custom(NodeUnreachable {
        system: "main".to_owned(),
        node: "n1".to_owned(),
        fault: History::new(harmless().header(), harmless().events()).faults[0]
            .id
            .clone(),
        why,
        at: Nanos::from_millis(ms),
        expires: Nanos::from_millis(60_000),
    })
}

#[test]
fn answer_from_an_unreachable_node_is_inconclusive() {
    for (event, state) in [
        (killed(5010), "dead"),
        (unreachable(Unreachable::Frozen, 5010), "frozen"),
        (unreachable(Unreachable::CutOff, 5010), "cut off from clients"),
    ] {
        let events = [event];
        let analysis = run(Some("n1"), &events);
        assert_eq!(analysis.exits(), [Exit::Inconclusive], "{state}");
        assert_reason(
            &analysis,
            &format!("n1 of main although it was confirmed {state} at 5.010 s"),
        );
        for other in [Some("n2"), None] {
            assert_eq!(run(other, &events).reason_texts(), [""; 0], "{state}, {other:?}");
        }
    }
}

#[test]
fn answer_during_a_fault_that_was_confirmed_only_at_its_heal_is_inconclusive() {
    for why in [Unreachable::CutOff, Unreachable::Frozen] {
        let events = [unreachable(why, 7999)];
        let analysis = run(Some("n1"), &events);
        assert_eq!(analysis.exits(), [Exit::Inconclusive]);
        assert_reason(
            &analysis,
            "late in a fault that was confirmed only just before its heal",
        );
        assert_eq!(run(Some("n2"), &events).reason_texts(), [""; 0]);
    }
}

#[test]
fn answer_during_a_kill_that_was_confirmed_only_at_its_heal_is_inconclusive() {
    let analyse = |answered_by: &str, ends_nodes_at_once, earlier: &[Event]| {
        edited(&harmless(), |events| {
            each(events, op_mut).for_each(|op| op.answered_by = Some(answered_by.to_owned()));
            for fault in each(events, fault_mut) {
                (fault.targets, fault.effects.ends_nodes_at_once) = (vec!["n1".to_owned()], ends_nodes_at_once);
            }
            events.extend_from_slice(earlier);
            events.push(killed(7999));
        })
    };
    assert_eq!(analyse("n1", true, &[]).exits(), [Exit::Inconclusive]);
    assert_reason(
        &analyse("n1", true, &[]),
        "late in a fault that was confirmed only just before its heal",
    );
    assert_eq!(analyse("n2", true, &[]).reason_texts(), [""; 0]);
    assert_eq!(
        analyse("n1", false, &[]).reason_texts(),
        [""; 0],
        "a graceful stop lets the node answer"
    );
    let crash_loop = [killed(5010), build::process(5400, "n1", 8, ProcessChange::Started)];
    assert_eq!(analyse("n1", true, &crash_loop).reason_texts(), [""; 0]);
}

#[test]
fn late_confirmation_reaches_back_behind_the_watermark() {
    let script = Script {
        outages: vec![OutageSpec::ms(5000, 35_000, Effect::Slow(1.0))],
        load_end: Nanos::from_millis(45_000),
        ..script()
    };
    let analysis = edited(&script, |events| {
        for op in each(events, op_mut) {
            let node = if op.done < Nanos::from_millis(22_000) {
                "n1"
            } else {
                "n2"
            };
            op.answered_by = Some(node.to_owned());
        }
        events.push(unreachable(Unreachable::CutOff, 34_999));
    });
    assert_reason(
        &analysis,
        "late in a fault that was confirmed only just before its heal",
    );
}

#[test]
fn node_may_answer_once_its_heal_is_requested_or_it_runs_again() {
    let heal = History::new(harmless().header(), harmless().events()).faults[0]
        .heal_requested
        .unwrap()
        .0
        / 1_000_000;
    for events in [
        vec![killed(heal)],
        vec![killed(5010), build::process(5400, "n1", 8, ProcessChange::Started)],
    ] {
        assert_eq!(run(Some("n1"), &events).reason_texts(), [""; 0], "{events:?}");
    }
    // The answers of a resumed node contradict nothing, but its fault was too short.
    let resumed = [
        unreachable(Unreachable::Frozen, 5010),
        build::process(5400, "n1", 7, ProcessChange::Continued),
    ];
    assert_eq!(
        run(Some("n1"), &resumed).reason_texts(),
        ["fault 1-kill ended early: something else resumed n1 at 5.400 s"]
    );
}

fn power_loss(node: &str, last_write_ms: Option<u64>, bytes_written: u64) -> Event {
    Event::custom(DiskPowerLoss {
        system: "main".to_owned(),
        node: node.to_owned(),
        fault: "1-power_loss".to_owned(),
        at: Nanos::from_millis(5000),
        last_write: last_write_ms.map(Nanos::from_millis),
        bytes_written,
    })
}

fn recovery(node: &str, read_disk: bool, outside_bytes: u64) -> Event {
    Event::custom(DiskRecovery {
        searched_disk: node != "logger",
        system: "main".to_owned(),
        node: node.to_owned(),
        at: Nanos::from_millis(9000),
        read_disk,
        outside_file: (outside_bytes > 0).then(|| "wal".to_owned()),
        outside_bytes,
        incomplete_search: (node == "slow").then(|| "did not finish within 10s".to_owned()),
    })
}

#[test]
fn power_loss_must_meet_the_data() {
    let restarted = |read_disk: [bool; 3]| {
        let nodes = ["n1", "n2", "n3"].into_iter().zip(read_disk);
        Vec::from_iter(nodes.flat_map(|(it, read)| [power_loss(it, Some(4990), 1 << 20), recovery(it, read, 0)]))
    };
    let used = |node| power_loss(node, Some(4990), 1 << 20);
    let manifest = |nodes: &[&str]| Vec::from_iter(nodes.iter().map(|it| power_loss(it, Some(4500), 1 << 20)));
    let follower = Event::Observed(build::observed(3000, "follower", Some(build::status(|_| {}))));
    for (events, missed) in [
        (vec![used("n1")], None),
        (vec![power_loss("n1", None, 0)], Some("n1")),
        // A file written before the load, and a heartbeat file.
        (vec![power_loss("n1", Some(200), 1 << 20)], Some("n1")),
        (vec![power_loss("n1", Some(4990), 40)], Some("n1")),
        // A manifest that was written during the load. If other nodes kept their power, they may have held the writes.
        (manifest(&["n1", "n2", "n3"]), Some("n1, n2, n3")),
        (manifest(&["n1"]), None),
        (vec![power_loss("n1", None, 0), used("n2")], Some("n1")),
        (
            vec![used("n1"), power_loss("follower", None, 0), follower],
            Some("follower"),
        ),
        (vec![used("n1"), power_loss("sentinel", None, 0)], None),
        (vec![power_loss("sentinel", None, 0)], Some("sentinel")),
        // A busy log file on the disk. A single node may have lost all of its data and copied it from the others.
        (restarted([false; 3]), Some("n1, n2, n3")),
        (restarted([false, true, false]), None),
        (vec![used("n1"), recovery("n1", false, 0)], None),
        (vec![used("n1"), recovery("n1", true, 1 << 20)], Some("n1")),
        (vec![used("logger"), recovery("logger", false, 0)], Some("logger")),
        // A small state file.
        (vec![used("n1"), recovery("n1", true, 30)], None),
    ] {
        let reasons = run(Some("n1"), &events).result.reasons;
        let found = reasons
            .iter()
            .find_map(|it| it.strip_prefix("fault 1-power_loss missed the data of "));
        assert_eq!(found.and_then(|it| it.split(':').next()), missed, "{events:?}");
    }
}

#[test]
fn writes_that_were_acknowledged_late_must_reach_the_disk_too() {
    let analysis = edited(&harmless(), |events| {
        let mut late = Vec::new();
        for op in each(events, op_mut).filter(|it| it.done < Nanos::from_millis(5000)) {
            if let firedrill_core::history::Subject::Item { item, .. } = op.subject {
                op.outcome = firedrill_core::history::Outcome::Unknown;
                late.push(Event::custom(LateAck {
                    system: op.system.clone(),
                    item,
                    at: op.done,
                }));
            }
        }
        events.extend(late.into_iter().chain([power_loss("n1", None, 0)]));
    });
    assert_reason(&analysis, "missed the data of n1");
}

#[test]
fn incomplete_search_for_outside_files_is_inconclusive() {
    let analyse = |node| {
        run(
            Some("n1"),
            &[power_loss(node, Some(4990), 1 << 20), recovery(node, true, 0)],
        )
    };
    assert_eq!(analyse("n2").exit(), Exit::Pass);
    let analysis = analyse("slow");
    assert_eq!(analysis.exit(), Exit::Inconclusive);
    let reason = "may have missed the data of slow: the search for files outside `{disk}` did not finish within 10s";
    assert!(analysis.reasons[0].contains(reason), "{:?}", analysis.reasons);
}

#[test]
fn power_loss_that_lost_writes_met_them() {
    let analysis = edited(&harmless(), |events| {
        each(events, read_mut).for_each(|read| read.items.clear());
        events.push(power_loss("n1", None, 0));
    });
    assert_eq!(analysis.exit(), Exit::Violation);
    assert!(!analysis.reasons.iter().any(|it| it.contains("missed the data")));
}
