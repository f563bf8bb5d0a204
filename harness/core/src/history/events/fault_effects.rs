//! What faults declare about themselves and what they did to single nodes, for the analysis to compare with what
//! clients saw.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::base::Nanos;

/// What a fault declares about itself. The analysis reads this, never the fault's kind.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultEffects {
    /// Whose operations may fail.
    pub scope: FaultScope,
    /// Whether exiting is a correct response of a target node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_exit: bool,
    /// Whether keys move from the first affected shard to the second.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub moves_keys: bool,
    /// Whether it is over once it has taken effect, such as a leader transfer. Any other fault may still get a heal.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_no_heal: bool,
    /// Whether its target nodes die when it takes effect. After a graceful stop, they may answer until they exit.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ends_nodes_at_once: bool,
    /// A few words for its kind, such as `network partition`, if they differ from the kind's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// The fault with its main parameter, such as `load × 3`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
}

/// The clients whose operations a fault may make fail.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FaultScope {
    /// All clients.
    #[default]
    System,
    /// The clients that use its target nodes, and those of the shards that these nodes lead or that lose their majority.
    Nodes,
    /// The sessions that it pauses, disconnects or restarts.
    Sessions,
    /// These client groups, such as `zone:europe`.
    Clients(BTreeSet<String>),
}

/// Why a node cannot answer clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Unreachable {
    /// All its processes have exited.
    Dead,
    /// All its threads are stopped.
    Frozen,
    /// Every link from clients to it is cut in at least one direction.
    CutOff,
}

/// A fault was confirmed to keep a node from answering clients, until its heal is requested.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeUnreachable {
    /// The system.
    pub system: String,
    /// The node.
    pub node: String,
    /// The fault's id.
    pub fault: String,
    /// What the fault did.
    pub why: Unreachable,
    /// When that was confirmed.
    pub at: Nanos,
    /// When the fault ends even without a heal.
    pub expires: Nanos,
}

/// A node's volatile disk lost power. Writes that the node made while it was starting are not counted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskPowerLoss {
    /// The system.
    pub system: String,
    /// The node.
    pub node: String,
    /// The fault's id.
    pub fault: String,
    /// When the power was cut.
    pub at: Nanos,
    /// When the node last wrote to the disk, if it ever did. Newly dirty mapped pages count as written at `at`.
    pub last_write: Option<Nanos>,
    /// The bytes that it has written in the whole run.
    pub bytes_written: u64,
}

/// Where a node found its data after it had lost power. Recorded at the end of the run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskRecovery {
    /// The system.
    pub system: String,
    /// The node.
    pub node: String,
    /// When this was recorded.
    pub at: Nanos,
    /// Whether it listed a directory of its disk, or opened a file there for reading.
    pub searched_disk: bool,
    /// Whether it read a file from its disk that it had changed since it first became ready.
    pub read_disk: bool,
    /// The largest such file that it read from outside its disk.
    pub outside_file: Option<String>,
    /// The bytes of all such files outside its disk.
    pub outside_bytes: u64,
    /// Why the search for such files was incomplete, such as `did not finish within 10s`.
    pub incomplete_search: Option<String>,
}

crate::register_event!(NodeUnreachable, "node_unreachable");
crate::register_event!(DiskPowerLoss, "disk_power_loss");
crate::register_event!(DiskRecovery, "disk_recovery");
