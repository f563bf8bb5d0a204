//! Admin operations that move data or leadership, and their progress reports.
//!
//! The system owns an operation and continues it even if the caller goes away. Repeating a request returns the
//! operation already in progress, and its progress can be polled by ID.

use firedrill_core::{
    history::{MigrationEnd, ProgressCounts},
    target::NodeName,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An operation that the system runs on its own once requested.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AdminOperation {
    /// Moves one replica of a group between nodes.
    MoveReplica {
        /// The group, such as `shard:3`.
        group: String,
        /// The source node.
        from: NodeName,
        /// The target node.
        to: NodeName,
        /// Rate limit for the snapshot transfer. Defaults to the nodes' configuration.
        bytes_per_second: Option<u64>,
    },
    /// Moves conversations, with all their state, from one group to another.
    SplitShard {
        /// The source group, such as `shard:0`.
        from: String,
        /// The target group.
        to: String,
        /// The conversation slots to move. If empty, the upper half of the source's slots.
        slots: Vec<u32>,
        /// Longest time that writes may be frozen before the operation aborts. Defaults to the system's setting.
        freeze_ms_max: Option<u64>,
        /// Rate limit for the copy. Defaults to unlimited.
        bytes_per_second: Option<u64>,
    },
    /// A series of moves towards one goal.
    Migration {
        /// The goal.
        goal: Goal,
        /// Rate and concurrency limits.
        throttle: Throttle,
    },
    /// Permanently replaces this cluster with another. The system's part ends when the new cluster can be started.
    MoveCluster {
        /// The initial members of the new cluster, which are still empty.
        to: Vec<NodeName>,
        /// Write rate limit for each copying node. Defaults to the node's configuration.
        bytes_per_second: Option<u64>,
    },
}

/// The goal of a migration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Goal {
    /// Moves the replicas of these groups to the given nodes, unless they are already there.
    MoveShards {
        /// The groups; empty means all.
        groups: Vec<String>,
        /// Moves only the replicas on these nodes. Defaults to all nodes.
        from: Option<Vec<NodeName>>,
        /// The target nodes.
        to: Vec<NodeName>,
    },
    /// Moves all leaders and replicas off these nodes.
    DrainNodes {
        /// The nodes to drain.
        nodes: Vec<NodeName>,
        /// Proceeds even if all replicas of a group end up in one zone.
        any_zone: bool,
    },
    /// Moves all leaders and replicas out of a zone.
    DrainZone {
        /// The zone to drain.
        zone: String,
        /// Proceeds even if all replicas of a group end up in one zone.
        any_zone: bool,
    },
    /// Moves replicas back to the drained nodes of a zone.
    ReturnZone {
        /// The zone to refill.
        zone: String,
        /// Number of stages.
        stages: u32,
        /// Pause between stages.
        pause_ms: u64,
    },
    /// Gives empty nodes their share of replicas.
    AddNodes {
        /// The nodes to add.
        nodes: Vec<NodeName>,
    },
    /// Drains nodes and removes them permanently.
    RemoveNodes {
        /// The nodes to remove.
        nodes: Vec<NodeName>,
        /// Proceeds even if all replicas of a group end up in one zone.
        any_zone: bool,
    },
    /// Balances replicas across all nodes.
    Rebalance,
    /// Balances leaders across zones, and across the nodes within each zone.
    SpreadLeaders,
    /// Transfers leadership of a group to a node.
    MoveLeader {
        /// The group, such as `shard:3`.
        group: String,
        /// The new leader, which must host a replica.
        to: NodeName,
    },
    /// A rolling restart. The caller restarts the nodes, and the system tracks which have restarted.
    RollOut {
        /// The nodes of each stage, in order.
        stages: Vec<Vec<NodeName>>,
        /// The target release. If empty, each node keeps its release.
        to: String,
    },
}

/// Rate and concurrency limits for the moves of an operation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Throttle {
    /// Total snapshot bytes per second across all moves; at least 1024. Defaults to the nodes' configuration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_per_second: Option<u64>,
    /// Number of replicas or leaders moved concurrently; at most 8. Defaults to 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moves_max: Option<u32>,
}

impl Throttle {
    /// Lowest allowed rate, in bytes per second.
    pub const BYTES_MIN: u64 = 1024;
    /// Highest allowed number of concurrent moves.
    pub const MOVES_MAX: u32 = 8;
}

