//! What the checks after the load showed: the markers of a `send` load, and the reads through each node.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{CommitStatus, CustomEvent, Item, SystemView};
use crate::{
    base::Nanos,
    plan::{Guarantee, Order},
};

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

/// How a node's copy of a log breaks the system's guarantee.
#[derive(Clone, Debug)]
pub enum CopyDefect<'a> {
    /// It lacks this acknowledged write, and `count` in all.
    Missing {
        /// The first of those writes.
        first: Box<Item<'a>>,
        /// Their number.
        count: usize,
    },
    /// It lacks this many of the markers that were acknowledged after the load.
    MissingMarkers(usize),
    /// It has such a marker too often, or in the wrong place. The text says how, such as `stored twice`.
    MisplacedMarker(&'a str),
    /// It has an entry that no client wrote to this log. The value is the item's id, if the body has one.
    Foreign(Option<u64>),
    /// It has this item more often than the final read, although the guarantee allows no duplicates.
    Duplicate(u64),
    /// It has this item, although every attempt to write it failed.
    Aborted(u64),
    /// Its order differs although the guarantee includes a total order, or it breaks the guaranteed order of a sender.
    Reordered,
}

impl SystemView {
    /// Returns the most serious defect of a node's copy. A write with an unknown outcome may be in any copy, or in none.
    #[must_use]
    pub fn defect_of<'a>(&'a self, read: &'a ReplicaRead) -> Option<CopyDefect<'a>> {
        let guarantee = self.guarantee.unwrap_or(Guarantee::STRICTEST);
        let mut missing = read
            .missing
            .iter()
            .filter_map(|id| self.item(*id))
            .filter(|it| it.acked.is_some() && it.log.as_str() == read.log);
        if let Some(first) = missing.next() {
            let (first, count) = (Box::new(first), 1 + missing.count());
            return Some(CopyDefect::Missing { first, count });
        }
        if read.missing_markers > 0 {
            return Some(CopyDefect::MissingMarkers(read.missing_markers));
        }
        let belongs = |id: u64| self.item(id).is_some_and(|it| it.log.as_str() == read.log);
        if let Some(id) = read.extra.iter().find(|id| !id.is_some_and(belongs)) {
            return Some(CopyDefect::Foreign(*id));
        }
        let mut extra = read.extra.iter().flatten().copied();
        let has_failed = |id: &u64| {
            self.item(*id)
                .is_some_and(|it| it.commit_status == CommitStatus::Failed)
        };
        if let Some(id) = extra.clone().find(has_failed).filter(|_| self.late_write.is_none()) {
            return Some(CopyDefect::Aborted(id));
        }
        let duplicate = extra.find(|id| self.is_stored(*id) && !guarantee.allows_duplicates);
        let is_reordered = match guarantee.order {
            Order::Any => false,
            Order::PerSender => self.breaks_sender_order(&read.reordered),
            Order::Total => !read.reordered.is_empty(),
        };
        duplicate
            .map(CopyDefect::Duplicate)
            .or(is_reordered.then_some(CopyDefect::Reordered))
            .or(read.marker_defect.as_deref().map(CopyDefect::MisplacedMarker))
    }

    /// Returns whether an item follows one that its session sent only after the item had been acknowledged.
    fn breaks_sender_order(&self, items: &[u64]) -> bool {
        let mut last_sent = BTreeMap::new();
        items.iter().filter_map(|id| self.item(*id)).any(|item| {
            let sent = last_sent.entry(item.session).or_insert(item.sent);
            *sent = item.sent.max(*sent);
            item.acked.is_some_and(|acked| acked < *sent)
        })
    }

    /// Returns the check of this kind of paths, if the run had one.
    #[must_use]
    pub fn paths_checked(&self, kind: PathKind) -> Option<&PathsChecked> {
        self.events::<PathsChecked>().find(|it| it.kind == kind)
    }
}

impl CustomEvent for PathsChecked {
    fn at(&self) -> Nanos {
        self.at
    }

    fn system(&self) -> &str {
        &self.system
    }
}

impl CustomEvent for ReplicaRead {
    fn at(&self) -> Nanos {
        self.at
    }

    fn system(&self) -> &str {
        &self.system
    }
}

crate::register_payload!(ReplicaRead as CustomEvent, "replica_read");
crate::register_payload!(PathsChecked as CustomEvent, "paths_checked");
