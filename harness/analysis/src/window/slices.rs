//! Sums up finished operations between the changes of a run's timeline.
//!
//! While a run goes on, nobody knows which heal is the last one. So a sum is kept for each slice of time, and added up at the
//! end. For example, with a fault from 5 s to 8 s, the slices begin at 0, 5 and 8 s, and "after the last heal" is the third.

use std::ops::Range;

use firedrill_core::base::Nanos;

/// One `T` for each slice of time in which something was added.
#[derive(Clone, Debug, Default)]
pub(crate) struct Slices<T> {
    /// Each slice with its start, in order.
    list: Vec<(Nanos, T)>,
    /// The number of cuts up to the start of the last slice.
    passed: usize,
}

impl<T> Slices<T> {
    /// Returns the slice that contains `time`. `next` creates a slice from the one before it.
    ///
    /// `cuts` must be sorted, and `time` must not decrease from call to call. Cuts may be added after the last `time`.
    #[inline]
    pub(crate) fn at(&mut self, cuts: &[Nanos], time: Nanos, next: impl FnOnce(Option<&T>) -> T) -> &mut T {
        if self.list.is_empty() || cuts.get(self.passed).is_some_and(|cut| *cut <= time) {
            self.passed = cuts.partition_point(|cut| *cut <= time);
            let start = cuts[..self.passed].last().copied().unwrap_or_default();
            self.list.push((start, next(self.list.last().map(|(_, slice)| slice))));
        }
        let last = self.list.len() - 1;
        &mut self.list[last].1
    }

    /// Returns the slices that begin during `period`. They cover it exactly if both of its ends are cuts.
    pub(crate) fn during(&self, period: Range<Nanos>) -> impl DoubleEndedIterator<Item = &T> + Clone {
        let before = |at: Nanos| self.list.partition_point(|(start, _)| *start < at);
        let slices = &self.list[before(period.start)..before(period.end.max(period.start))];
        slices.iter().map(|(_, slice)| slice)
    }
}
