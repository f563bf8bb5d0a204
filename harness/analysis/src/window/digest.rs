//! Replaces old writes that went as planned by a digest, so that a `put` load needs no memory for each write.
//!
//! A write is *regular* if its first attempt was acknowledged with a position, and that position agrees with the order in which
//! its session sent its other writes. A block of such writes is forgotten after a minute, unless an irregular write ran at the
//! same time. What remains is the range of their ids, and the sum of a hash of each write's id, log, author, body and position.
//!
//! The entries of the final reads that have those ids are summed in the same way. If the sums are equal, each forgotten write is
//! stored once, unchanged and in order, so it violates no check. Otherwise the history is read again without
//! forgetting, and the checkers find the counterexample.
//!
//! For example, of 60 million writes with a failover after the first million, the checkers see those near the failover and those
//! of the last minute. The others are two ranges of ids.

use std::{collections::VecDeque, ops::Range, time::Duration};

use firedrill_core::{
    base::{IdSet, LookupMap, Nanos},
    history::{ReadBack, ReadItem},
};

/// Writes are kept for this long, so a short run never needs a second pass.
pub(super) const KEPT_FOR: Duration = Duration::from_secs(60);
/// A write that takes longer than this cannot be compared with those that overtook it, and so is irregular.
const OVERTAKEN_MAX: Duration = Duration::from_secs(1);

/// A hash of a multiset of entries: their number, and the sum of their hashes (Clarke et al., "Incremental multiset hash
/// functions", ASIACRYPT 2003). It guards against accidents, not against a system that forges a collision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Sum {
    pub(super) count: u64,
    hashes: u64,
}

impl Sum {
    /// Adds an entry of the log whose [`Name::id`](super::Name::id) is `log`.
    pub(super) fn add(&mut self, log: u32, entry: &ReadItem) {
        let fields = [
            entry.item.unwrap_or(0),
            log.into(),
            entry.author,
            entry.hash,
            entry.position,
        ];
        let hash = xxhash_rust::xxh3::xxh3_64(fields.map(u64::to_le_bytes).as_flattened());
        self.merge(Self { count: 1, hashes: hash });
    }

    const fn merge(&mut self, other: Self) {
        self.count += other.count;
        self.hashes = self.hashes.wrapping_add(other.hashes);
    }
}

/// The latest regular writes of one session to one log, sorted by position.
#[derive(Clone, Debug, Default)]
struct SenderOrder {
    recent: VecDeque<Placed>,
    has_dropped: bool,
}

#[derive(Clone, Copy, Debug)]
struct Placed {
    position: u64,
    acked: Nanos,
    /// The latest send time of this write and of all at earlier positions.
    latest_sent: Nanos,
}

impl SenderOrder {
    /// Adds a write, unless it may be out of order: after a write that was sent once it had been acknowledged, or before one
    /// that had been acknowledged when it was sent.
    fn add(
        &mut self,
        position: u64,
        Range {
            start: sent,
            end: acked,
        }: Range<Nanos>,
    ) -> bool {
        let place = self.recent.partition_point(|it| it.position < position);
        let sent_before = place.checked_sub(1).map(|index| self.recent[index].latest_sent);
        let is_too_early = (place == 0 && self.has_dropped) || self.recent.range(place..).any(|it| it.acked < sent);
        if is_too_early || sent_before > Some(acked) {
            return false;
        }
        self.recent
            .range_mut(place..)
            .for_each(|it| it.latest_sent = it.latest_sent.max(sent));
        let latest_sent = sent.max(sent_before.unwrap_or_default());
        self.recent.insert(
            place,
            Placed {
                position,
                acked,
                latest_sent,
            },
        );
        while self
            .recent
            .get(1)
            .is_some_and(|it| it.acked.plus(OVERTAKEN_MAX) < acked)
        {
            self.recent.pop_front();
            self.has_dropped = true;
        }
        true
    }
}

/// Consecutive ids whose writes are forgotten.
#[derive(Clone, Debug)]
struct Forgotten {
    ids: Range<u64>,
    /// From the earliest time at which one was scheduled or sent to the last acknowledgement.
    during: Range<Nanos>,
}

/// What remains of the forgotten writes of one system.
#[derive(Clone, Debug, Default)]
pub(super) struct WriteDigest {
    /// Sorted by id.
    forgotten: Vec<Forgotten>,
    written: Sum,
    read: Sum,
    /// Whether a read may have a defect that equal sums do not rule out, such as a wrong order.
    has_doubt: bool,
    /// The logs that have been read.
    logs_read: IdSet,
    /// By session and log.
    orders: LookupMap<(u64, u32), SenderOrder>,
    /// The irregular writes, and the times in which any ran.
    irregular: IdSet,
    irregular_times: Vec<Range<Nanos>>,
}

