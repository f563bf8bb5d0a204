//! Tests of the placement state machine and of the steps that complete an operation.

use std::assert_matches;

use firedrill_proto::chat::v1::{
    AbortMove, AddNodes, AdvanceMigration, AdvanceOperation, BeginMigration, BeginMove, ConfState, MigrationGoal,
    MoveReport, MoveShards, NodeSelector, NodeState, OperationPhase, PlacementCommand, PlacementNode, RemoveNodes,
    migration_goal::Goal, placement_command::Command,
};
use proptest::prelude::*;

use super::{nodes::entry, *};
use crate::consensus::Change;

const SHARDS: u32 = 3;

fn machine() -> Machine {
    Machine::new(initial_map(4, &[1, 2, 3], (0..SHARDS).map(|_| vec![1, 2, 3])))
}

fn command(command: Command) -> Option<PlacementCommand> {
    Some(PlacementCommand {
        proposer: 1,
        ticket: 1,
        command: Some(command),
        ..PlacementCommand::default()
    })
}

fn begin(shard: u32, from: u64, to: u64) -> Option<PlacementCommand> {
    command(Command::Begin(BeginMove {
        shard,
        from,
        to,
        ..BeginMove::default()
    }))
}

fn abort(operation: u64) -> Option<PlacementCommand> {
    let reason = "asked for".to_owned();
    command(Command::Abort(AbortMove { operation, reason }))
}

fn advance(operation: u64, from: OperationPhase, term: u64) -> Option<PlacementCommand> {
    let from = from.into();
    command(Command::Advance(AdvanceOperation {
        operation,
        from,
        term,
        ..AdvanceOperation::default()
    }))
}

/// Applies a membership change as Raft would.
fn apply_change(members: &ConfState, change: Change, version: u64) -> ConfState {
    let mut next = members.clone();
    next.index += 1;
    next.version = version;
    match change {
        Change::AddLearner(node) => next.learners = vec![node],
        Change::RemoveLearner(node) => next.learners.retain(|learner| *learner != node),
        Change::EnterJoint(to, from) => {
            next.voters_outgoing = next.voters.clone();
            next.voters.retain(|voter| *voter != from);
            next.voters.push(to);
            next.voters.sort_unstable();
            next.learners.clear();
        }
        Change::LeaveJoint => next.voters_outgoing.clear(),
    }
    next
}

fn report(machine: &Machine, operation: u64, members: &ConfState) -> MoveReport {
    let it = machine.map().operations.iter().find(|it| it.id == operation).unwrap();
    MoveReport {
        operation,
        shard: it.shard,
        term: 5,
        members: Some(members.clone()),
        caught_up: it.phase() == OperationPhase::CatchUp,
        ..MoveReport::default()
    }
}

/// Drives an operation to its end, aborting it in phase `abort_at` if given. Returns the epochs seen.
fn drive(machine: &mut Machine, operation: u64, members: &mut ConfState, abort_at: Option<OperationPhase>) -> Vec<u64> {
    let mut epochs = vec![machine.map().epoch];
    let mut index = machine.applied().0;
    for _ in 0..40 {
        let it = machine.map().operations.iter().find(|it| it.id == operation);
        let it = it.unwrap().clone();
        if !is_active(&it) {
            break;
        }
        index += 1;
        if abort_at == Some(it.phase()) {
            machine.apply(index, 1, abort(operation));
            continue;
        }
        let placed = &machine.map().shards[it.shard as usize];
        let leader = if members.voters.contains(&it.from) && members.voters_outgoing.is_empty() {
            it.from
        } else {
            it.to
        };
        if let Step::Change(change) = next_step(placed, Some(&it), members, (leader, 6)) {
            *members = apply_change(members, change, machine.map().version);
        }
        let report = report(machine, operation, members);
        if phase_complete(&it, &report) {
            machine.apply(index, 1, advance(operation, it.phase(), 5));
            epochs.push(machine.map().epoch);
        } else {
            machine.apply(index, 1, None);
        }
    }
    epochs.dedup();
    epochs
}

