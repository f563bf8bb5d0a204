//! Checks for stale reads: a write is missing from a read that began after its acknowledgement, but appears in a later
//! read (the real-time order of linearizability: Herlihy and Wing, 1990). Reads during the load are incremental and
//! need to contain only the range that they requested.

use std::collections::BTreeMap;

use firedrill_core::{
    base::{Nanos, millis, sort_nearly_sorted},
    history::{History, ReadBack, SystemView},
};

use crate::{CheckAccumulator, Checker, describe, item_table::ItemSequence};

pub(crate) struct Stale;

impl Checker for Stale {
    fn name(&self) -> &'static str {
        "stale"
    }

    fn description(&self) -> &'static str {
        "a read contains every write acknowledged before it began"
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no acknowledged write was covered by a read and present in a later one");
        let mut logs: BTreeMap<&str, (Vec<&ReadBack>, AckedWrites)> = BTreeMap::new();
        for read in system.reads.iter().filter(|r| r.complete) {
            logs.entry(&read.log).or_default().0.push(read);
        }
        logs.retain(|_, (reads, _)| reads.len() > 1);
        if logs.is_empty() {
            return;
        }
        for item in system.items.values() {
            if let (Some(at), Some(position)) = (item.acked, item.position)
                && let Some((_, acked)) = logs.get_mut(item.log.as_str())
            {
                acked.by_position.push((position, item.item, at));
            }
        }
        let mut sets = [(); 2].map(|()| ItemSequence::new(&system.items));
        for (reads, acked) in logs.into_values() {
            check_log(system, &acked.indexed(), &reads, &mut sets, tally);
        }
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

/// Checks the reads of one log. `reads` must be sorted by start time. The two sets are scratch space.
fn check_log(
    system: &SystemView,
    acked: &AckedWrites,
    reads: &[&ReadBack],
    [contents, later]: &mut [ItemSequence<'_>; 2],
    tally: &mut CheckAccumulator,
) {
    // Filled from the last read backwards, so the items of all reads after a given one form a prefix.
    later.clear();
    let mut count_from = vec![0; reads.len() + 1];
    for (number, read) in reads.iter().enumerate().rev() {
        let ids = read.items.iter().filter_map(|found| found.item);
        count_from[number] = count_from[number + 1] + ids.filter(|id| later.insert(*id)).count();
    }
    for read in reads {
        let in_later_reads = count_from[reads.partition_point(|other| other.began <= read.began)];
        contents.reset(read.items.iter().filter_map(|found| found.item));
        for (item, at) in acked.required(read.after.unwrap_or(0), read.began) {
            // A write that no later read contains is lost or undecided, not stale.
            if later.index_of(item).is_none_or(|index| index >= in_later_reads) {
                continue;
            }
            tally.add_assertions(1);
            if contents.index_of(item).is_none() {
                tally.violated(at, || {
                    let has = |later: &&&ReadBack| later.items.iter().any(|found| found.item == Some(item));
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
