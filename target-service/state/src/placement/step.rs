//! The steps that a shard's leader takes for a replica move, and each phase's completion condition.

use firedrill_proto::chat::v1::{
    ConfState, MoveReport, OperationPhase, PlacementMap, PlacementOperation, ShardPlacement,
};

use crate::consensus::Change;

/// The next action of a shard's leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The membership already matches the map.
    Nothing,
    /// Transfer leadership: the leader is about to be removed, or a former member may rejoin only in a later term.
    TransferLeader,
    /// Change the membership.
    Change(Change),
}

/// Returns whether an operation is in progress.
#[must_use]
pub fn is_active(operation: &PlacementOperation) -> bool {
    !matches!(operation.phase(), OperationPhase::Done | OperationPhase::Aborted)
}

/// Returns a shard's running operation. There is at most one.
#[must_use]
pub fn active(map: &PlacementMap, shard: u32) -> Option<&PlacementOperation> {
    let mut operations = map.operations.iter();
    operations.find(|operation| operation.shard == shard && is_active(operation))
}

/// Returns whether `node` has a replica of `shard`, as a member or as the target of a move.
#[must_use]
pub fn holds(map: &PlacementMap, shard: u32, node: u64) -> bool {
    let placed = map.shards.get(shard as usize);
    placed.is_some_and(|placed| placed.members.contains(&node))
        || active(map, shard).is_some_and(|operation| operation.to == node)
}

/// Returns the next action of `me`, the shard's leader in `term`, for `operation`. Without an operation, it cleans up
/// what an aborted one may have left.
#[must_use]
pub fn next_step(
    placed: &ShardPlacement,
    operation: Option<&PlacementOperation>,
    members: &ConfState,
    (me, term): (u64, u64),
) -> Step {
    let joint = !members.voters_outgoing.is_empty();
    let Some(operation) = operation else {
        return match members.learners.first() {
            _ if joint => Step::Change(Change::LeaveJoint),
            Some(learner) => Step::Change(Change::RemoveLearner(*learner)),
            None => Step::Nothing,
        };
    };
    let (from, to) = (operation.from, operation.to);
    let current = members.version >= operation.start_version;
    let change = match operation.phase() {
        OperationPhase::AddLearner if current && members.learners.contains(&to) => return Step::Nothing,
        OperationPhase::AddLearner => {
            let former = placed.former.iter().find(|former| former.node == to);
            if former.is_some_and(|former| former.term >= term) {
                return Step::TransferLeader;
            }
            Change::AddLearner(to)
        }
        OperationPhase::EnterJoint if !joint && !members.voters.contains(&to) => Change::EnterJoint(to, from),
        OperationPhase::LeaveJoint if joint => Change::LeaveJoint,
        // Log the removal even if there is no learner, so that a stale request cannot add it afterwards.
        OperationPhase::Aborting if !current => Change::RemoveLearner(to),
        _ => return Step::Nothing,
    };
    match change {
        Change::LeaveJoint if me == from => Step::TransferLeader,
        change => Step::Change(change),
    }
}

/// Returns whether the shard leader's report shows that the operation's current phase is complete.
#[must_use]
pub fn phase_complete(operation: &PlacementOperation, report: &MoveReport) -> bool {
    let Some(members) = &report.members else {
        return false;
    };
    if operation.id != report.operation || members.version < operation.start_version {
        return false;
    }
    let joint = !members.voters_outgoing.is_empty();
    let votes = |node| members.voters.contains(&node);
    match operation.phase() {
        OperationPhase::AddLearner => members.learners.contains(&operation.to),
        OperationPhase::CatchUp => report.caught_up,
        OperationPhase::EnterJoint => votes(operation.to),
        OperationPhase::LeaveJoint => !joint && votes(operation.to) && !votes(operation.from),
        OperationPhase::Aborting => !members.learners.contains(&operation.to) && !votes(operation.to),
        // Already finished, or a phase that only migrations use.
        _ => false,
    }
}