fn overlap(a: &Range<Nanos>, b: &Range<Nanos>) -> bool {
    a.start <= b.end && b.start <= a.end
}

impl WriteDigest {
    /// Takes a write that ran `during` some time, with its position if its only attempt was acknowledged. Returns whether the
    /// write is regular.
    pub(super) fn add_write(
        &mut self,
        item: u64,
        session_and_log: (u64, u32),
        during: Range<Nanos>,
        position: Option<u64>,
    ) -> bool {
        if position.is_some_and(|it| self.orders.entry(session_and_log).or_default().add(it, during.clone())) {
            return true;
        }
        self.irregular.insert(item);
        match self.irregular_times.last_mut() {
            Some(last) if during.start <= last.end.plus(OVERTAKEN_MAX) => {
                *last = last.start.min(during.start)..last.end.max(during.end)
            }
            _ => self.irregular_times.push(during),
        }
        false
    }

    /// Takes over the writes among `ids`, which ran `during` some time and add up to `sum`. Returns `false`, and changes nothing,
    /// if an irregular write ran at the same time.
    pub(super) fn take_over(&mut self, ids: Range<u64>, during: Range<Nanos>, sum: Sum) -> bool {
        if self.range_of(ids.start).is_some() || self.irregular_times.iter().any(|it| overlap(it, &during)) {
            return false;
        }
        self.written.merge(sum);
        let place = self.forgotten.partition_point(|it| it.ids.start < ids.start);
        match self.forgotten[..place].last_mut().filter(|it| it.ids.end == ids.start) {
            Some(last) => {
                (last.ids.end, last.during) = (
                    ids.end,
                    last.during.start.min(during.start)..last.during.end.max(during.end),
                )
            }
            None => self.forgotten.insert(place, Forgotten { ids, during }),
        }
        true
    }

    fn range_of(&self, id: u64) -> Option<&Forgotten> {
        let next = self.forgotten.partition_point(|it| it.ids.end <= id);
        self.forgotten.get(next).filter(|it| it.ids.start <= id)
    }

    /// Returns the number of forgotten writes.
    pub(super) const fn count(&self) -> u64 {
        self.written.count
    }

    /// Returns whether a forgotten write may have this id.
    pub(super) fn may_have(&self, id: u64) -> bool {
        self.range_of(id).is_some()
    }

    /// Returns whether a forgotten write may have been scheduled during `period`.
    pub(super) fn may_have_any_in(&self, period: &Range<Nanos>) -> bool {
        !period.is_empty() && self.forgotten.iter().any(|it| overlap(&it.during, period))
    }

    /// Adds the forgotten writes in a read of the log `log` to the sum, and returns the other entries. `kept` returns when a
    /// write that is not forgotten ran, and the position that it was given.
    pub(super) fn add_read(
        &mut self,
        read: &ReadBack,
        log: u32,
        kept: impl Fn(u64) -> Option<(Range<Nanos>, Option<u64>)>,
    ) -> Vec<ReadItem> {
        // The sum cannot tell which of two reads had an entry.
        let is_only_full_read = self.logs_read.insert(log.into()) && read.complete && read.after.is_none();
        self.has_doubt |= !is_only_full_read || !read.items.is_sorted_by(|a, b| a.position < b.position);
        // Of the entries so far: the latest send of an irregular write, and the latest time of a forgotten one.
        let (mut irregular_sent, mut forgotten_until, mut others) = (Nanos(0), Nanos(0), Vec::new());
        for entry in &read.items {
            let write = entry.item.and_then(|item| Some((item, kept(item)?)));
            if let Some(range) = entry
                .item
                .filter(|_| write.is_none())
                .and_then(|item| self.range_of(item))
            {
                forgotten_until = forgotten_until.max(range.during.end);
                self.has_doubt |= range.during.start < irregular_sent;
                self.read.add(log, entry);
                continue;
            }
            match write {
                Some((item, (_, position))) if position == Some(entry.position) && !self.irregular.contains(item) => {}
                Some((_, (during, _))) => {
                    irregular_sent = irregular_sent.max(during.start);
                    self.has_doubt |= during.end < forgotten_until;
                }
                None => self.has_doubt = true,
            }
            others.push(entry.clone());
        }
        others
    }

    /// Returns whether the reads so far show that nothing is wrong with any forgotten write.
    pub(super) fn is_confirmed(&self) -> bool {
        self.written == self.read && !self.has_doubt
    }
}
