//! Checks for stale reads: a write is missing from a read that began after its acknowledgement, but appears in a later
//! read (the real-time order of linearizability: Herlihy and Wing, 1990). Reads during the load are incremental and
//! need to contain only the range that they requested.

use std::collections::BTreeMap;

use firedrill_core::base::{IdSet, LookupMap, Nanos, millis, sort_nearly_sorted};

use crate::{
    checks::{CheckAccumulator, Checker, Review, describe},
    window::{History, StoredRead, SystemView},
};

pub(crate) struct Stale;

impl Checker for Stale {
    fn name(&self) -> &'static str {
        "stale"
    }

    fn description(&self) -> &'static str {
        "a read contains every write acknowledged before it began"
    }

    fn evaluate(&self, _: &History, _: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no acknowledged write was covered by a read and present in a later one");
    }

    fn review<'a>(&self, _: &'a History, system: &'a SystemView) -> Option<Review<'a>> {
        let mut logs: BTreeMap<&str, (Vec<&StoredRead>, AckedWrites)> = BTreeMap::new();
        for read in system.reads.iter().filter(|r| r.complete) {
            logs.entry(&read.log).or_default().0.push(read);
        }
        logs.retain(|_, (reads, _)| reads.len() > 1);
        if logs.is_empty() {
            return None;
        }
        Some(Review::of_operations(
            logs,
            |logs, finished, _| {
                if let Some(item) = &finished.write
                    && let (Some(at), Some(position)) = (item.acked, item.position)
                    && let Some((_, acked)) = logs.get_mut(item.log.as_str())
                {
                    acked.by_position.push((position, item.item, at));
                }
            },
            move |logs, tally| {
                for (reads, acked) in logs.into_values() {
                    check_log(system, &acked.indexed(), &reads, tally);
                }
            },
        ))
    }
}

/// The acknowledged writes of one log.
#[derive(Default)]
struct AckedWrites {
    /// The position, item and acknowledgement time of each.
    by_position: Vec<(u64, u64, Nanos)>,
    /// The highest acknowledged position after each acknowledgement, in time order.
    furthest: Vec<(Nanos, u64)>,
}

impl AckedWrites {
    /// Sorts `by_position` and derives `furthest` from it.
    fn indexed(mut self) -> Self {
        sort_nearly_sorted(&mut self.by_position, |it| *it);
        self.furthest = self
            .by_position
            .iter()
            .map(|(position, _, at)| (*at, *position))
            .collect();
        sort_nearly_sorted(&mut self.furthest, |it| *it);
        self.furthest.dedup_by(|next, furthest| next.1 <= furthest.1);
        self
    }

    /// Returns the writes beyond position `after` that were acknowledged by `at`.
    fn required(&self, after: u64, at: Nanos) -> impl Iterator<Item = (u64, Nanos)> {
        let known = self.furthest.partition_point(|(acked, _)| *acked <= at);
        let last = self.furthest[..known].last().map_or(0, |it| it.1);
        let later = &self.by_position[self.by_position.partition_point(|it| it.0 <= after)..];
        let range = later.iter().take_while(move |it| it.0 <= last);
        range.filter(move |it| it.2 <= at).map(|it| (it.1, it.2))
    }
}

/// Checks the reads of one log. `reads` must be sorted by start time.
fn check_log(system: &SystemView, acked: &AckedWrites, reads: &[&StoredRead], tally: &mut CheckAccumulator) {
    let last_read: LookupMap<u64, Nanos> = reads
        .iter()
        .flat_map(|read| read.ids().map(|id| (id, read.began)))
        .collect();
    for read in reads {
        let contents: IdSet = read.ids().collect();
        for (item, at) in acked.required(read.after.unwrap_or(0), read.began) {
            // A write that no later read contains is lost or undecided, not stale.
            if last_read.get(&item).is_none_or(|began| *began <= read.began) {
                continue;
            }
            tally.add_assertions(1);
            if !contents.contains(item) {
                tally.violated(at, || {
                    let has = |later: &&&StoredRead| later.ids().any(|id| id == item);
                    let late = reads.iter().filter(|later| later.began > read.began).find(has);
                    let late = late.map_or(0.0, |later| millis(later.began.since(at)));
                    let message = describe::message_by_id(system, item);
                    format!(
                        "{message} was missing from the read at {} and appeared {late:.0} ms after its acknowledgement",
                        describe::timestamp(read.began)
                    )
                });
            }
        }
    }
}
