//! History types for replica placement and moves. See docs/history-format.md.

use serde::{Deserialize, Serialize};

/// The placement map as one node reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// The epoch of the newest map that the node knows.
    pub epoch: u64,
    /// The replica moves that the map records, in id order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub moves: Vec<Move>,
    /// Conversation handoffs between groups, completed or not, for which both sides have computed checksums.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hand_overs: Vec<ShardHandoff>,
    /// The nodes of the cluster that has permanently replaced this one. Normally empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub successors: Vec<String>,
}

/// A move of one replica between nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// The move's id.
    pub id: u64,
    /// The group, such as `shard:3`.
    pub group: String,
    /// The source node.
    pub from: String,
    /// The destination node.
    pub to: String,
    /// The current phase.
    pub phase: MovePhase,
    /// The checksums compared before the new replica became a voter, or `None` if there was no comparison yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compared: Option<ReplicaChecksums>,
}

/// State digests of the leader and the new replica at the same log index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaChecksums {
    /// The log index.
    pub index: u64,
    /// The leader's digest.
    pub source: u64,
    /// The new replica's digest.
    pub target: u64,
}

/// A handoff of conversations between groups, with the checksums that each computed before ownership changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardHandoff {
    /// The handoff's id.
    pub id: u64,
    /// The source group, such as `shard:3`.
    pub from: String,
    /// The destination group.
    pub to: String,
    /// The number of records at the source.
    pub records: u64,
    /// The checksum at the source.
    pub source: u64,
    /// The checksum at the destination.
    pub target: u64,
}

/// The phase of a replica move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MovePhase {
    /// In progress.
    UnderWay,
    /// Being rolled back.
    Aborting,
    /// The destination holds the replica, and the source no longer does.
    Done,
    /// Rolled back: the source still holds the replica.
    Aborted,
}

impl MovePhase {
    /// Returns whether the move is in progress, so that both nodes may hold the replica.
    #[must_use]
    pub const fn in_progress(self) -> bool {
        matches!(self, Self::UnderWay | Self::Aborting)
    }
}
