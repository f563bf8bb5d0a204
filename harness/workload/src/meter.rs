//! Live workload statistics: totals, the last second, and the load generator's lag.
//!
//! An operation scheduled more than a second ago that has not ended counts as a failure, with its latency so far.
//! Otherwise a service that hangs would look healthy until its clients time out.
//!
//! These statistics feed the live display and the steady-state conditions. The analysis reads the history instead.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use firedrill_core::{
    base::{Nanos, millis},
    history::{Class, Outcome},
};
use hdrhistogram::Histogram;

use crate::{ClassProgress, overdue::PendingDeliveries};

/// Length of the window for recent statistics.
pub(crate) const RECENT: Duration = Duration::from_secs(1);
/// Maximum operations per class in that window; the oldest are dropped first.
const RECENT_MAX: usize = 100_000;
/// Largest duration that the histograms resolve, in microseconds.
const US_MAX: u64 = 600_000_000;

/// Collects the statistics of one workload.
#[derive(Debug)]
pub(crate) struct Meter {
    classes: BTreeMap<Class, ClassMeter>,
    lag_us: Histogram<u64>,
    baseline: Option<Baseline>,
    /// Empty unless the workload has a consumer.
    pub(crate) deliveries: PendingDeliveries,
}

/// Latencies of the successful operations scheduled since `from`.
#[derive(Debug)]
struct Baseline {
    from: Nanos,
    latency_us: BTreeMap<Class, Histogram<u64>>,
}

#[derive(Debug, Default)]
struct ClassMeter {
    totals: ClassProgress,
    recent: VecDeque<Completion>,
    /// Operations in flight, counted by scheduled time. Bounded by the workload's in-flight limit.
    open: BTreeMap<Nanos, usize>,
}

#[derive(Clone, Copy, Debug)]
struct Completion {
    at: Nanos,
    /// Latency, or `None` if the operation did not succeed.
    ok: Option<Duration>,
}

impl Default for Meter {
    fn default() -> Self {
        Self {
            classes: BTreeMap::new(),
            lag_us: histogram(),
            baseline: None,
            deliveries: PendingDeliveries::default(),
        }
    }
}

impl Meter {
    /// Counts an operation scheduled at `intended` as in flight until [`Meter::closed`].
    pub(crate) fn opened(&mut self, class: Class, intended: Nanos) {
        let meter = self.classes.entry(class).or_default();
        *meter.open.entry(intended).or_default() += 1;
    }

    /// Stops counting an operation passed to [`Meter::opened`], whatever its outcome.
    pub(crate) fn closed(&mut self, class: Class, intended: Nanos) {
        let meter = self.classes.entry(class).or_default();
        if let Some(count) = meter.open.get_mut(&intended) {
            *count -= 1;
            if *count == 0 {
                meter.open.remove(&intended);
            }
        }
    }

    /// Records an operation's final outcome.
    pub(crate) fn ended(&mut self, class: Class, outcome: Outcome, intended: Nanos, at: Nanos) {
        let meter = self.classes.entry(class).or_default();
        match outcome {
            Outcome::Ok => meter.totals.ok += 1,
            Outcome::Failed => meter.totals.failed += 1,
            Outcome::Unknown => meter.totals.unknown += 1,
            Outcome::Shed => meter.totals.shed += 1,
        }
        if meter.recent.len() >= RECENT_MAX {
            meter.recent.pop_front();
        }
        let ok = (outcome == Outcome::Ok).then(|| at.since(intended));
        meter.recent.push_back(Completion { at, ok });
        if let Some((baseline, took)) = self.baseline.as_mut().zip(ok)
            && intended >= baseline.from
        {
            record(baseline.latency_us.entry(class).or_insert_with(histogram), took);
        }
    }

    /// Starts a baseline over the operations scheduled at or after `from`.
    pub(crate) fn begin_baseline(&mut self, from: Nanos) {
        let latency_us = BTreeMap::new();
        self.baseline = Some(Baseline { from, latency_us });
    }

