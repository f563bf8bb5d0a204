//! Estimates the harness's own lag over time, which adds to the error bounds of measurements.
//!
//! The generator shares its threads with the tasks that record responses, deliveries and session changes. If an
//! operation was sent late, those tasks were stalled too, so an event recorded just afterwards may be equally old. This
//! is the only evidence of stalls shorter than the workload's `STALL_MIN`.

use std::{ops::Range, time::Duration};

use firedrill_core::{
    base::Nanos,
    history::{Trigger, p99_max},
};

use crate::{
    metrics::recovery::outage::BLIP_MAX,
    window::{LogicalOp, SystemView},
};

/// A lag of at least this much exceeds the timer resolution and indicates a stall.
pub(crate) const STALL_THRESHOLD: Duration = Duration::from_millis(2);
/// The workload reports a stall this long, which makes the run inconclusive.
const UNDETECTED_MAX: Duration = Duration::from_millis(500);
/// Time allowed after a stall for processing everything that was delayed.
pub(crate) const CATCH_UP: Duration = Duration::from_millis(20);
/// Sends that are at most this far apart are stored as one interval.
const RESOLUTION: Duration = Duration::from_millis(5);

/// Returns how late the first attempt was sent. Returns `None` for classes that wait on other events before sending,
/// such as a reconnect.
pub(crate) fn lag(operation: &LogicalOp<'_>) -> Option<Duration> {
    match operation.class.info().trigger {
        Trigger::Setup | Trigger::Connection => None,
        Trigger::Schedule | Trigger::Check => Some(operation.sent.since(operation.intended)),
    }
}

/// Returns the longest lag that is no stall, if the median lag of the steady phase was `usual`. It is about 20 ms, unless a
/// driver or a remote clock adds a constant delay. It does not depend on how slow the service is.
pub(crate) fn normal_lag(usual: Duration) -> Duration {
    p99_max(usual).min(BLIP_MAX)
}

/// The times at which one system's load generator was stalled.
#[derive(Clone, Debug, Default)]
pub(crate) struct HarnessLag {
    /// The first and the last send of each interval in which the harness was running, in order. See [`RESOLUTION`].
    sent: Vec<Nanos>,
    /// The latest scheduled time so far.
    scheduled: Nanos,
    /// Disjoint stalls, each from the last send before it until all delayed operations were sent.
    stalls: Vec<(Nanos, Nanos)>,
    /// The end of each consecutive interval, with the driver's longest delay in it.
    driver: Vec<(Nanos, Duration)>,
    /// The largest clock error of a remote load generator.
    clock_error: Duration,
}

impl HarnessLag {
    /// Takes the new measurements of the driver's delay and of the generators' clocks.
    pub(crate) fn add_delays(&mut self, system: &SystemView) {
        self.driver
            .extend_from_slice(&system.driver_delays[self.driver.len()..]);
        self.clock_error = system.clock_error;
    }

    /// Takes the next operation, in the order of the scheduled times.
    pub(crate) fn add_operation(&mut self, operation: &LogicalOp<'_>) {
        if let Some(lag) = lag(operation) {
            self.add_send(operation.intended, operation.intended.plus(lag));
        }
    }

    fn add_send(&mut self, intended: Nanos, sent: Nanos) {
        let last_send = self.sent.last().copied().unwrap_or_default();
        if sent.since(intended) >= STALL_THRESHOLD {
            match self.stalls.last_mut() {
                Some((_, until)) if intended <= *until => *until = sent.max(*until),
                _ => self.stalls.push((last_send.min(intended), sent)),
            }
        }
        match self.sent.last_mut() {
            Some(last) if sent <= last.plus(RESOLUTION) => *last = sent.max(*last),
            _ => self.sent.extend([sent; 2]),
        }
        self.scheduled = intended;
    }

    /// Forgets the sends and stalls during `period`. The lag at those times is then overestimated.
    pub(crate) fn forget(&mut self, period: Range<Nanos>) {
        // `sent` has two entries for each interval.
        let first = self.sent.partition_point(|at| *at < period.start).next_multiple_of(2);
        let end = self.sent.partition_point(|at| *at < period.end) / 2 * 2;
        self.sent.drain(first..end.max(first));
        self.stalls
            .retain(|(from, until)| *from < period.start || *until >= period.end);
    }

    /// Returns the time up to which no further operation can show a new stall.
    pub(crate) const fn known_until(&self) -> Nanos {
        self.scheduled
    }

    /// Returns how long the driver may have held a request that was sent, or a response that arrived, at `at`,
    /// plus the error of remote clocks.
    pub(crate) fn driver_delay_at(&self, at: Nanos) -> Duration {
        let interval = self.driver.partition_point(|(until, _)| *until < at);
        // A response that a stall held back may arrive just after the ping that ended the interval.
        let previous = interval.checked_sub(1).map(|index| &self.driver[index]);
        let previous = previous.filter(|(until, _)| until.plus(CATCH_UP) >= at);
        let delays = previous.into_iter().chain(self.driver.get(interval));
        delays.map(|(_, delay)| *delay).max().unwrap_or_default() + self.clock_error
    }

