//! Goodput: the rate of successful operations during a fault, relative to the steady phase.
//!
//! Operations count at their completion time, not their scheduled time, so one that succeeds only after the heal does
//! not count.

use std::time::Duration;

use firedrill_core::base::Nanos;

use crate::metrics::{
    Measurement,
    recovery::{
        baseline::Baseline,
        sample::{Sample, count},
        sample_index::SampleIndex,
        thinning::rank,
    },
};

/// Minimum number of successes in the steady phase for a meaningful ratio.
const SUCCESSES_MIN: usize = 20;
/// Minimum window length for a meaningful rate, in seconds.
const WINDOW_MIN_S: f64 = 1.0;

/// By how many the successes of a period may have been fewer or more than those counted.
#[derive(Clone, Copy)]
struct CountError {
    fewer: usize,
    more: usize,
}

/// The successes of the steady phase.
#[derive(Clone, Copy)]
pub(crate) struct SteadyRate {
    successes: usize,
    error: CountError,
    seconds: f64,
}

impl SteadyRate {
    /// Returns `None` if the `steady` phase is too short or has too few successes.
    pub(crate) fn of(samples: &SampleIndex<'_>, baseline: Option<Baseline>, steady: (Nanos, Nanos)) -> Option<Self> {
        // The samples start with the steady phase, so they lack the successes that were in flight at its start.
        let carried_over = baseline.map_or(0, |it| it.carried_over);
        let (successes, error) = successes_in(samples, steady);
        let rate = Self {
            successes: successes + carried_over,
            error,
            seconds: seconds(steady),
        };
        (rate.seconds >= WINDOW_MIN_S && rate.successes >= SUCCESSES_MIN).then_some(rate)
    }
}

fn seconds((from, to): (Nanos, Nanos)) -> f64 {
    to.since(from).as_secs_f64()
}

/// Counts the successes that completed in a period. The error is one success, plus those that harness lag may have moved
/// into the period or out of it.
fn successes_in(samples: &SampleIndex<'_>, (from, to): (Nanos, Nanos)) -> (usize, CountError) {
    // No dropped sample is in flight at either end.
    let dropped_before = |at| rank(samples.all, samples.count_before(at)) - samples.count_before(at);
    let kept = samples.successes_from(from).len() - samples.successes_from(to).len();
    let error = CountError {
        fewer: 1 + samples.delayed_across(from),
        more: 1 + samples.delayed_across(to),
    };
    (kept + dropped_before(to) - dropped_before(from), error)
}

