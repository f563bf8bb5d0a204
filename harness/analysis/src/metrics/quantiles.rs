//! Order statistics of durations in bounded memory.

use std::time::Duration;

use firedrill_core::base::Nanos;
use hdrhistogram::Histogram;

/// Up to this many values are stored exactly.
const EXACT_MAX: usize = 1 << 20;

/// A multiset of durations. It is exact up to 2^20 values, and then accurate to three significant digits.
#[derive(Clone, Debug, Default)]
pub struct Quantiles {
    exact: Vec<u64>,
    histogram: Option<Histogram<u64>>,
    count: usize,
}

impl Quantiles {
    /// Adds a value.
    pub fn add(&mut self, value: Duration) {
        if self.count == EXACT_MAX {
            self.switch_to_histogram();
        }
        self.count += 1;
        match &mut self.histogram {
            Some(histogram) => histogram.saturating_record(Nanos::from_duration(value).0),
            None => self.exact.push(Nanos::from_duration(value).0),
        }
    }

    fn switch_to_histogram(&mut self) {
        let mut histogram = Histogram::new_with_max(u64::MAX, 3).expect("the range and precision are valid");
        for value in std::mem::take(&mut self.exact) {
            histogram.saturating_record(value);
        }
        self.histogram = Some(histogram);
    }

    /// Returns the number of values.
    #[must_use]
    pub const fn count(&self) -> usize {
        self.count
    }

    /// Returns the lower and upper limit of the value at the zero-based `rank`, or `None` if there are too few values.
    pub fn at_rank(&mut self, rank: usize) -> Option<(Duration, Duration)> {
        let Some(histogram) = &self.histogram else {
            let value = (rank < self.count).then(|| *self.exact.select_nth_unstable(rank).1)?;
            return Some((Duration::from_nanos(value), Duration::from_nanos(value)));
        };
        let mut seen = 0;
        let found = histogram.iter_recorded().find(|it| {
            seen += it.count_at_value();
            seen > rank as u64
        });
        let high = found?.value_iterated_to();
        Some((
            Duration::from_nanos(histogram.lowest_equivalent(high)),
            Duration::from_nanos(high),
        ))
    }

    /// Returns the lower and upper limit of the nearest-rank percentile, or `None` without values.
    pub fn percentile(&mut self, percent: usize) -> Option<(Duration, Duration)> {
        self.at_rank((self.count * percent).div_ceil(100).max(1) - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exact_up_to_the_limit_and_then_within_a_thousandth() {
        let mut values = Quantiles::default();
        (1..=EXACT_MAX as u64)
            .rev()
            .for_each(|us| values.add(Duration::from_micros(us)));
        let median = Duration::from_micros(EXACT_MAX as u64 / 2);
        assert_eq!(values.percentile(50), Some((median, median)));
        assert_eq!(values.at_rank(EXACT_MAX), None);
        values.add(Duration::from_secs(9));
        let (low, high) = values.at_rank(EXACT_MAX / 2 - 1).unwrap();
        assert!(low < high && (low..=high).contains(&median) && high <= low.mul_f64(1.001));
        assert!(values.exact.is_empty());
        assert!(values.at_rank(EXACT_MAX).unwrap().1 >= Duration::from_secs(9));
        assert_eq!(values.at_rank(EXACT_MAX + 1), None);
    }
}
