//! Lost work: the area between the goodput before and during an outage, in user-seconds.
//!
//! While a fraction of operations fails, the same fraction of all users' time is lost. The fraction is estimated from
//! the outage's operations, with a Wilson score interval as its error (Wilson, "Probable inference", JASA 22, 1927).

use std::time::Duration;

use firedrill_core::base::Nanos;

use crate::metrics::{Measurement, recovery::sample::count};

/// The z-score at which an interval misses once in 10,000 times.
const Z: f64 = 3.89;
/// The minimum error bound, in user-seconds.
const USER_SECONDS_MIN: f64 = 0.01;

/// The part of one outage that counts for a row.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OutageStats {
    /// Its duration.
    pub(crate) length: Duration,
    /// The sum of the error bounds of both edges, in nanoseconds.
    pub(crate) bound: u64,
    /// The number of operations scheduled during it.
    pub(crate) operations: usize,
    /// How many of those were bad.
    pub(crate) bad: usize,
    /// How many of the bad ones were bad only through harness lag.
    pub(crate) late: usize,
}

/// Returns the user-seconds that `users` users lost in these outages.
pub(crate) fn lost(outages: &[OutageStats], users: usize) -> Measurement {
    let (mut lost, mut bound) = (0.0, 0.0);
    for outage in outages.iter().filter(|outage| outage.operations > 0) {
        let fraction = count(outage.bad) / count(outage.operations);
        let (low, high) = wilson_interval(fraction, outage.operations);
        // Operations delayed by the harness may or may not have been lost.
        let low = low - count(outage.late) / count(outage.operations);
        let error = (fraction - low).max(high - fraction);
        let edges = Nanos(outage.bound).as_millis_f64() / 1e3;
        lost += outage.length.as_secs_f64() * fraction;
        bound += (outage.length.as_secs_f64() + edges) * error + edges * high;
    }
    let bound = bound * count(users);
    Measurement::measured(lost * count(users), (bound, bound), USER_SECONDS_MIN)
}

/// Returns the Wilson score interval for a fraction observed over `operations` operations.
fn wilson_interval(fraction: f64, operations: usize) -> (f64, f64) {
    let (n, z2) = (count(operations), Z * Z);
    let middle = (fraction + z2 / (2.0 * n)) / (1.0 + z2 / n);
    let error = Z * (fraction * (1.0 - fraction) / n + z2 / (4.0 * n * n)).sqrt() / (1.0 + z2 / n);
    ((middle - error).max(0.0), (middle + error).min(1.0))
}

#[cfg(test)]
mod tests {
    use firedrill_core::base::RngStreams;
    use rand::Rng as _;

    use super::*;

    fn outage(ms: u64, operations: usize, bad: usize) -> OutageStats {
        OutageStats {
            length: Duration::from_millis(ms),
            bound: 10_000_000,
            operations,
            bad,
            late: 0,
        }
    }

    fn value_and_bound(measurement: Measurement) -> (f64, f64) {
        let (Some(value), Some(bound)) = (measurement.value(), measurement.bound()) else {
            panic!("{measurement:?}")
        };
        (value, bound)
    }

    #[test]
    fn total_outage_costs_each_user_its_duration() {
        let (value, bound) = value_and_bound(lost(&[outage(2000, 1000, 1000)], 8));
        assert!((value - 16.0).abs() <= bound, "{value} within {bound}");
        assert!(bound < 0.5, "{bound}");
    }

    #[test]
    fn values_and_bounds_add_across_outages() {
        let (one, one_bound) = value_and_bound(lost(&[outage(1000, 400, 200)], 4));
        let (two, two_bound) = value_and_bound(lost(&[outage(1000, 400, 200); 2], 4));
        assert!(
            (two - 2.0 * one).abs() < 0.5 && two_bound > 1.9 * one_bound,
            "{two} {two_bound}"
        );
    }

    #[test]
    fn bound_shrinks_with_more_operations() {
        let few = value_and_bound(lost(&[outage(1000, 10, 5)], 1)).1;
        let many = value_and_bound(lost(&[outage(1000, 10_000, 5000)], 1)).1;
        assert!(few > 0.3 && many < 0.05, "{few} {many}");
    }

    #[test]
    fn harness_lag_widens_bound() {
        let late = OutageStats {
            late: 100,
            ..outage(1000, 400, 400)
        };
        let (value, bound) = value_and_bound(lost(&[late], 1));
        assert!(value - bound <= 0.75, "{value} within {bound}");
    }

    #[test]
    fn without_outages_nothing_is_lost() {
        assert_eq!(value_and_bound(lost(&[], 8)).0, 0.0);
        assert_eq!(value_and_bound(lost(&[outage(5, 0, 0)], 8)).0, 0.0);
    }

    #[test]
    fn wilson_interval_has_nominal_coverage() {
        let mut rng = RngStreams::new(3).stream("shares");
        let mut missed = 0;
        for round in 0..20_000_usize {
            let (operations, fraction) = (20 + round % 300, [0.1, 0.5, 0.9][round % 3]);
            let draw = |rng: &mut rand_chacha::ChaCha8Rng| (rng.next_u64() >> 11) as f64 / (1_u64 << 53) as f64;
            let bad = (0..operations).filter(|_| draw(&mut rng) < fraction).count();
            let (low, high) = wilson_interval(count(bad) / count(operations), operations);
            missed += usize::from(fraction < low || fraction > high);
        }
        // Two misses are expected, but the Wilson interval undercovers slightly at some sample sizes.
        assert!(missed <= 12, "{missed} of 20000");
    }
}
