//! What the checks after the load showed: the markers of a `send` load, and the reads through each node.

use serde::{Deserialize, Serialize};

use crate::base::Nanos;

/// Which paths a [`PathsChecked`] covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PathKind {
    /// To each session, on the connection that it had when the load ended.
    ToSession,
    /// From each node to each node, for each kind of traffic that the load sent between them.
    BetweenNodes,
    /// From the senders of those markers into the history that the system stores for each inbox, as often and in the
    /// order that the guarantee allows.
    IntoStorage,
    /// To sessions that were offline when the marker was acknowledged, and then logged in again.
    ToOfflineSession,
    /// To each member of each consumer group, if the system may lose messages.
    ToGroupMember,
    /// The arrivals of those markers: only at subscribers, with the right sender, and as often and in the order that the
    /// guarantee allows. `broken` lists the recipients at which that did not hold.
    AsSent,
}

/// Markers were sent along paths after the load had ended. A path is one sender and one inbox.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathsChecked {
    /// The system.
    pub system: String,
    /// When the check ended.
    pub at: Nanos,
    /// Which paths it covers.
    pub kind: PathKind,
    /// The number of paths whose marker reached every recipient.
    pub working: u64,
    /// The number of paths without a result, because the check ran out of time or a session could not log in.
    pub undecided: u64,
    /// The recipients that no marker reached. The list is cut off at 1,000.
    pub broken: Vec<BrokenPath>,
}

/// A recipient that got no marker from a sender.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokenPath {
    /// The inbox, such as `inbox:u7` or `inbox:t1`.
    pub inbox: String,
    /// The recipient's account, or the sender's for [`PathKind::IntoStorage`].
    pub user: u64,
    /// Its device.
    pub device: u32,
    /// The sender's node. `None` if the client chooses the nodes.
    pub from: Option<String>,
    /// The recipient's node. `None` if the client chooses the nodes, or if the recipient is a consumer group.
    pub to: Option<String>,
    /// Why the last marker failed, such as `acknowledged but not delivered`.
    pub error: String,
    /// Whether the system acknowledged none of the path's markers.
    pub is_refused: bool,
}

/// After the final read of a log, one node was asked for the same log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaRead {
    /// The system.
    pub system: String,
    /// When the last attempt ended.
    pub at: Nanos,
    /// The log or inbox.
    pub log: String,
    /// The node that was asked.
    pub node: String,
    /// The items that the final read or another node returned, and that this node did not, or returned with another body.
    pub missing: Vec<u64>,
    /// The number of acknowledged markers that the final read returned, and that this node did not.
    #[serde(default)]
    pub missing_markers: usize,
    /// How a marker in this node's copy breaks the guarantee, such as `stored twice`. `None` if no marker does.
    #[serde(default)]
    pub marker_defect: Option<String>,
    /// The items that it returned more often than the final read did. `None` stands for a body without an item's id.
    pub extra: Vec<Option<u64>>,
    /// The items of both reads in this node's order. Empty if that is the order of the final read.
    pub reordered: Vec<u64>,
    /// Why the node could not be read, if it could not. The lists are then empty.
    pub error: Option<String>,
}

crate::register_event!(ReplicaRead, "replica_read");
crate::register_event!(PathsChecked, "paths_checked");