#[test]
fn digest_mismatch_aborts_move() {
    for (target, phase) in [(7, OperationPhase::EnterJoint), (8, OperationPhase::Aborting)] {
        let mut machine = machine();
        machine.apply(1, 1, begin(0, 1, 4));
        machine.apply(2, 1, advance(1, OperationPhase::AddLearner, 1));
        let compared = AdvanceOperation {
            operation: 1,
            from: OperationPhase::CatchUp.into(),
            term: 1,
            compared: 90,
            digest_source: 7,
            digest_target: target,
            ..AdvanceOperation::default()
        };
        machine.apply(3, 1, command(Command::Advance(compared)));
        let it = &machine.map().operations[0];
        assert_eq!((it.phase(), it.compared, it.digest_target), (phase, 90, target));
        let differs = phase == OperationPhase::Aborting;
        assert_eq!(it.reason.contains("differs from"), differs, "{}", it.reason);
        assert_eq!(
            machine.map().shards[0].members.contains(&4),
            !differs,
            "the members that clients are routed to"
        );
    }
}

fn voters() -> ConfState {
    ConfState {
        voters: vec![1, 2, 3],
        ..ConfState::default()
    }
}

#[test]
fn move_routes_to_new_node_before_removing_old() {
    let mut machine = machine();
    let Reply::Operation(operation) = machine.apply(1, 1, begin(0, 3, 4)) else {
        panic!("the move should start")
    };
    assert!(holds(machine.map(), 0, 4) && !holds(machine.map(), 1, 4));
    let mut members = voters();
    assert_eq!(drive(&mut machine, operation.id, &mut members, None), [4, 5, 6]);
    assert_eq!(
        (&members.voters[..], members.voters_outgoing.len()),
        (&[1, 2, 4][..], 0)
    );
    let placed = &machine.map().shards[0];
    assert_eq!((&placed.members[..], placed.since_epoch), (&[1, 2, 4][..], 6));
    assert_eq!(placed.initial_members, [1, 2, 3]);
    assert_eq!((placed.former[0].node, placed.former[0].term), (3, 5));
    assert_eq!(
        machine.map().shards[1].since_epoch,
        4,
        "other shards' routes stay valid"
    );
    // The node may rejoin only in a later term than the one in which it left.
    let Reply::Operation(back) = machine.apply(90, 1, begin(0, 4, 3)) else {
        panic!("the move should start")
    };
    let placed = &machine.map().shards[0];
    assert_eq!(next_step(placed, Some(&back), &members, (1, 5)), Step::TransferLeader);
    let step = next_step(placed, Some(&back), &members, (1, 6));
    assert_eq!(step, Step::Change(Change::AddLearner(3)));
}

#[test]
fn abort_rolls_back_until_new_replica_votes() {
    for phase in [OperationPhase::AddLearner, OperationPhase::CatchUp] {
        let mut machine = machine();
        machine.apply(1, 1, begin(0, 3, 4));
        let mut members = voters();
        assert_eq!(drive(&mut machine, 1, &mut members, Some(phase)), [4], "{phase:?}");
        let operation = &machine.map().operations[0];
        assert_eq!(
            (operation.phase(), &*operation.reason),
            (OperationPhase::Aborted, "asked for")
        );
        assert_eq!((&members.voters[..], members.learners.len()), (&[1, 2, 3][..], 0));
        assert!(!holds(machine.map(), 0, 4));
    }
    let mut machine = machine();
    machine.apply(1, 1, begin(0, 3, 4));
    machine.apply(2, 1, advance(1, OperationPhase::AddLearner, 1));
    machine.apply(3, 1, advance(1, OperationPhase::CatchUp, 1));
    let Reply::Invalid(message) = machine.apply(4, 1, abort(1)) else {
        panic!("the abort should be rejected")
    };
    assert!(message.contains("ENTER_JOINT"), "{message}");
    assert_matches!(machine.apply(5, 1, abort(9)), Reply::Invalid(_));
}

#[test]
fn invalid_moves_are_rejected_and_retries_idempotent() {
    let mut machine = machine();
    for (shard, from, to) in [(9, 3, 4), (0, 4, 5), (0, 1, 2), (0, 1, 0)] {
        assert_matches!(
            machine.apply(1, 1, begin(shard, from, to)),
            Reply::Invalid(_),
            "{shard} {from} {to}"
        );
    }
    let first = machine.apply(2, 1, begin(0, 3, 4));
    assert_eq!(machine.apply(3, 1, begin(0, 3, 4)), first);
    assert_matches!(machine.apply(4, 1, begin(0, 2, 5)), Reply::Busy(_));
    assert_eq!(machine.map().version, 2, "a refusal changes nothing");
    assert_eq!(
        machine.apply(5, 1, advance(1, OperationPhase::CatchUp, 1)),
        Reply::Nothing
    );
}

