//! Helpers for the checkers of delivery and read marks.

use std::collections::BTreeMap;

use firedrill_analysis::window::{Attempt, SystemView};
use firedrill_core::{base::Nanos, history::Outcome};

use crate::history::{ChatSubject, Marks, group_changes};

/// An attempt to send a receipt.
pub(crate) struct ReceiptAttempt<'a> {
    pub(crate) attempt: Attempt<'a>,
    pub(crate) log: &'a str,
    pub(crate) user: u64,
    /// The position that the user claims to have read.
    pub(crate) read: u64,
    /// The marks in the response, if the attempt succeeded.
    pub(crate) marks: Option<Marks>,
}

/// Returns all receipt attempts in the order recorded.
pub(crate) fn receipt_attempts(system: &SystemView) -> impl Iterator<Item = ReceiptAttempt<'_>> {
    system
        .attempts_with_subject()
        .filter_map(|attempt| match attempt.subject.get::<ChatSubject>()? {
            ChatSubject::Receipt {
                log, user, read, marks, ..
            } => Some(ReceiptAttempt {
                attempt,
                log,
                user: *user,
                read: *read,
                marks: marks.filter(|_| attempt.outcome == Outcome::Ok),
            }),
            _ => None,
        })
}

/// The contents of a log according to its complete final read.
#[derive(Debug, Default)]
pub(crate) struct FinalLog {
    /// The positions of all messages.
    all: Vec<u64>,
    /// Message positions by author.
    by_author: BTreeMap<u64, Vec<u64>>,
    /// Item ids by position.
    items: BTreeMap<u64, u64>,
    /// The last position, including membership changes.
    pub(crate) last: u64,
}

impl FinalLog {
    /// Indexes every log that has a complete final read.
    pub(crate) fn of(system: &SystemView) -> BTreeMap<&str, Self> {
        let reads = system.final_reads().into_iter();
        let contents = reads.map(|(log, read)| {
            let mut contents = Self::default();
            for found in read.items() {
                contents.all.push(found.position);
                contents.by_author.entry(found.author).or_default().push(found.position);
                contents.items.extend(found.item.map(|item| (found.position, item)));
            }
            contents.all.sort_unstable();
            contents.by_author.values_mut().for_each(|own| own.sort_unstable());
            let changed = group_changes(read).map(|change| change.position).max();
            contents.last = contents.all.last().copied().max(changed).unwrap_or(0);
            (log, contents)
        });
        contents.collect()
    }

    /// Counts the messages in `after + 1..=through` that `user` did not write.
    pub(crate) fn count_from_others(&self, user: u64, after: u64, through: u64) -> u64 {
        let count_in_range = |positions: &[u64]| {
            let upto = |bound: u64| positions.partition_point(|position| *position <= bound);
            upto(through).saturating_sub(upto(after)) as u64
        };
        let own = self.by_author.get(&user).map_or(0, |own| count_in_range(own));
        count_in_range(&self.all) - own
    }

    /// Returns the id of the item at `position`.
    pub(crate) fn message_at(&self, position: u64) -> Option<u64> {
        self.items.get(&position).copied()
    }
}

/// The running maximum of a time series.
#[derive(Debug, Default)]
pub(crate) struct RunningMax(Vec<(Nanos, u64)>);

impl RunningMax {
    /// Computes the running maximum of unsorted `(time, value)` pairs.
    pub(crate) fn of(mut values: Vec<(Nanos, u64)>) -> Self {
        values.sort_unstable();
        let mut max = 0;
        for (_, value) in &mut values {
            max = max.max(*value);
            *value = max;
        }
        Self(values)
    }

    /// Returns the maximum at or before `at`, or `None` if there is no value yet.
    pub(crate) fn at_or_before(&self, at: Nanos) -> Option<u64> {
        let before = self.0.partition_point(|(time, _)| *time <= at);
        self.0[..before].last().map(|(_, value)| *value)
    }

    /// Returns the maximum strictly before `at`, or `None` if there is no value yet.
    pub(crate) fn before(&self, at: Nanos) -> Option<u64> {
        let before = self.0.partition_point(|(time, _)| *time < at);
        self.0[..before].last().map(|(_, value)| *value)
    }
}
