//! Indexes the samples of one class and client group, so that an episode costs time only for the samples in it.

use std::time::Duration;

use firedrill_core::base::{Nanos, sort_nearly_sorted};

use crate::metrics::recovery::sample::Sample;

/// The number of samples for which one latest completion is stored.
const BLOCK: usize = 64;

/// Samples that are sorted by `intended`, and their other orders.
pub(crate) struct SampleIndex<'a> {
    pub(crate) all: &'a [Sample<'a>],
    /// The latest completion in each block of samples, and in all blocks up to it.
    latest_done: Vec<(Nanos, Nanos)>,
    /// Indexes of the successes, sorted by `done`.
    successes: Vec<u32>,
    /// Indexes of all samples, sorted by `sent`.
    by_sent: Vec<u32>,
    lag_max: Duration,
}

impl<'a> SampleIndex<'a> {
    pub(crate) fn new(all: &'a [Sample<'a>]) -> Self {
        let latest_done = all.chunks(BLOCK).scan(Nanos(0), |so_far, block| {
            let own = block.iter().map(|s| s.done).max()?;
            *so_far = own.max(*so_far);
            Some((own, *so_far))
        });
        let mut by_sent: Vec<u32> = (0..).take(all.len()).collect();
        let mut successes: Vec<u32> = by_sent
            .iter()
            .copied()
            .filter(|index| all[*index as usize].ok)
            .collect();
        sort_nearly_sorted(&mut by_sent, |index| all[*index as usize].sent);
        sort_nearly_sorted(&mut successes, |index| all[*index as usize].done);
        Self {
            all,
            latest_done: latest_done.collect(),
            successes,
            by_sent,
            lag_max: all.iter().map(|s| s.lag).max().unwrap_or_default(),
        }
    }

    /// Returns the number of samples scheduled before `at`.
    pub(crate) fn count_before(&self, at: Nanos) -> usize {
        self.all.partition_point(|s| s.intended < at)
    }

    /// Returns an index before which all samples completed before `at`.
    pub(crate) fn first_open(&self, at: Nanos) -> usize {
        (self.latest_done.partition_point(|(_, so_far)| *so_far < at) * BLOCK).min(self.all.len())
    }

    /// Returns the samples that were scheduled before `to` and completed at or after `from`, in order.
    pub(crate) fn overlapping(&self, from: Nanos, to: Nanos) -> impl Iterator<Item = &'a Sample<'a>> {
        let blocks = self.all[..self.count_before(to)].chunks(BLOCK).zip(&self.latest_done);
        let open = blocks
            .skip(self.first_open(from) / BLOCK)
            .filter(move |(_, (own, _))| *own >= from);
        open.flat_map(|(block, _)| block).filter(move |s| s.done >= from)
    }

    /// Returns the successes that completed at or after `from`, in that order.
    pub(crate) fn successes_from(&self, from: Nanos) -> impl ExactSizeIterator<Item = &'a Sample<'a>> {
        let first = self.successes.partition_point(|index| self.at(*index).done < from);
        self.successes[first..].iter().map(|index| self.at(*index))
    }

    /// Counts the successes that would have completed before `edge` without harness lag.
    pub(crate) fn delayed_across(&self, edge: Nanos) -> usize {
        let near = self
            .successes_from(edge)
            .take_while(|s| s.done <= edge.plus(self.lag_max));
        near.filter(|s| s.done.minus(s.lag) < edge).count()
    }

    /// Returns the samples that were sent before `at`, the latest first.
    pub(crate) fn sent_before(&self, at: Nanos) -> impl Iterator<Item = &'a Sample<'a>> {
        let end = self.by_sent.partition_point(|index| self.at(*index).sent < at);
        self.by_sent[..end].iter().rev().map(|index| self.at(*index))
    }

    fn at(&self, index: u32) -> &'a Sample<'a> {
        &self.all[index as usize]
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::metrics::recovery::tests::{at, sample};

    proptest! {
        #[test]
        fn queries_agree_with_a_scan(
            latencies in prop::collection::vec((prop_oneof![20 => 0..5_u64, 1 => 0..400_u64], any::<bool>()), 0..400),
            from in 0..450_u64,
            length in 0..100_u64,
        ) {
            let late = |(ms, (latency, ok))| Sample {
                sent: at(ms + latency / 2),
                lag: Duration::from_millis(latency / 3),
                ..sample(ms, latency, ok)
            };
            let all: Vec<_> = (0..).zip(latencies).map(late).collect();
            let (index, from, to) = (SampleIndex::new(&all), at(from), at(from + length));
            prop_assert!(index.overlapping(from, to).eq(all.iter().filter(|s| s.intended < to && s.done >= from)));
            prop_assert!(all[..index.first_open(from)].iter().all(|s| s.done < from));
            let successes = all.iter().filter(|s| s.ok && s.done >= from);
            prop_assert_eq!(index.successes_from(from).len(), successes.clone().count());
            prop_assert_eq!(index.delayed_across(from), successes.filter(|s| s.done.minus(s.lag) < from).count());
            let last_sent = all.iter().map(|s| s.sent).filter(|sent| *sent < from).max();
            prop_assert_eq!(index.sent_before(from).next().map(|s| s.sent), last_sent);
        }
    }
}