impl AdminOperation {
    /// Returns the operation's phases in order, with the abort phase last.
    #[must_use]
    pub const fn phases(&self) -> &'static [&'static str] {
        match self {
            Self::MoveReplica { .. } => MOVE_PHASES,
            Self::SplitShard { .. } => SPLIT_PHASES,
            Self::Migration { goal, .. } => goal.phases(),
            Self::MoveCluster { .. } => MOVE_CLUSTER_PHASES,
        }
    }
}

impl Goal {
    /// Returns the phases of a migration with this goal in order, with the abort phase last.
    #[must_use]
    pub const fn phases(&self) -> &'static [&'static str] {
        match self {
            Self::MoveShards { .. } | Self::Rebalance => REPLICAS_PHASES,
            Self::DrainNodes { .. } | Self::DrainZone { .. } | Self::RemoveNodes { .. } => DRAIN_PHASES,
            Self::AddNodes { .. } | Self::ReturnZone { .. } => FILL_PHASES,
            Self::SpreadLeaders | Self::MoveLeader { .. } => LEADERS_PHASES,
            Self::RollOut { .. } => &["restart_nodes", "settle", ABORTING],
        }
    }
}

/// The phase in which an operation is rolled back. It can follow any phase and does not imply that the phases listed
/// before it were reached.
pub const ABORTING: &str = "aborting";

/// The final phase of a completed move.
pub const DONE: &str = "done";
/// The final phase of a move that was rolled back.
pub const ABORTED: &str = "aborted";

/// The migration phase in which replicas move. Each move goes through [`MOVE_PHASES`].
pub const MOVE_REPLICAS: &str = "move_replicas";
/// The phases of a replica move.
pub const MOVE_PHASES: &[&str] = &["add_learner", "catch_up", "enter_joint", "leave_joint", ABORTING];
/// The phases of a shard split.
pub const SPLIT_PHASES: &[&str] = &["prepare", "copy", "freeze", "cut_over", "clean", ABORTING];
/// The phases of a migration that only moves replicas.
pub const REPLICAS_PHASES: &[&str] = &[MOVE_REPLICAS, ABORTING];
/// The phases of draining nodes.
pub const DRAIN_PHASES: &[&str] = &["hand_over", MOVE_REPLICAS, ABORTING];
/// The phases of filling new or undrained nodes.
pub const FILL_PHASES: &[&str] = &[MOVE_REPLICAS, "move_leaders", ABORTING];
/// The phases of a cluster move. The system runs the first four; in the rest the harness starts the new cluster.
pub const MOVE_CLUSTER_PHASES: &[&str] = &[
    "copy", "freeze", "drain", "certify", "stop", "restore", "start", "lead", ABORTING,
];
/// The phases of a migration that only moves leaders.
pub const LEADERS_PHASES: &[&str] = &["move_leaders", ABORTING];

/// The outcome of wiping a node's data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WipeOutcome {
    /// The directory was wiped. The text names the nodes that confirmed it was safe.
    Done(String),
    /// The cluster still needs the node, for the given reason. Nothing was wiped.
    Refused(String),
}

/// Confirmation that a system accepted an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcceptedOperation {
    /// The operation's ID.
    pub operation: u64,
    /// Describes which node accepted it.
    pub text: String,
}

/// One replica move within a migration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaMove {
    /// The ID that the system assigned.
    pub number: u64,
    /// The group.
    pub group: String,
    /// The source node.
    pub from: NodeName,
    /// The target node.
    pub to: NodeName,
    /// One of [`MOVE_PHASES`], or [`DONE`] or [`ABORTED`].
    pub phase: String,
}

/// The progress of an operation, according to the newest report from any node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OperationProgress {
    /// Version of the placement map that this report is based on. Higher is newer.
    pub version: u64,
    /// Whether the report comes from the coordinator. Other nodes may lag behind its decisions.
    pub from_coordinator: bool,
    /// The phase, as the system names it.
    pub phase: String,
    /// Overall progress.
    pub done: ProgressCounts,
    /// The operation's running moves and the finished ones still on record, ordered by ID.
    pub moves: Vec<ReplicaMove>,
    /// The nodes that currently hold what is being moved.
    pub source: Vec<NodeName>,
    /// The nodes that it moves to.
    pub target: Vec<NodeName>,
    /// The leader of the group that stores the operation.
    pub coordinator: Option<NodeName>,
    /// What the operation is waiting for, if it is blocked.
    pub waits_for: Option<String>,
    /// The outcome, with its reason or the reporting node, once the operation has ended.
    pub ended: Option<(MigrationEnd, String)>,
}
