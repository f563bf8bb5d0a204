//! Tests `ownership` on a run in which a shard moves from n1 to n4.

use firedrill_core::history::{
    ClassInfo, FaultEvent, MigrationChange, MigrationEnd, Move, MovePhase, NodeStatus, Operation, Placement,
    ProgressCounts, ReplicaChecksums, ShardHandoff, Trigger,
    build::replica_move as moved,
    fixture::{LOAD_END, header},
};

use super::*;
use crate::checks::cluster::ownership::Ownership;

/// The checks that this file violates.
pub(super) const COVERED: [&str; 1] = ["ownership"];

/// When a node first reports the move as done, in milliseconds.
const DONE: u64 = 20_000;

fn observed(node: &str, ms: u64, moves: Vec<Move>, leads: bool) -> Event {
    let status = NodeStatus {
        placement: Some(Placement {
            epoch: 3,
            moves,
            ..Placement::default()
        }),
        ..build::status(|it| (it.leader, it.term) = (leads, 4))
    };
    Event::Observed(Observed {
        requested: Some(Nanos::from_millis(ms - 1)),
        ..build::observed(ms, node, Some(status))
    })
}

/// Returns the first move, from n1 to n4, in `phase`.
fn first_move(phase: MovePhase) -> Vec<Move> {
    vec![moved(1, "n1", "n4", phase)]
}

/// Returns move 9, whose source has checksum 5.
fn compared_move(phase: MovePhase, target: u64) -> Vec<Move> {
    let compared = Some(ReplicaChecksums {
        index: 77,
        source: 5,
        target,
    });
    vec![Move {
        compared,
        ..moved(9, "n2", "n5", phase)
    }]
}

/// Reads that only the owner of a shard can serve.
const READ: Class = Class::new(&ClassInfo {
    name: "read",
    trigger: Trigger::Check,
    requires_owner: true,
    ..ClassInfo::DEFAULT
});

fn read(fixture: &mut Fixture, ms: u64, responder: &str, outcome: Outcome) -> Operation {
    let sent = Nanos::from_millis(ms);
    Operation {
        intended: sent,
        sent,
        done: sent.plus(Duration::from_millis(3)),
        answered_by: Some(responder.to_owned()),
        outcome,
        ..fixture.operation(READ, 1, Subject::Nothing)
    }
}

/// Builds a run with one read per second. After the move, `responder` answers with `outcome`.
fn move_events(responder: &str, outcome: Outcome) -> Vec<Event> {
    let mut fixture = Fixture::of(2);
    for (ms, phase) in [(DONE - 2000, MovePhase::UnderWay), (DONE, MovePhase::Done)] {
        fixture.events.push(observed("n2", ms, first_move(phase), false));
    }
    for second in 3..LOAD_END / 1000 - 1 {
        let ms = second * 1000;
        let op = if ms > DONE {
            read(&mut fixture, ms, responder, outcome)
        } else {
            read(&mut fixture, ms, "n1", Outcome::Ok)
        };
        fixture.events.push(Event::Op(op));
    }
    fixture.finish()
}

fn run_check(events: Vec<Event>) -> Finding {
    evaluate(header(), events, &[&Ownership]).remove(0)
}

#[test]
fn old_owner_may_serve_until_move_is_done() {
    let found = run_check(move_events("n4", Outcome::Ok));
    assert_eq!(found.verdict, Verdict::Pass, "{found:?}");
    assert!(found.assertions > 30);
}

#[test]
fn detects_old_owner_serving_after_move() {
    let found = run_check(move_events("n1", Outcome::Ok));
    let expected = [
        "n1 answered a read of shard:0",
        "moved from n1 to n4 by 20.000 s (epoch 3)",
    ];
    assert_violated(&found, &expected);
}

#[test]
fn detects_unserved_shard_after_move() {
    let found = run_check(move_events("n1", Outcome::Failed));
    assert_violated(&found, &["no node served shard:0"]);
    assert_eq!(found.violated, 1);
}

