//! Order statistics of durations in bounded memory.
//!
//! A few values are kept as they are. Many are counted in bins whose width grows with the value, as in HdrHistogram. For
//! example, with 10 bits the median of a million latencies is known to be between 2.001 and 2.002 ms.

use std::time::Duration;

use firedrill_core::base::Nanos;

/// A multiset of durations. It is exact up to 4 × 2^`BITS` values, and then accurate to one part in 2^`BITS`.
#[derive(Clone, Debug, Default)]
pub struct Quantiles<const BITS: u32 = 10> {
    /// In nanoseconds. Empty once there are bins.
    exact: Vec<u64>,
    /// The count of each bin from `first_bin` on. Only the range that has values takes memory.
    bins: Vec<u32>,
    first_bin: usize,
    count: usize,
}

#[expect(clippy::cast_possible_truncation, reason = "there are fewer than 2^32 bins")]
impl<const BITS: u32> Quantiles<BITS> {
    const EXACT_MAX: usize = 4 << BITS;

    /// Returns the bin of a value: its number of digits, followed by its leading digits.
    const fn bin_of(value: u64) -> usize {
        let shift = (u64::BITS - value.leading_zeros()).saturating_sub(BITS + 1);
        ((shift as usize) << BITS) + (value >> shift) as usize
    }

    /// Returns the lowest and the highest value of a bin.
    const fn values_of(bin: usize) -> (u64, u64) {
        let shift = (bin >> BITS).saturating_sub(1);
        let lowest = ((bin - (shift << BITS)) as u64) << shift;
        (lowest, lowest + ((1 << shift) - 1))
    }

    /// Adds a value.
    #[inline]
    pub fn add(&mut self, value: Duration) {
        let value = Nanos::from_duration(value).0;
        self.count += 1;
        if self.count <= Self::EXACT_MAX {
            self.exact.push(value);
        } else {
            self.add_to_bin(Self::bin_of(value), 1);
        }
    }

    /// Adds the values of `other`.
    pub fn merge(&mut self, other: &Self) {
        other
            .exact
            .iter()
            .for_each(|value| self.add(Duration::from_nanos(*value)));
        for (bin, count) in (other.first_bin..).zip(&other.bins) {
            self.count += *count as usize;
            self.add_to_bin(bin, *count);
        }
    }

    #[inline]
    fn add_to_bin(&mut self, bin: usize, count: u32) {
        if !(self.first_bin..self.first_bin + self.bins.len()).contains(&bin) {
            self.widen_to(bin);
        }
        self.bins[bin - self.first_bin] += count;
    }

    #[cold]
    fn widen_to(&mut self, bin: usize) {
        let first_bin = if self.bins.is_empty() { bin } else { self.first_bin };
        self.bins
            .splice(0..0, std::iter::repeat_n(0, first_bin.saturating_sub(bin)));
        self.first_bin = first_bin.min(bin);
        self.bins.resize(self.bins.len().max(bin + 1 - self.first_bin), 0);
        for value in std::mem::take(&mut self.exact) {
            self.add_to_bin(Self::bin_of(value), 1);
        }
    }

    /// Returns the number of values.
    #[must_use]
    pub const fn count(&self) -> usize {
        self.count
    }

    /// Returns the lower and upper limit of the value at the zero-based `rank`, or `None` if there are too few values.
    pub fn at_rank(&mut self, rank: usize) -> Option<(Duration, Duration)> {
        let (low, high) = if self.bins.is_empty() {
            let value = (rank < self.count).then(|| *self.exact.select_nth_unstable(rank).1)?;
            (value, value)
        } else {
            let mut seen = 0;
            let index = self.bins.iter().position(|count| {
                seen += *count as usize;
                seen > rank
            });
            Self::values_of(self.first_bin + index?)
        };
        Some((Duration::from_nanos(low), Duration::from_nanos(high)))
    }

    /// Returns the lower and upper limit of the nearest-rank percentile, or `None` without values.
    pub fn percentile(&mut self, percent: usize) -> Option<(Duration, Duration)> {
        self.at_rank((self.count * percent).div_ceil(100).max(1) - 1)
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    proptest! {
        #[test]
        fn limits_contain_the_value_of_each_rank(parts in vec(vec((any::<u64>(), 0..64_u32), 0..40), 1..4)) {
            let (mut merged, mut sorted) = (Quantiles::<3>::default(), Vec::new());
            for part in parts {
                let mut own = Quantiles::default();
                for value in part.into_iter().map(|(bits, shift)| Duration::from_nanos(bits >> shift)) {
                    own.add(value);
                    sorted.push(value);
                }
                merged.merge(&own);
            }
            sorted.sort_unstable();
            for (rank, value) in sorted.iter().enumerate() {
                let (low, high) = merged.at_rank(rank).unwrap();
                prop_assert!((low..=high).contains(value));
                prop_assert!(high - low <= low / 8 * u32::from(sorted.len() > 32));
            }
            prop_assert_eq!(merged.at_rank(sorted.len()), None);
        }
    }
}