#[test]
fn stale_report_does_not_complete_a_phase() {
    let mut machine = machine();
    machine.apply(7, 1, begin(0, 3, 4));
    let operation = machine.map().operations[0].clone();
    // A stale leader still reports node 4 as a learner from an earlier operation.
    let mut stale = voters();
    stale.learners = vec![4];
    assert!(!phase_complete(&operation, &report(&machine, 1, &stale)));
    assert_eq!(
        next_step(&machine.map().shards[0], Some(&operation), &stale, (1, 2)),
        Step::Change(Change::AddLearner(4))
    );
    stale.version = 7;
    assert!(phase_complete(&operation, &report(&machine, 1, &stale)));
}

#[test]
fn leftover_learner_is_removed() {
    let machine = machine();
    let placed = &machine.map().shards[0];
    assert_eq!(next_step(placed, None, &voters(), (1, 1)), Step::Nothing);
    let mut left = voters();
    left.learners = vec![4];
    assert_eq!(
        next_step(placed, None, &left, (1, 1)),
        Step::Change(Change::RemoveLearner(4))
    );
}

#[test]
fn snapshot_round_trips_and_detects_corruption() {
    let mut machine = machine();
    machine.apply(7, 2, begin(0, 3, 4));
    let bytes = machine.snapshot();
    assert_eq!(Machine::from_snapshot(&bytes, SHARDS as usize).unwrap(), machine);
    let error = Machine::from_snapshot(&bytes, 2).unwrap_err();
    assert!(error.to_string().contains("3 shards"), "{error}");
    for at in 0..bytes.len() {
        let mut damaged = bytes.to_vec();
        damaged[at] ^= 4;
        assert!(Machine::from_snapshot(&damaged, SHARDS as usize).is_err(), "byte {at}");
    }
    assert!(Machine::from_snapshot(&bytes[..3], SHARDS as usize).is_err());
}

#[test]
fn aborted_drain_restores_node_states() {
    let states = |machine: &Machine| [3, 4, 5].map(|node| state(machine.map(), node));
    let original = [NodeState::Placeable, NodeState::Spare, NodeState::Drained];
    let mut machine = machine();
    let noted = |node, state: NodeState| PlacementNode {
        node,
        zone: "a".to_owned(),
        state: state.into(),
    };
    machine.map_mut().nodes.push(noted(4, NodeState::Spare));
    machine.map_mut().nodes.push(noted(5, NodeState::Drained));
    assert_eq!(states(&machine), original);
    let nodes = vec![3, 4, 5];
    let goal = Goal::RemoveNodes(RemoveNodes { nodes, any_zone: true });
    let begin = BeginMigration {
        goal: Some(MigrationGoal { goal: Some(goal) }),

        ..BeginMigration::default()
    };
    machine.apply(1, 1, command(Command::BeginMigration(begin)));
    assert_eq!(states(&machine), [NodeState::Draining; 3]);
    machine.apply(2, 1, abort(1));
    let ends = AdvanceMigration {
        migration: 1,
        from: OperationPhase::Aborting.into(),
        stage: 1,
        items_added: 0,
    };
    machine.apply(3, 1, command(Command::AdvanceMigration(ends)));
    assert_eq!(states(&machine), original);
}

#[test]
fn will_leave_holds_while_migration_runs() {
    let mut machine = machine();
    for (node, zone) in [(1, "a"), (2, "a"), (3, "c"), (4, "b")] {
        entry(machine.map_mut(), node).zone = zone.to_owned();
    }
    let leaving = |machine: &Machine, shard| [1, 2, 3, 4].map(|node| will_leave(machine.map(), shard, node));
    let (none_leave, zone_a) = ([false; 4], [true, true, false, false]);
    let place = |zone: &str| {
        Some(NodeSelector {
            zone: zone.to_owned(),
            ..NodeSelector::default()
        })
    };
    // An empty list means all shards.
    for (number, shards, expected) in [(1, vec![], [zone_a; 3]), (2, vec![1], [none_leave, zone_a, none_leave])] {
        let goal = Goal::MoveShards(MoveShards {
            shards,
            from: place("a"),
            to: place("b"),
        });
        let begin = BeginMigration {
            goal: Some(MigrationGoal { goal: Some(goal) }),
            ..BeginMigration::default()
        };
        let ends = AdvanceMigration {
            migration: number,
            from: OperationPhase::MoveReplicas.into(),
            stage: 1,
            items_added: 0,
        };
        assert_eq!([0, 1, 2].map(|shard| leaving(&machine, shard)), [none_leave; 3]);
        machine.apply(2 * number, 1, command(Command::BeginMigration(begin)));
        assert_eq!([0, 1, 2].map(|shard| leaving(&machine, shard)), expected);
        machine.apply(2 * number + 1, 1, command(Command::AdvanceMigration(ends)));
        assert_eq!([0, 1, 2].map(|shard| leaving(&machine, shard)), [none_leave; 3]);
    }
    entry(machine.map_mut(), 3).state = NodeState::Draining.into();
    assert_eq!(leaving(&machine, 0), [false, false, true, false]);
}

