//! The cells of the operation matrix, and the cluster on which they run.

use firedrill_proto::chat::v1::OperationPhase;

/// The operation under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperationKind {
    /// Moves one replica.
    MoveReplica,
    /// Moves all replicas of a shard.
    MoveShards,
    /// Drains a node.
    DrainNodes,
    /// Drains a zone.
    DrainZone,
    /// Undrains a zone in two stages.
    ReturnZone,
    /// Adds a spare node and moves replicas to it.
    AddNodes,
    /// Permanently removes that node.
    RemoveNodes,
    /// Balances leaderships.
    SpreadLeaders,
    /// Transfers one leadership.
    MoveLeader,
    /// Aborts a replica move; the fault interrupts the abort.
    Abort,
    /// Hands half of a shard's conversation slots off to another shard.
    SplitShard,
    /// Starts a split and aborts it during the copy.
    AbortSplit,
    /// Balances replica counts across nodes.
    Rebalance,
    /// Rolling restart of all nodes.
    Roll,
    /// Rolling upgrade to protocol version 2.
    Upgrade,
    /// Rolling downgrade to protocol version 1.
    Rollback,
}

impl OperationKind {
    /// Returns the protocol versions before and after the operation, if it changes them.
    pub(crate) const fn versions(self) -> Option<(u32, u32)> {
        match self {
            Self::Upgrade => Some((1, 2)),
            Self::Rollback => Some((2, 1)),
            _ => None,
        }
    }
}

/// The fault that interrupts the operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InterruptKind {
    /// Kills the source node.
    KillSource,
    /// Kills the target node.
    KillTarget,
    /// Kills the leader of the placement group.
    KillPlacementLeader,
    /// Kills the requester, possibly before it gets a response. A replacement repeats the request without knowing its
    /// outcome.
    KillController,
    /// Partitions the source from the target.
    Partition,
}

impl InterruptKind {
    const ALL: [Self; 5] = [
        Self::KillSource,
        Self::KillTarget,
        Self::KillPlacementLeader,
        Self::KillController,
        Self::Partition,
    ];
}

/// A cell of the matrix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cell {
    /// The operation.
    pub kind: OperationKind,
    /// The phase of the operation, or of one of its moves, in which the fault is injected.
    pub at: OperationPhase,
    /// The fault.
    pub hit: InterruptKind,
}

impl std::fmt::Display for Cell {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{:?} in {} interrupted by {:?}",
            self.kind,
            self.at.as_str_name(),
            self.hit
        )
    }
}

/// Result of a cell's operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CellResult {
    /// Whether the operation reached the cell's phase before the fault was injected.
    pub hit: bool,
    /// The final phase, or `None` if the operation did not end.
    pub ended: Option<OperationPhase>,
}

/// Returns all cells in a fixed order.
#[must_use]
pub fn cells() -> Vec<Cell> {
    use OperationPhase::{
        Aborting, AddLearner, CatchUp, Clean, Copy, CutOver, EnterJoint, Freeze, HandOver, LeaveJoint, MoveLeaders,
        Prepare,
    };
    const MOVE: &[OperationPhase] = &[AddLearner, CatchUp, EnterJoint, LeaveJoint];
    const DRAIN: &[OperationPhase] = &[HandOver, AddLearner, CatchUp, EnterJoint, LeaveJoint];
    const RETURN: &[OperationPhase] = &[AddLearner, CatchUp, EnterJoint, LeaveJoint, MoveLeaders];
    const SPLIT: &[OperationPhase] = &[Prepare, Copy, Freeze, CutOver, Clean];
    const ROLL: &[OperationPhase] = &[HandOver, CatchUp];
    let kinds: [(OperationKind, &[OperationPhase]); 16] = [
        (OperationKind::MoveReplica, MOVE),
        (OperationKind::MoveShards, MOVE),
        (OperationKind::DrainNodes, DRAIN),
        (OperationKind::DrainZone, DRAIN),
        (OperationKind::ReturnZone, RETURN),
        (OperationKind::AddNodes, MOVE),
        (OperationKind::RemoveNodes, DRAIN),
        (OperationKind::SpreadLeaders, &[MoveLeaders]),
        (OperationKind::MoveLeader, &[MoveLeaders]),
        (OperationKind::Abort, &[Aborting]),
        (OperationKind::SplitShard, SPLIT),
        (OperationKind::AbortSplit, &[Aborting]),
        (OperationKind::Rebalance, MOVE),
        (OperationKind::Roll, ROLL),
        (OperationKind::Upgrade, ROLL),
        (OperationKind::Rollback, ROLL),
    ];
    let mut cells = Vec::new();
    for (kind, phases) in kinds {
        for &at in phases {
            cells.extend(InterruptKind::ALL.map(|hit| Cell { kind, at, hit }));
        }
    }
    cells
}

/// Cluster size: two nodes in each of three zones. The last node is a spare.
pub(crate) const NODES: u64 = 6;

pub(crate) const INITIAL_MEMBERS: u64 = 5;

const ZONES: [&str; 3] = ["a", "b", "c"];

/// Returns the zone of a node.
pub(crate) fn zone(node: u64) -> &'static str {
    ZONES[usize::try_from((node - 1) % 3).unwrap_or(0)]
}

/// Returns the phone number of a user. The numbers put the three users' accounts on different shards and spread their
/// conversations over all shards, so every shard has data that a move could lose.
pub(crate) fn phone(number: u32) -> String {
    format!("10068{number:03}")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use chat_state::chat::ids;

    use super::*;
    use crate::{SimOptions, group_workload};

    #[test]
    fn workload_covers_all_shards_and_both_sides_of_split() {
        let shards = SimOptions::matrix_cell(0).shards;
        let users = (0..SimOptions::matrix_cell(0).users).map(|number| {
            // Each user is the first account on its shard, regardless of sign-up order.
            ids::user_id(ids::phone_bucket(&phone(number)), 1)
        });
        let users: Vec<u64> = users.collect();
        let accounts: BTreeSet<u32> = users.iter().map(|user| ids::owner(*user, shards)).collect();
        assert_eq!(accounts.len(), shards as usize);
        let pairs = [(0, 1), (0, 2), (1, 2)].map(|(a, b)| ids::conversation_id(users[a], users[b]));
        let groups = [0, 1, 2].map(|a| ids::group_id(users[a], group_workload::DEVICE, 1));
        let homes: BTreeSet<u32> = pairs.iter().chain(&groups).map(|id| ids::owner(*id, shards)).collect();
        assert_eq!(homes.len(), shards as usize);
        // A split moves the upper half of the shard's slots.
        let slots = ids::slots(shards);
        let moves_away = |id: &&u64| ids::owner(**id, shards) == 0 && ids::slot(**id, shards) >= slots / 2;
        let stays = |id: &&u64| ids::owner(**id, shards) == 0 && ids::slot(**id, shards) < slots / 2;
        assert_eq!(pairs.iter().filter(moves_away).count(), 1);
        assert_eq!(groups.iter().filter(moves_away).count(), 1);
        assert_eq!(groups.iter().filter(stays).count(), 1);
    }

    #[test]
    fn matrix_is_complete_without_duplicates() {
        let cells = cells();
        assert_eq!(cells.len(), 5 * (4 * 4 + 3 * 5 + 5 + 1 + 1 + 1 + 5 + 1 + 3 * 2));
        for (at, cell) in cells.iter().enumerate() {
            assert!(!cells[at + 1..].contains(cell), "{cell}");
        }
    }
}