    /// Ends the baseline and returns each class's 99th percentile since [`Meter::begin_baseline`], in milliseconds.
    pub(crate) fn end_baseline(&mut self) -> BTreeMap<Class, f64> {
        let classes = self.baseline.take().into_iter().flat_map(|it| it.latency_us);
        classes
            .map(|(class, latency_us)| (class, p99_ms(&latency_us)))
            .collect()
    }

    /// Records how late a first attempt was sent.
    pub(crate) fn lagged(&mut self, lag: Duration) {
        record(&mut self.lag_us, lag);
    }

    /// Returns the 99th percentile of the lag in milliseconds, or 0 before the first operation.
    #[must_use]
    pub(crate) fn lag_p99_ms(&self) -> f64 {
        p99_ms(&self.lag_us)
    }

    /// Returns the operations of each class that are recent at `now`.
    pub(crate) fn recent(&mut self, now: Nanos) -> Recent {
        let from = now.minus(RECENT);
        let classes = self.classes.iter_mut().map(|(class, meter)| {
            // Entries are nearly in time order; one that is slightly out of order just expires slightly late.
            while meter.recent.front().is_some_and(|ended| ended.at < from) {
                meter.recent.pop_front();
            }
            let overdue = (*class == Class::Deliver).then(|| self.deliveries.overdue(now));
            (*class, meter.recent(now, from, &overdue.unwrap_or_default()))
        });
        Recent(classes.collect())
    }
}

/// The statistics of each class, with the latencies whose percentiles are still missing. Finding those while the meter is
/// locked would delay the load.
pub(crate) struct Recent(Vec<(Class, (ClassProgress, Vec<Duration>))>);

impl Recent {
    pub(crate) fn summarize(self) -> BTreeMap<Class, ClassProgress> {
        let classes = self.0.into_iter().map(|(class, (mut progress, mut took))| {
            // The nearest rank, as in the analysis.
            [progress.p50_ms, progress.p99_ms] = [50, 99].map(|percent| {
                let rank = (took.len() * percent).div_ceil(100).checked_sub(1)?;
                Some(millis(*took.select_nth_unstable(rank).1))
            });
            (class, progress)
        });
        classes.collect()
    }
}

impl ClassMeter {
    #[expect(clippy::cast_precision_loss, reason = "far below 2^52")]
    fn recent(&self, now: Nanos, from: Nanos, overdue: &[Duration]) -> (ClassProgress, Vec<Duration>) {
        let mut took = Vec::with_capacity(self.recent.len());
        took.extend(self.recent.iter().filter_map(|ended| ended.ok));
        let served = took.len();
        let hanging = self.open.range(..from);
        took.extend(hanging.flat_map(|(intended, count)| std::iter::repeat_n(now.since(*intended), *count)));
        took.extend(overdue);
        let all = self.recent.len() + took.len() - served;
        let progress = ClassProgress {
            recent: self.recent.len() as u64,
            overdue: overdue.len() as u64,
            success: (all > 0).then(|| served as f64 / all as f64),
            ..self.totals
        };
        (progress, took)
    }
}

/// Creates a histogram for durations in microseconds.
fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, US_MAX, 3).expect("constant bounds are valid")
}

fn record(times_us: &mut Histogram<u64>, time: Duration) {
    times_us.saturating_record(u64::try_from(time.as_micros()).unwrap_or(US_MAX).min(US_MAX));
}