#[test]
fn new_node_takes_replicas_from_its_own_zone() {
    // Each shard lacks one of four zones and all nodes are equally loaded, so node 1's replica of shard 0 is otherwise
    // as good a move.
    let members = [vec![1, 3, 5], vec![1, 2, 3], vec![2, 3, 5], vec![1, 2, 5]];
    let mut machine = Machine::new(initial_map(4, &[1, 2, 3, 5], members));
    for (node, zone) in [(1, "a"), (2, "b"), (3, "c"), (5, "d"), (4, "b")] {
        entry(machine.map_mut(), node).zone = zone.to_owned();
        entry(machine.map_mut(), node).state = NodeState::Placeable.into();
    }
    let goal = Goal::AddNodes(AddNodes { nodes: vec![4] });
    let next = next_relocation(machine.map(), &Layout::of(machine.map()), &goal, &[4], &|_| true);
    let wanted = Relocation {
        shard: 1,
        from: 2,
        to: 4,
    };
    assert_eq!(next, Ok(NextMove::Move(wanted)));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    /// For any command sequence: every shard keeps its member count, plus one during a move; epochs and versions never
    /// decrease; a shard has at most one operation; and the history is bounded.
    #[test]
    fn map_invariants_hold(request in proptest::collection::vec((0_u8..8, 0_u32..SHARDS, 1_u64..6, 1_u64..6), 1..120)) {
        let mut machine = machine();
        let mut twin = machine.clone();
        for (index, (kind, shard, from, to)) in (1..).zip(request) {
            let running = active(machine.map(), shard).map_or((1, OperationPhase::AddLearner), |it| (it.id, it.phase()));
            let request = match kind {
                0..=2 => begin(shard, from, to),
                3 => abort(running.0),
                4 => None,
                _ => advance(running.0, running.1, from),
            };
            let before = (machine.map().version, machine.map().epoch);
            machine.apply(index, 1, request.clone());
            twin.apply(index, 1, request);
            prop_assert_eq!(&machine, &twin);
            let map = machine.map();
            prop_assert!(map.version >= before.0 && map.epoch >= before.1 && map.version <= index);
            for shard in 0..SHARDS {
                let placed = &map.shards[shard as usize];
                let mut distinct = placed.members.clone();
                distinct.dedup();
                prop_assert_eq!(&distinct, &placed.members);
                let joint = active(map, shard).is_some_and(|it| {
                    matches!(it.phase(), OperationPhase::EnterJoint | OperationPhase::LeaveJoint)
                });
                prop_assert_eq!(placed.members.len(), 3 + usize::from(joint));
                prop_assert!(placed.since_epoch <= map.epoch);
                let on_shard = map.operations.iter().filter(|it| it.shard == shard && is_active(it));
                prop_assert!(on_shard.count() <= 1);
            }
            prop_assert!(map.operations.len() <= OPERATIONS_MAX + 33);
            let restored = Machine::from_snapshot(&machine.snapshot(), SHARDS as usize);
            prop_assert_eq!(restored.as_ref(), Ok(&machine));
        }
    }
}

mod slots {
    use std::assert_matches;

    use firedrill_proto::chat::v1::{
        AdvanceHandoff, BeginHandoff, HandoffOperation, MovedSlot, OperationPhase as Phase, RecoverHandoffs,
        SlotReport, SlotStage,
    };

    use super::{super::*, Command, abort, command, machine};

    fn begin(from_shard: u32, to_shard: u32) -> BeginHandoff {
        BeginHandoff {
            from_shard,
            to_shard,
            ..BeginHandoff::default()
        }
    }

