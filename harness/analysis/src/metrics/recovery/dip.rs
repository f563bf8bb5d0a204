//! The second dip: how far the service degraded again after first recovering.

use std::time::Duration;

use firedrill_core::base::Nanos;

use crate::metrics::{
    Measurement,
    recovery::{
        baseline::Baseline,
        outage::{BLIP_MAX, OPERATIONS_MIN},
        sample::{Sample, count},
        thinning::{rank, rank_near},
    },
};

/// Returns the largest fraction of bad operations in any full `stable_for` window between `recovered` and `end`. `samples`
/// must be sorted by `intended`. A window with too few operations is extended.
///
/// A good operation that the harness sent late might have been bad, had it been sent on time. The upper limit counts it
/// if its window has a bad operation, or a stall longer than [`BLIP_MAX`].
pub(crate) fn second_dip(
    samples: &[Sample<'_>],
    baseline: &Baseline,
    stable_for: Duration,
    recovered: Nanos,
    end: Nanos,
) -> Measurement {
    // The outage's last bad operation may have been due at the same time as the good one that ended it.
    let first = samples.partition_point(|s| s.intended <= recovered);
    let samples = &samples[first..];
    let mut worst: Option<(f64, f64, f64)> = None;
    let (mut until, mut bad, mut late) = (0, 0_usize, 0_usize);
    let is_delayed = |s: &Sample<'_>| !baseline.is_bad(s) && s.lag > baseline.normal_lag();
    let (mut delayed, mut stalled, mut most) = (0_usize, 0_usize, 0.0_f64);
    for (from, sample) in samples.iter().enumerate() {
        let window_end = sample.intended.plus(stable_for);
        if window_end > end {
            break;
        }
        while let Some(next) = samples.get(until)
            && next.intended
                < if rank(samples, until) < rank(samples, from) + OPERATIONS_MIN {
                    end
                } else {
                    window_end
                }
        {
            bad += usize::from(baseline.is_bad(next));
            late += usize::from(baseline.is_harness_lag(next));
            delayed += usize::from(is_delayed(next));
            stalled += usize::from(next.lag > BLIP_MAX);
            until += 1;
        }
        let operations = rank_near(samples, until, window_end) - rank(samples, from);
        if operations >= OPERATIONS_MIN {
            let fraction = |number: usize| count(number) / count(operations);
            let (ratio, bound) = (fraction(bad), fraction(late));
            if bad + stalled > 0 {
                // The last operations of a stall have no more lag than is normal.
                let unnoticed = baseline.normal_lag().div_duration_f64(stable_for) * f64::from(delayed + late > 0);
                most = most.max(fraction(bad + delayed) + unnoticed).min(1.0);
            }
            if worst.is_none_or(|(max_ratio, ..)| ratio > max_ratio) {
                // Among thinned samples, the count is an estimate, and another window may have had fewer.
                let dropped = count(operations - (until - from));
                worst = Some((ratio, bound, ratio * 4.0 * dropped.sqrt() / count(operations)));
            }
        }
        bad -= usize::from(baseline.is_bad(sample));
        late -= usize::from(baseline.is_harness_lag(sample));
        delayed -= usize::from(is_delayed(sample));
        stalled -= usize::from(sample.lag > BLIP_MAX);
    }
    let rounded = |value: f64| (value * 1e4).round() / 1e4;
    worst.map_or(Measurement::Unresolved, |(ratio, bound, error)| Measurement::Value {
        value: rounded(ratio),
        // Operations that are bad only through harness lag may have been fine, so the ratio may be too high by that
        // much.
        below: rounded(bound) + (error * 1e4).ceil() / 1e4,
        above: ((error + most - ratio) * 1e4).ceil() / 1e4,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::recovery::tests::{at, sample};

    const HOLD: Duration = Duration::from_secs(2);

    fn baseline() -> Baseline {
        Baseline {
            success_min: 0.99,
            p99_max: Duration::from_millis(100),
            success: 1.0,
            p99: Duration::from_millis(5),
            operations: 1000,
            carried_over: 0,
            usual_lag: Duration::ZERO,
            doubts: crate::metrics::recovery::doubts::Doubts::NONE,
        }
    }

    /// Returns one operation every 20 ms for `total_ms`. Those for which `fails` returns true fail.
    fn generate(total_ms: u64, fails: impl Fn(u64) -> bool) -> Vec<Sample<'static>> {
        (0..total_ms / 20).map(|n| sample(n * 20, 1, !fails(n * 20))).collect()
    }

    fn dip(samples: &[Sample<'_>], recovered: u64, end: u64) -> Measurement {
        second_dip(samples, &baseline(), HOLD, at(recovered), at(end))
    }

    #[test]
    fn counts_only_failures_after_recovery() {
        let once = generate(20_000, |ms| ms < 5000);
        assert_eq!(dip(&once, 5000, 20_000), Measurement::count(0.0));
        // Half of the operations fail for one second, which is a quarter of a 2 s window.
        let twice = generate(20_000, |ms| ms < 5000 || ((9000..10_000).contains(&ms) && ms % 40 == 0));
        let seen = dip(&twice, 5000, 20_000).value().expect("a value");
        assert!((seen - 0.25).abs() < 0.011, "{seen}");
    }

    #[test]
    fn failure_at_the_instant_of_recovery_belongs_to_the_outage() {
        let mut samples = generate(20_000, |ms| ms <= 5000);
        // A probe that is due at the same time as the last failed operation ends the outage.
        samples.insert(251, sample(5000, 1, true));
        assert_eq!(dip(&samples, 5000, 20_000), Measurement::count(0.0));
        assert_eq!(dip(&samples, 4999, 20_000).value(), Some(0.0099));
    }

    #[test]
    fn outage_longer_than_window_is_a_full_dip() {
        let gone = generate(20_000, |ms| (9000..12_000).contains(&ms));
        assert_eq!(dip(&gone, 5000, 20_000).value(), Some(1.0));
    }

    #[test]
    fn harness_lag_is_reported_as_bound() {
        let mut samples = generate(20_000, |_| false);
        for sample in &mut samples[500..510] {
            sample.lag = Duration::from_millis(150);
            sample.sent = sample.intended.plus(sample.lag);
            sample.done = sample.sent.plus(Duration::from_millis(1));
        }
        let Measurement::Value {
            value, below: bound, ..
        } = dip(&samples, 5000, 20_000)
        else {
            panic!("expected a value")
        };
        assert!(
            (value - 0.1).abs() < 1e-9 && (bound - 0.1).abs() < 1e-9,
            "{value} {bound}"
        );
    }

    #[test]
    fn unresolved_without_a_full_window() {
        assert_eq!(dip(&generate(20_000, |_| false), 5000, 6000), Measurement::Unresolved);
        assert_eq!(
            dip(&generate(20_000, |_| false), 30_000, 40_000),
            Measurement::Unresolved
        );
    }
}