#[test]
fn detects_old_owner_claiming_leadership() {
    let mut events = move_events("n4", Outcome::Ok);
    events.push(observed("n1", DONE - 1000, first_move(MovePhase::UnderWay), true));
    assert_eq!(
        run_check(events.clone()).verdict,
        Verdict::Pass,
        "it may lead until the move is done"
    );
    events.push(observed("n1", DONE + 1000, first_move(MovePhase::Done), true));
    assert_violated(&run_check(events), &["n1 reported at 21.000 s that it leads"]);
}

#[test]
fn old_owner_may_serve_when_shard_moves_back() {
    let mut events = move_events("n1", Outcome::Ok);
    // The shard starts moving back before the first read after the move.
    let moves = vec![
        moved(1, "n1", "n4", MovePhase::Done),
        moved(2, "n2", "n1", MovePhase::UnderWay),
    ];
    events.push(observed("n3", DONE + 500, moves, false));
    let found = run_check(events);
    assert_ne!(found.verdict, Verdict::Fail, "{found:?}");
}

#[test]
fn restore_resets_placement_and_move_ids() {
    let mut events = move_events("n1", Outcome::Ok);
    assert_eq!(run_check(events.clone()).verdict, Verdict::Fail);
    let backup = "1-backup".to_owned();
    let (phase, done) = ("stop".to_owned(), ProgressCounts::default());
    let (how, reason) = (MigrationEnd::Completed, String::new());
    for (ms, change) in [
        (DONE + 300, MigrationChange::BeginsFrom { backup }),
        (DONE + 300, MigrationChange::Entered { phase, done }),
        (DONE + 900, MigrationChange::Ended { how, done, reason }),
    ] {
        events.push(Event::Migration(build::migration("2-restore", None, ms, 0, change)));
    }
    let found = run_check(events.clone());
    assert_ne!(found.verdict, Verdict::Fail, "{found:?}");
    events.push(observed("n2", DONE + 2000, first_move(MovePhase::Done), false));
    assert_violated(&run_check(events), &["moved from n1 to n4 by 22.000 s"]);
}

/// Adds to a status report a handoff from shard 0 to shard 1 whose source has checksum 5.
fn with_handoff(mut event: Event, id: u64, target: u64) -> Event {
    if let Event::Observed(sample) = &mut event {
        let placement = sample.status_mut().unwrap().placement.as_mut().unwrap();
        placement.hand_overs = vec![ShardHandoff {
            id,
            from: "shard:0".to_owned(),
            to: "shard:1".to_owned(),
            records: 40,
            source: 5,
            target,
        }];
    }
    event
}

#[test]
fn detects_checksum_mismatch_of_a_move_or_handoff() {
    let with = |reports: &[(MovePhase, u64, u64)]| {
        let mut events = move_events("n4", Outcome::Ok);
        for (second, &(phase, moved, handed_off)) in (1..).zip(reports) {
            let report = observed("n3", DONE + 1000 * second, compared_move(phase, moved), false);
            events.push(with_handoff(report, 8, handed_off));
        }
        run_check(events)
    };
    for phase in [MovePhase::Done, MovePhase::Aborted] {
        // Repeated reports of one comparison count once, but a reused id is checked again.
        let [same, moved, handed_off] = [(phase, 5, 5), (phase, 6, 5), (phase, 5, 6)].map(|it| with(&[it, it]));
        assert_eq!(same.verdict, Verdict::Pass, "{same:?}");
        assert_eq!([moved.assertions, handed_off.assertions], [same.assertions; 2]);
        assert_eq!([moved.violated, handed_off.violated], [1, 1]);
        assert_violated(&moved, &["shard:0 on n5", "entry 77"]);
        assert_violated(&handed_off, &["handed off to shard:1 from shard:0", "40 records"]);
        assert_eq!(with(&[(phase, 5, 5), (phase, 6, 6)]).violated, 2);
    }
}