    fn start_handoff(machine: &mut Machine, begin: BeginHandoff) -> HandoffOperation {
        let (index, _) = machine.applied();
        match machine.apply(index + 1, 1, command(Command::BeginHandoff(begin))) {
            Reply::Slots(it) => *it,
            other => panic!("{other:?}"),
        }
    }

    fn report(shard: u32, handoff_id: u64, stage: SlotStage) -> SlotReport {
        SlotReport {
            shard,
            version: 2,
            handoff_id,
            stage: stage.into(),
            records: 7,
            digest: 99,
            copied: true,
            ..SlotReport::default()
        }
    }

    /// Advances a handoff with the reports of both sides and returns its phase.
    fn feed_reports(machine: &mut Machine, source: &SlotReport, target: &SlotReport) -> Phase {
        let running = machine.map().handoffs.last().unwrap().clone();
        let (index, _) = machine.applied();
        match next_for_slots(&running, Some(source), Some(target)) {
            SlotsNext::Wait => {}
            SlotsNext::Advance(it) => drop(machine.apply(index + 1, 1, command(Command::AdvanceHandoff(it)))),
            SlotsNext::Abort(_) => drop(machine.apply(index + 1, 1, abort(running.id))),
            SlotsNext::SourceAborted(reason) => {
                let abandoned = firedrill_proto::chat::v1::AbortMove {
                    operation: running.id,
                    reason,
                };
                machine.apply(index + 1, 1, command(Command::HandoffAborted(abandoned)));
            }
        }
        machine.map().handoffs.last().unwrap().phase()
    }

    #[test]
    fn upper_half_is_remapped_once_target_owns() {
        use SlotStage::{
            SourceCleaning, SourceCopying, SourceDone, SourceFrozen, SourceSealed, TargetOwns, TargetReceiving,
            TargetSealed, Unspecified,
        };
        let mut machine = machine();
        let it = start_handoff(&mut machine, begin(0, 2));
        assert_eq!(it.slots, [24, 27, 30, 33, 36, 39, 42, 45]);
        let id = it.id;
        let steps = [
            (Unspecified, Unspecified, Phase::Copy),
            (Unspecified, Unspecified, Phase::Copy),
            (SourceCopying, TargetReceiving, Phase::Freeze),
            (SourceFrozen, TargetReceiving, Phase::Freeze),
            (SourceSealed, TargetReceiving, Phase::Freeze),
            (SourceSealed, TargetSealed, Phase::CutOver),
            (SourceCleaning, TargetSealed, Phase::CutOver),
            (SourceCleaning, TargetOwns, Phase::Clean),
            (SourceDone, TargetOwns, Phase::Done),
        ];
        for (source, target, phase) in steps {
            let owner = slot_owner(machine.map(), 24);
            let known = u64::from(source != Unspecified) * id;
            let after = feed_reports(&mut machine, &report(0, known, source), &report(2, known, target));
            assert_eq!(after, phase, "{source:?} {target:?}");
            let moved = matches!(phase, Phase::Clean | Phase::Done);
            assert_eq!(slot_owner(machine.map(), 24), if moved { 2 } else { 0 });
            if !moved {
                assert_eq!(owner, 0);
            }
        }
        let map = machine.map();
        assert_eq!((map.epoch, map.slots[0].since_epoch, map.slots[0].number), (5, 5, id));
        assert_eq!(
            (slot_owner(map, 0), slot_owner(map, 21), slot_owner(map, 25)),
            (0, 0, 1)
        );
        let ended = map.handoffs.last().unwrap();
        assert_eq!((ended.records, ended.digest_source), (7, ended.digest_target));
        // The remaining slots can be halved again.
        assert_eq!(start_handoff(&mut machine, begin(0, 1)).slots, [12, 15, 18, 21]);
    }

