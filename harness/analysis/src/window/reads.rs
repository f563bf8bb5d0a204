//! What the harness's own reads found.

use std::{collections::BTreeMap, ptr};

use firedrill_core::{
    base::{IdSet, LookupMap, LookupSet, Nanos},
    history::{Custom, CustomChange, LateAck, ReadBack},
};

use super::{Name, SystemView, missed::Missed, table::Packed};

/// The number of entries that are packed together.
const CHUNK: usize = 1024;

/// A [`ReadBack`] in packed form, which documents the fields. Hashes are checked as it arrives, and not kept.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "the event documents the fields")]
pub struct StoredRead {
    pub began: Nanos,
    pub ended: Nanos,
    pub log: Name,
    pub complete: bool,
    pub after: Option<u64>,
    pub changes: Vec<Custom<dyn CustomChange>>,
    chunks: Vec<Packed<4>>,
    /// The flag of its system, if the entries of forgotten writes are left out.
    pub(super) missed: Option<Missed>,
}

/// An entry of a [`StoredRead`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Found {
    /// Position in the log.
    pub position: u64,
    /// The author reported by the service.
    pub author: u64,
    /// The item id found in the body, or `None` if the body was unreadable.
    pub item: Option<u64>,
    /// Whether an earlier entry of the read has the same item.
    pub is_repeat: bool,
}

impl StoredRead {
    pub(super) fn new(read: &ReadBack, log: Name) -> Self {
        let mut seen = IdSet::default();
        let chunks = read.items.chunks(CHUNK).map(|chunk| {
            let rows = chunk.iter().map(|it| {
                let kind = it.item.map_or(0, |item| 2 - u64::from(seen.insert(item)));
                [it.position, it.author, it.item.unwrap_or(0), kind]
            });
            Packed::new(&rows.collect::<Vec<_>>())
        });
        Self {
            began: read.began,
            ended: read.ended,
            log,
            complete: read.complete,
            after: read.after,
            changes: read.changes.clone(),
            chunks: chunks.collect(),
            missed: None,
        }
    }

    /// Returns the entries, in log order.
    pub fn items(&self) -> impl Iterator<Item = Found> + Clone {
        self.missed.iter().for_each(|it| it.set_if(true));
        self.kept_items()
    }

    /// Like [`StoredRead::items`], without the writes that a digest stands for.
    pub(crate) fn kept_items(&self) -> impl Iterator<Item = Found> + Clone {
        self.chunks().flatten()
    }

    pub(super) fn chunks(&self) -> impl Iterator<Item = impl Iterator<Item = Found> + Clone> + Clone {
        self.chunks.iter().map(|chunk| {
            chunk.rows().map(|[position, author, item, kind]| Found {
                position,
                author,
                item: (kind > 0).then_some(item),
                is_repeat: kind == 2,
            })
        })
    }

    /// Returns the item ids in log order, each once.
    pub fn ids(&self) -> impl Iterator<Item = u64> + Clone {
        self.items().filter(|it| !it.is_repeat).filter_map(|it| it.item)
    }

    /// Returns whether it covers the whole log.
    #[must_use]
    pub const fn is_full(&self) -> bool {
        self.complete && self.after.is_none()
    }
}

/// What reads and late responses add to the knowledge about items.
#[derive(Clone, Debug, Default)]
pub(super) struct ReadEvidence {
    /// The time and position of the first read of an item in a log, unless a response had already settled both.
    pub(super) first_reads: LookupMap<(u64, u32), (Nanos, u64)>,
    /// The positions in the final reads that no response reported.
    pub(super) positions: LookupMap<u64, u64>,
    pub(super) late_acks: LookupMap<u64, Nanos>,
    /// The items that are in the final read of their own log.
    pub(super) stored: IdSet,
    /// The other ids in the final reads, each with its log.
    pub(super) misplaced: LookupSet<(u64, u32)>,
}

impl SystemView {
    /// Returns the last complete full read of each log.
    #[must_use]
    pub fn final_reads(&self) -> BTreeMap<&str, &StoredRead> {
        let full = self.reads.iter().filter(|read| read.is_full());
        full.map(|read| (read.log.as_str(), read)).collect()
    }

    /// Returns the incremental, incomplete and superseded reads, by start time.
    pub fn other_reads(&self) -> impl Iterator<Item = &StoredRead> {
        let finals = self.final_reads();
        let is_final = move |read: &StoredRead| finals.get(read.log.as_str()).is_some_and(|it| ptr::eq(*it, read));
        self.reads.iter().filter(move |read| !is_final(read))
    }

    /// Returns whether the run wrote this item, and the final read of its log has it. Needs a finished history.
    #[must_use]
    pub fn is_stored(&self, item: u64) -> bool {
        let is_stored = self.evidence.stored.contains(item);
        self.missed.set_if(!is_stored && self.operations.digest.may_have(item));
        is_stored
    }

    /// Returns whether the final read of `log` has this id, although the run did not write it to that log. Needs a
    /// finished history.
    #[must_use]
    pub fn is_misplaced(&self, item: u64, log: &Name) -> bool {
        self.evidence.misplaced.contains(&(item, log.id()))
    }
}

impl SystemView {
    /// Returns the time of each late acknowledgement that the final reads must reflect, by item.
    pub(super) fn find_late_acks(&self) -> LookupMap<u64, Nanos> {
        let reads = self.final_reads();
        // A read need not see a write that is acknowledged while it runs.
        let precedes_read = |ack: &&LateAck| {
            let read = self.item(ack.item).and_then(|item| reads.get(item.log.as_str()));
            read.is_none_or(|read| ack.at <= read.began)
        };
        let acks = self.events::<LateAck>().filter(precedes_read);
        acks.map(|ack| (ack.item, ack.at)).collect()
    }
}
