//! Judges a node's copy of a log against the final read.
//!
//! For example, if the final read has the acknowledged writes 1, 2 and 3, and `n2` returns 1 and 3, the copy of `n2` has the
//! defect [`CopyDefect::Missing`].

use std::collections::BTreeMap;

use firedrill_core::{
    history::{PathKind, PathsChecked, ReplicaRead},
    plan::{Guarantee, Order},
};

use super::{CommitStatus, Item, SystemView};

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