    #[test]
    fn mismatch_freeze_timeout_or_old_version_aborts() {
        use SlotStage::{
            SourceAborted, SourceCopying, SourceSealed, TargetDropped, TargetReceiving, TargetSealed, Unspecified,
        };
        for what in ["checksum", "late", "version"] {
            let mut machine = machine();
            let id = start_handoff(&mut machine, begin(0, 1)).id;
            let nothing = |shard| report(shard, 0, Unspecified);
            if what == "version" {
                let old = SlotReport {
                    version: 1,
                    ..nothing(1)
                };
                assert_eq!(feed_reports(&mut machine, &nothing(0), &old), Phase::Aborting);
                assert_eq!(
                    feed_reports(&mut machine, &nothing(0), &old),
                    Phase::Aborted,
                    "neither shard had started"
                );
                continue;
            }
            feed_reports(&mut machine, &nothing(0), &nothing(1));
            let copied = report(0, id, SourceCopying);
            assert_eq!(
                feed_reports(&mut machine, &copied, &report(1, id, TargetReceiving)),
                Phase::Freeze
            );
            let target = SlotReport {
                digest: u64::from(what == "late") * 99,
                ..report(1, id, TargetSealed)
            };
            let after = feed_reports(&mut machine, &report(0, id, SourceSealed), &target);
            if what == "late" {
                assert_eq!(after, Phase::CutOver);
                let request = machine.apply(50, 1, abort(id));
                assert_matches!(request, Reply::Invalid(_));
                // The source's freeze timed out before it learned that it may give up ownership.
                assert_eq!(
                    feed_reports(&mut machine, &report(0, id, SourceAborted), &target),
                    Phase::Aborting
                );
            } else {
                assert_eq!(after, Phase::Aborting);
                // The record keeps both sides' totals for diagnosis.
                let it = machine.map().handoffs.last().unwrap();
                assert_eq!((it.records, it.digest_source, it.digest_target), (7, 99, 0));
                assert!(it.reason.contains("differ"), "{}", it.reason);
                let mut machine = machine.clone();
                let forged = AdvanceHandoff {
                    handoff_id: id,
                    from: Phase::Freeze.into(),
                    digest_source: 1,
                    digest_target: 2,
                    ..AdvanceHandoff::default()
                };
                assert_eq!(
                    machine.apply(60, 1, command(Command::AdvanceHandoff(forged))),
                    Reply::Nothing
                );
            }
            let abandoned = report(0, id, SourceAborted);
            assert_eq!(
                feed_reports(&mut machine, &abandoned, &target),
                Phase::Aborting,
                "the target has to drop it"
            );
            assert_eq!(
                feed_reports(&mut machine, &abandoned, &report(1, id, TargetDropped)),
                Phase::Aborted
            );
            assert_eq!(slot_owner(machine.map(), 24), 0);
            assert_eq!(machine.map().epoch, 4);
        }
    }

    #[test]
    fn invalid_handoffs_are_rejected_with_reason() {
        let mut machine = machine();
        let refused = |machine: &Machine, begin: BeginHandoff| match machine.check_slots(&begin) {
            Err(Reply::Invalid(why) | Reply::Busy(why)) => why,
            other => panic!("{other:?}"),
        };
        let with = |slots: Vec<u32>, freeze_ms_max| BeginHandoff {
            slots,
            freeze_ms_max,
            ..begin(0, 1)
        };
        for (request, why) in [
            (begin(0, 3), "no shard 3"),
            (begin(1, 1), "itself"),
            (with(vec![0, 1], 0), "does not own slot 1"),
            (with(vec![0, 48], 0), "does not own slot 48"),
            (with(Vec::new(), 99), "limit of 99 ms"),
        ] {
            let message = refused(&machine, request);
            assert!(message.contains(why), "{message}");
        }
        let id = start_handoff(&mut machine, begin(0, 1)).id;
        assert_eq!(
            start_handoff(&mut machine, begin(0, 1)).id,
            id,
            "a repeated request returns the same handoff"
        );
        assert!(refused(&machine, begin(1, 2)).contains("in progress"));
    }

    #[test]
    fn lost_map_relearns_slots_from_shards() {
        let mut machine = machine();
        let slot = |number, shard| MovedSlot {
            slot: 3,
            shard,
            number,
            since_epoch: 0,
        };
        let learn =
            |slots, last_operation| command(Command::RecoverHandoffs(RecoverHandoffs { slots, last_operation }));
        machine.apply(1, 1, learn(vec![slot(5, 2)], 9));
        assert_eq!((slot_owner(machine.map(), 3), machine.map().epoch), (2, 5));
        machine.apply(2, 1, learn(vec![slot(4, 1)], 0));
        assert_eq!(
            (slot_owner(machine.map(), 3), machine.map().epoch),
            (2, 5),
            "an older record is ignored"
        );
        assert_eq!(start_handoff(&mut machine, begin(0, 1)).id, 10);
    }
}