    /// Returns how old an event recorded at `at` may be, based on stalls that delayed an operation and on the
    /// driver's delay.
    pub(crate) fn known_lag_at(&self, at: Nanos) -> Duration {
        let next = self.stalls.partition_point(|(from, _)| *from < at);
        let last = next.checked_sub(1).map(|index| self.stalls[index]);
        let stall = last.filter(|(_, until)| until.plus(CATCH_UP) >= at);
        stall.map_or(Duration::ZERO, |(from, _)| at.since(from)) + self.driver_delay_at(at)
    }

    /// Returns how old an event recorded at `at` may be, in nanoseconds. Also covers undetected stalls since the last
    /// send.
    pub(crate) fn at(&self, at: Nanos) -> u64 {
        let next = self.sent.partition_point(|sent| *sent < at);
        let last_send = next.checked_sub(1).map(|index| self.sent[index]);
        let since_last_send = last_send.map_or(Duration::ZERO, |last_send| at.since(last_send));
        let is_busy = next % 2 == 1;
        let most = if is_busy { RESOLUTION } else { UNDETECTED_MAX };
        Nanos::from_duration(since_last_send.min(most).max(self.known_lag_at(at))).0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::recovery::tests::at;

    fn of_sends(sends: impl Iterator<Item = (Nanos, Nanos)>) -> HarnessLag {
        let mut lag = HarnessLag::default();
        sends.for_each(|(intended, sent)| lag.add_send(intended, sent));
        lag
    }

    /// One operation every 10 ms. Those due in a stall from 1000 to 1200 ms are sent when it ends.
    fn with_stall() -> HarnessLag {
        of_sends((0..300).map(|n| {
            let intended = at(n * 10 + 5);
            let stalls = intended >= at(1000) && intended < at(1200);
            (intended, if stalls { at(1200) } else { intended })
        }))
    }

    #[test]
    fn lag_after_stall_reaches_back_to_last_send() {
        let late = with_stall();
        for recorded in [1200, 1205, 1220] {
            assert_eq!(
                late.known_lag_at(at(recorded)),
                Duration::from_millis(recorded - 995),
                "at {recorded}"
            );
            assert_eq!(late.at(at(recorded)), at(recorded - 995).0, "at {recorded}");
        }
    }

    #[test]
    fn lag_outside_stall_is_at_most_the_spacing() {
        let late = with_stall();
        for recorded in [7, 990, 1221, 1300, 2500] {
            assert_eq!(late.known_lag_at(at(recorded)), Duration::ZERO, "at {recorded}");
            assert!(late.at(at(recorded)) <= at(10).0, "at {recorded}");
        }
    }

    #[test]
    fn lag_does_not_keep_growing_after_the_load() {
        assert_eq!(with_stall().at(at(20_000)), at(500).0);
    }

    #[test]
    fn lag_within_timer_resolution_is_ignored() {
        let late = of_sends((0..300).map(|n| (at(n * 10), at(n * 10 + 1))));
        assert!((0..3000).all(|recorded| late.known_lag_at(at(recorded)).is_zero()));
    }

    #[test]
    fn overlapping_stalls_are_merged() {
        // The second stall begins before the operations delayed by the first are sent.
        let late = of_sends(
            [(0, 0), (100, 300), (250, 500), (480, 500), (600, 600)]
                .map(|(i, s)| (at(i), at(s)))
                .into_iter(),
        );
        assert_eq!(late.stalls, [(at(0), at(500))]);
        assert_eq!(late.known_lag_at(at(500)), Duration::from_millis(500));
    }

    #[test]
    fn driver_delay_adds_to_the_lag_of_its_interval() {
        let delays = [(100, 1), (400, 300), (500, 1)];
        let late = HarnessLag {
            driver: delays.map(|(until, ms)| (at(until), Duration::from_millis(ms))).into(),
            ..HarnessLag::default()
        };
        let lags = [50, 150, 400, 410, 450].map(|ms| late.known_lag_at(at(ms)).as_millis());
        assert_eq!(lags, [1, 300, 300, 300, 1]);
    }

    #[test]
    fn close_sends_are_stored_as_one_interval() {
        let sends = (0..3000).filter(|ms| ms % 500 < 400);
        let late = of_sends(sends.map(|ms| (at(ms), at(ms + ms % 2))));
        assert_eq!(late.sent.len(), 12);
        assert_eq!([200, 450].map(|ms| late.at(at(ms))), [at(5).0, at(50).0]);
    }

    #[test]
    fn no_operations_means_no_lag() {
        let late = HarnessLag::default();
        assert_eq!((late.at(at(7)), late.known_lag_at(at(7))), (0, Duration::ZERO));
    }
}
