//! What the check after a `put`, `register` or `request` load showed: whether each node still takes each kind of traffic.

use serde::{Deserialize, Serialize};

use crate::base::{Class, Nanos};

/// Each kind of traffic was sent through each serving node after the load had ended. Such a pair is a path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrafficChecked {
    /// The system.
    pub system: String,
    /// When the check ended.
    pub at: Nanos,
    /// The number of paths that work.
    pub working: u64,
    /// The number of paths without a result, because the system was too slow or did not answer at all.
    pub undecided: u64,
    /// The other paths. The analysis decides which of them are defects.
    pub failed: Vec<FailedTraffic>,
}

/// A kind of traffic that a node kept refusing, or acknowledged and then mishandled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedTraffic {
    /// `put`, `register` or `request`.
    pub class: Class,
    /// The log of a put, or the shard of a register. Empty if there is neither.
    pub key: String,
    /// The node. `None` if the client chooses the nodes.
    pub node: Option<String>,
    /// The last error, such as `acknowledged but not delivered`.
    pub error: String,
    /// How it failed.
    pub failure: TrafficFailure,
}

/// How a kind of traffic failed on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TrafficFailure {
    /// The node acknowledged a write, which was then lost, doubled or filed under another key. Or it keeps a connection open that no longer works.
    Mishandled,
    /// The node refused it, and another node took it. That is normal where only a leader takes writes.
    TakenElsewhere,
    /// Every node refused it.
    TakenNowhere,
}

crate::register_event!(TrafficChecked, "traffic_checked");