#[test]
fn not_exercised_without_completed_move() {
    let mut events = move_events("n4", Outcome::Ok);
    events.retain(|event| !matches!(event, Event::Observed(it) if it.at == Nanos::from_millis(DONE)));
    assert_eq!(run_check(events).verdict, Verdict::NotExercised);
}

/// Checks a run in which the cluster of n4 replaces that of n1 and n2, and `responder` then answers one read per
/// second.
fn cluster_moves(responder: &str) -> Finding {
    let mut fixture = Fixture::of(2);
    for (node, ms) in [("n1", DONE), ("n2", DONE + 700), ("n4", DONE + 100)] {
        let mut event = observed(node, ms, Vec::new(), false);
        if let Event::Observed(sample) = &mut event {
            let placement = sample.status_mut().unwrap().placement.as_mut().unwrap();
            placement.successors = vec!["n4".to_owned()];
        }
        fixture.events.push(event);
    }
    for second in 3..LOAD_END / 1000 - 1 {
        let responder = if second * 1000 > DONE { responder } else { "n2" };
        let op = read(&mut fixture, second * 1000, responder, Outcome::Ok);
        fixture.events.push(Event::Op(op));
    }
    run_check(fixture.finish())
}

#[test]
fn detects_replaced_cluster_serving() {
    let found = cluster_moves("n4");
    assert_eq!(found.verdict, Verdict::Pass, "{found:?}");
    assert_violated(&cluster_moves("n2"), &["replaced by the cluster of n4"]);
}

#[test]
fn move_source_and_aborted_target_hold_no_replica() {
    let left_by = |moves: Vec<Move>| -> Vec<String> {
        let mut fixture = Fixture::of(2);
        fixture.events.push(observed("n2", 8000, moves, false));
        let history = History::new(header(), fixture.finish());
        let left = crate::checks::cluster::ownership::left(&history.systems["main"]);
        left.into_iter().map(|(_, node)| node.to_owned()).collect()
    };
    let done = moved(2, "n1", "n4", MovePhase::Done);
    let aborted = moved(1, "n1", "n4", MovePhase::Aborted);
    assert_eq!(left_by(vec![aborted.clone()]), ["n4"]);
    assert_eq!(left_by(vec![aborted, done.clone()]), ["n1"], "the later move wins");
    assert_eq!(left_by(vec![done, moved(3, "n4", "n1", MovePhase::UnderWay)]), ["n1"]);
}

/// Checks consensus when n1 reports `commits` as (milliseconds, index) and a replica starts moving to `to` at 14 s.
fn consensus_during_move(to: &str, commits: &[(u64, u64)]) -> Finding {
    // Remove the fixture's own status samples.
    let mut events = Fixture::of(2).finish();
    events.retain(|event| !matches!(event, Event::Observed(_)));
    for &(ms, commit) in commits {
        let moves = if ms < 14_000 {
            vec![moved(1, "n1", "n4", MovePhase::Done)]
        } else {
            vec![moved(2, "n2", to, MovePhase::UnderWay)]
        };
        let mut word = observed("n1", ms, moves, false);
        if let Event::Observed(sample) = &mut word {
            sample.status_mut().unwrap().groups[0].commit = commit;
        }
        events.push(word);
    }
    evaluate(header(), events, &[&crate::checks::cluster::consensus::Consensus]).remove(0)
}

#[test]
fn returning_replica_may_reset_commit_index_once() {
    let restarts_from_zero = [(10_000, 800), (14_000, 0), (15_000, 900)];
    let back = consensus_during_move("n1", &restarts_from_zero);
    assert_ne!(back.verdict, Verdict::Fail, "{back:?}");
    let other = consensus_during_move("n3", &restarts_from_zero);
    assert_eq!(
        other.verdict,
        Verdict::Fail,
        "a move to another node does not reset n1: {other:?}"
    );
    let again = consensus_during_move("n1", &[(10_000, 800), (14_000, 700), (15_000, 600), (16_000, 900)]);
    assert_eq!((again.verdict, again.violated), (Verdict::Fail, 1), "{again:?}");
}

