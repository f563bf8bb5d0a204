//! Counts the operations of each class and shard in any period between two changes of the timeline.
//!
//! For example, `liveness` asks whether each shard had a success between the last heal and the end of the load.

use std::{collections::BTreeMap, ops::Range};

use firedrill_core::{
    base::{LookupMap, Nanos},
    history::{Class, Outcome},
};

use super::{History, LogicalOp, Name, Slices, SystemView};

/// A number of operations, and how many of them were acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OperationCount {
    /// Operations scheduled.
    pub all: u64,
    /// Operations acknowledged.
    pub ok: u64,
}

/// The counts of each slice, by the labels of an operation's first attempt.
#[derive(Clone, Debug, Default)]
pub(super) struct OperationCounts(Slices<LookupMap<u32, OperationCount>>);

impl OperationCounts {
    pub(super) fn add(&mut self, history: &History, operation: &LogicalOp<'_>) {
        let slice = self
            .0
            .at(&history.changes, operation.intended, |_| LookupMap::default());
        let count = slice.entry(operation.labels).or_default();
        count.all += 1;
        count.ok += u64::from(operation.outcome == Outcome::Ok);
    }
}

impl SystemView {
    /// Counts the operations that were scheduled during `period`, by class and shard. Both ends of `period` must be among
    /// [`History::changes`], or the ends of the run. Needs a finished history.
    #[must_use]
    pub fn count_operations(&self, period: Range<Nanos>) -> BTreeMap<(Class, &Name), OperationCount> {
        let mut sums = BTreeMap::<_, OperationCount>::new();
        self.counts.0.during(period).flatten().for_each(|(labels, count)| {
            let labels = self.operations.labels(*labels);
            let sum = sums.entry((labels.class, &labels.shard)).or_default();
            (sum.all, sum.ok) = (sum.all + count.all, sum.ok + count.ok);
        });
        sums
    }
}