#[expect(clippy::cast_precision_loss, reason = "at most 6e8")]
fn p99_ms(times_us: &Histogram<u64>) -> f64 {
    times_us.value_at_quantile(0.99) as f64 / 1e3
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recent_window_is_separate_from_totals() {
        let mut meter = Meter::default();
        for ms in 0..200u64 {
            let at = Nanos::from_millis(ms * 10);
            let outcome = if ms < 100 { Outcome::Unknown } else { Outcome::Ok };
            meter.ended(Class::Send, outcome, at.minus(Duration::from_millis(ms)), at);
        }
        let send = meter.recent(Nanos::from_millis(2000)).summarize()[&Class::Send];
        assert_eq!((send.ok, send.unknown, send.recent), (100, 100, 100));
        assert_eq!(send.success, Some(1.0));
        assert_eq!(send.p50_ms, Some(149.0));
        assert_eq!(send.p99_ms, Some(198.0));
        let later = meter.recent(Nanos::from_millis(5000)).summarize()[&Class::Send];
        assert_eq!(
            (later.ok, later.recent, later.success, later.p99_ms),
            (100, 0, None, None)
        );
    }

    #[test]
    fn baseline_covers_whole_window_without_warm_up() {
        let mut meter = Meter::default();
        let ms = Nanos::from_millis;
        meter.begin_baseline(ms(1000));
        for number in 0..400 {
            let took = if number < 100 || number == 250 || number == 251 {
                90
            } else {
                2
            };
            meter.ended(Class::Put, Outcome::Ok, ms(number * 10), ms(number * 10 + took));
            meter.ended(Class::Send, Outcome::Failed, ms(number * 10), ms(number * 10));
        }
        assert_eq!(meter.end_baseline(), BTreeMap::from([(Class::Put, 2.0)]));
        assert_eq!(meter.end_baseline(), BTreeMap::new());
    }

    #[test]
    fn hanging_operations_count_as_slow_failures() {
        let mut meter = Meter::default();
        let ms = Nanos::from_millis;
        for i in 0..30 {
            meter.opened(Class::Send, ms(i * 10));
        }
        let send = |meter: &mut Meter, now| meter.recent(ms(now)).summarize()[&Class::Send];
        assert_eq!(
            send(&mut meter, 1000).success,
            None,
            "none was scheduled more than a second ago"
        );
        for _ in 0..90 {
            meter.ended(Class::Send, Outcome::Ok, ms(1495), ms(1500));
        }
        let hangs = send(&mut meter, 2000);
        assert_eq!((hangs.recent, hangs.success), (90, Some(0.75)));
        assert_eq!((hangs.p50_ms, hangs.p99_ms), (Some(5.0), Some(1990.0)));
        for i in 0..30 {
            meter.closed(Class::Send, ms(i * 10));
        }
        assert_eq!(send(&mut meter, 2000).success, Some(1.0));
        assert_eq!(send(&mut meter, 2000).p99_ms, Some(5.0));
        // Two operations with the same scheduled time are counted separately.
        meter.opened(Class::Send, ms(7));
        meter.opened(Class::Send, ms(7));
        meter.closed(Class::Send, ms(7));
        assert_eq!(send(&mut meter, 9000).success, Some(0.0));
    }

    #[test]
    fn success_ratio_counts_failed_unknown_and_shed() {
        let mut meter = Meter::default();
        for (outcome, count) in [
            (Outcome::Ok, 6),
            (Outcome::Failed, 1),
            (Outcome::Unknown, 1),
            (Outcome::Shed, 2),
        ] {
            for _ in 0..count {
                meter.ended(Class::Put, outcome, Nanos(0), Nanos(5));
            }
        }
        assert_eq!(meter.recent(Nanos(6)).summarize()[&Class::Put].success, Some(0.6));
    }

    #[test]
    fn lag_is_a_percentile_and_never_overflows() {
        let mut meter = Meter::default();
        assert!(meter.lag_p99_ms().abs() < f64::EPSILON);
        for ms in 1..=100 {
            meter.lagged(Duration::from_millis(ms));
        }
        assert!((meter.lag_p99_ms() - 99.0).abs() < 0.2, "{}", meter.lag_p99_ms());
        meter.lagged(Duration::MAX);
    }
}