/// Builds a handoff from shard 1 to shard 0, which n2 leads throughout. `responder` answers one read per second.
fn handoff_events(responder: &str, how: MigrationEnd) -> Vec<Event> {
    let mut fixture = Fixture::of(2);
    let id = "1-split_shard";
    let event = |ms, change| Event::Migration(build::migration(id, Some(3), ms, 5, change));
    fixture.events.extend([
        Event::Fault(FaultEvent {
            targets: Vec::new(),
            shards: vec!["shard:1".to_owned(), "shard:0".to_owned()],
            effects: firedrill_core::history::FaultEffects {
                moves_keys: true,
                ..Default::default()
            },
            ..build::fault(Nanos::from_millis(DONE - 1000), id, "", FaultChange::Requested)
        }),
        event(DONE - 900, build::entered("copy", ProgressCounts::default())),
        event(DONE, build::ended(how, ProgressCounts::default(), "")),
    ]);
    for second in 3..LOAD_END / 1000 - 1 {
        let ms = second * 1000;
        for node in ["n1", "n2"] {
            fixture.events.push(observed(node, ms - 200, Vec::new(), node == "n2"));
        }
        let op = read(&mut fixture, ms, responder, Outcome::Ok);
        fixture.events.push(Event::Op(op));
    }
    fixture.finish()
}

#[test]
fn detects_non_leader_serving_after_handoff() {
    let found = run_check(handoff_events("n2", MigrationEnd::Completed));
    assert_eq!(found.verdict, Verdict::Pass, "{found:?}");
    let found = run_check(handoff_events("n1", MigrationEnd::Completed));
    assert_violated(&found, &["n1 answered a read of shard:0", "n2 led it in term 4"]);
    // An aborted handoff is not checked.
    assert_eq!(run_check(handoff_events("n1", MigrationEnd::Aborted)).assertions, 0);
}

#[test]
fn detects_unserved_conversations_after_handoff() {
    let with = |log: &str, outcome| {
        let mut events = handoff_events("n2", MigrationEnd::Completed);
        let mut fixture = Fixture::of(2);
        for second in 3..LOAD_END / 1000 - 1 {
            let ms = second * 1000 + 500;
            let (log, shard, outcome) = match ms < DONE {
                true => ("c:7", "shard:1", Outcome::Ok),
                false => (log, "shard:0", outcome),
            };
            let log = log.to_owned();
            events.push(Event::Op(Operation {
                class: Class::Send,
                shard: shard.to_owned(),
                subject: Subject::Item {
                    item: second,
                    log,
                    author: 1,
                    recipients: Vec::new(),
                    group: false,
                    client_id: second,
                    hash: 0,
                    position: None,
                    repeated: None,
                },
                ..read(&mut fixture, ms, "n2", outcome)
            }));
        }
        run_check(events)
    };
    let found = with("c:7", Outcome::Ok);
    assert_eq!(found.verdict, Verdict::Pass, "{found:?}");
    let found = with("c:7", Outcome::Failed);
    assert_eq!((found.verdict, found.violated), (Verdict::Fail, 1), "{found:?}");
    assert_violated(&found, &["no node served the conversations handed off to shard:0"]);
    // Conversations that were not handed off do not count.
    assert_eq!(with("c:8", Outcome::Failed).verdict, Verdict::Pass);
}

#[test]
fn response_across_term_change_is_not_checked() {
    let mut events = handoff_events("n1", MigrationEnd::Completed);
    for event in &mut events {
        // The node reports a different term each time.
        if let Event::Observed(it) = event
            && it.node == "n1"
            && let Some(status) = it.status.as_mut().map(std::sync::Arc::make_mut)
        {
            status.groups[0].term = it.at.0;
        }
    }
    assert_eq!(run_check(events).assertions, 0);
}