/// Returns the successes per second `during` a period, divided by the rate in the steady phase.
pub(crate) fn goodput(
    samples: &SampleIndex<'_>,
    baseline: Option<Baseline>,
    steady: Option<SteadyRate>,
    during: (Nanos, Nanos),
) -> Measurement {
    let Some(steady) = steady.filter(|_| seconds(during) >= WINDOW_MIN_S) else {
        return Measurement::Unresolved;
    };
    let (successes, error) = successes_in(samples, during);
    let of = |successes: f64| (successes / seconds(during)) / (count(steady.successes) / steady.seconds);
    let value = of(count(successes));
    let bound = |own: usize, of_steady: usize| of(count(own)) + value * count(of_steady) / count(steady.successes);
    let rounded = |value: f64| (value * 1e4).round() / 1e4;
    // An operation that a stall delayed might have had the other outcome, had it been sent on time.
    let (normal, normal_lag) = baseline.map_or((Duration::MAX, Duration::MAX), |it| {
        (it.normal_latency(), it.normal_lag())
    });
    let is_moved = |s: &Sample<'_>| {
        let possible = s.done.minus(s.lag)..=s.done;
        s.ok && (possible.contains(&during.0) || possible.contains(&during.1))
    };
    let is_on_time = |s: &Sample<'_>| {
        // A delivery has no time for a retry of its message, but an upper limit of it in `last_error`.
        let retried = s.last_error.get().unwrap_or(s.sent).max(s.sent);
        s.first_left.since(s.intended) <= normal_lag && retried.since(s.intended) <= normal
    };
    let is_only_recorded_late = |s: &Sample<'_>| s.ok && is_on_time(s) && baseline.is_some_and(|it| it.is_held(s));
    let (mut stalled_until, mut counted, mut uncounted) = (Nanos(0), 0, 0);
    for sample in samples
        .overlapping(during.0, during.1)
        .filter(|s| !s.lag.is_zero() && !is_only_recorded_late(s))
    {
        if sample.lag > normal_lag {
            stalled_until = stalled_until.max(sample.intended.plus(sample.lag));
        }
        // The last operations of a stall have little lag, but are delayed too.
        if sample.intended < stalled_until && !is_moved(sample) {
            match sample.ok && sample.done < during.1 {
                true => counted += 1,
                false => uncounted += 1,
            }
        }
    }
    Measurement::Value {
        value: rounded(value),
        below: rounded(bound(error.fewer + counted, steady.error.more)),
        above: rounded(bound(error.more + uncounted, steady.error.fewer)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::recovery::tests::{at, sample};

    const BASELINE: Baseline = Baseline {
        success_min: 0.999,
        p99_max: Duration::from_secs(2),
        success: 1.0,
        p99: Duration::from_millis(1),
        operations: 500,
        carried_over: 0,
        usual_lag: Duration::ZERO,
        doubts: crate::metrics::recovery::doubts::Doubts::NONE,
    };

    fn goodput_ratio(
        samples: &SampleIndex<'_>,
        baseline: Option<Baseline>,
        steady: (Nanos, Nanos),
        during: (Nanos, Nanos),
    ) -> Measurement {
        goodput(samples, baseline, SteadyRate::of(samples, baseline, steady), during)
    }

    /// Returns one operation every 10 ms. One in every `of` succeeds, and each completes `late` ms after its scheduled
    /// time.
    fn samples(from: u64, to: u64, of: u64, late: u64) -> Vec<Sample<'static>> {
        let sample = |n: u64| sample(n * 10, late, n.is_multiple_of(of));
        (from / 10..to / 10).map(sample).collect()
    }

    fn assert_near(measurement: Measurement, expected: f64) {
        let (Some(value), Some(bound)) = (measurement.value(), measurement.bound()) else {
            panic!("{measurement:?}")
        };
        assert!(
            (value - expected).abs() <= bound + 1e-9 && bound < 0.05,
            "{value} with a bound of {bound}, {expected}"
        );
    }

    #[test]
    fn half_the_successes_give_half_the_goodput() {
        let mut all = samples(0, 5000, 1, 1);
        all.extend(samples(5000, 15_000, 2, 1));
        assert_near(
            goodput_ratio(&SampleIndex::new(&all), None, (at(0), at(5000)), (at(5000), at(15_000))),
            0.5,
        );
    }

    #[test]
    fn successes_after_heal_do_not_count() {
        let mut all = samples(0, 5000, 1, 1);
        all.extend(samples(5000, 10_000, 1, 6000));
        assert_near(
            goodput_ratio(&SampleIndex::new(&all), None, (at(0), at(5000)), (at(5000), at(10_000))),
            0.0,
        );
    }

    #[test]
    fn harness_lag_across_edge_widens_bound() {
        let mut all = samples(0, 15_000, 1, 1);
        let on_time = goodput_ratio(&SampleIndex::new(&all), None, (at(0), at(5000)), (at(5000), at(10_000)));
        for sample in all
            .iter_mut()
            .filter(|s| s.intended >= at(9900) && s.intended < at(10_100))
        {
            sample.lag = at(10_100).since(sample.intended);
            sample.done = at(10_101);
        }
        let late = goodput_ratio(&SampleIndex::new(&all), None, (at(0), at(5000)), (at(5000), at(10_000)));
        // Ten of 500 successes crossed the edge.
        assert!((late.value().unwrap() - 0.98).abs() < 1e-9, "{late:?}");
        assert!((late.value().unwrap() - 1.0).abs() <= late.bound().unwrap(), "{late:?}");
        // A success that was recorded before the edge did not happen after it.
        assert!(late.low().unwrap() > 0.97, "{late:?}");
        assert!(on_time.bound().unwrap() < 0.005, "{on_time:?}");
    }

    /// The service delivers after 500 ms. A stall delays the messages of 400 ms, which might have been lost had
    /// they been sent on time. If they were sent on time, only their late acknowledgements were recorded late.
    #[test]
    fn slow_delivery_of_a_message_that_was_sent_late_widens_the_bound() {
        for (is_sent_late, least) in [(true, 0.94), (false, 1.0)] {
            let mut all = samples(0, 15_000, 1, 1);
            for sample in &mut all[600..640] {
                (sample.lag, sample.done) = (at(6400).since(sample.intended), at(6900));
                sample.waiting_since = Some(at(6401)).into();
                if is_sent_late {
                    sample.first_left = at(6400);
                }
            }
            let index = SampleIndex::new(&all);
            let goodput = goodput_ratio(&index, Some(BASELINE), (at(0), at(5000)), (at(5000), at(10_000)));
            assert!((least - 0.03..least).contains(&goodput.low().unwrap()), "{goodput:?}");
        }
    }

    /// A stall moves the operations of the last 400 ms before the fault into it. The fault then delays them by 500 ms.
    #[test]
    fn operation_that_a_stall_moved_into_the_fault_widens_the_bound() {
        let mut all = samples(0, 5000, 1, 1);
        all.extend(samples(5000, 15_000, 1, 500));
        let goodput = |all: &[Sample<'_>]| {
            goodput_ratio(
                &SampleIndex::new(all),
                Some(BASELINE),
                (at(0), at(4000)),
                (at(5000), at(10_000)),
            )
        };
        let truth = goodput(&all).value();
        for sample in &mut all[460..500] {
            (sample.lag, sample.first_left, sample.done) = (at(5000).since(sample.intended), at(5000), at(5500));
        }
        let stalled = goodput(&all);
        assert!(
            stalled.value() > truth && stalled.low() <= truth,
            "{stalled:?}, {truth:?}"
        );
    }

    #[test]
    fn unresolved_with_too_little_data() {
        let all = samples(0, 5000, 1, 1);
        assert_eq!(
            goodput_ratio(&SampleIndex::new(&all), None, (at(0), at(5000)), (at(5000), at(5900))),
            Measurement::Unresolved
        );
        assert_eq!(
            goodput_ratio(
                &SampleIndex::new(&all[..10]),
                None,
                (at(0), at(5000)),
                (at(5000), at(9000))
            ),
            Measurement::Unresolved
        );
    }
}
