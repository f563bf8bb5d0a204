//! Converts a generator's times to the run's clock, with Cristian's algorithm (1989).
//!
//! A reading of the remote clock lies within the round trip that fetched it. That bounds the offset without any
//! assumption about either host's wall clock.

use std::{collections::BTreeMap, time::Duration};

use firedrill_core::{base::Nanos, history::Event};

/// Assumed maximum drift between two monotonic clocks, as one part in this many (100 ppm).
const DRIFT_DIVISOR: u64 = 10_000;

/// One reading of the remote clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    /// When it was requested, on the run's clock.
    pub(super) asked: Nanos,
    /// When it arrived, on the run's clock.
    pub(super) answered: Nanos,
    pub(super) remote: Nanos,
}

impl Reading {
    /// Returns the earliest and the latest time on the run's clock at which the remote clock can have shown `time`.
    fn interval(self, time: Nanos) -> (Nanos, Nanos) {
        let drift = Duration::from_nanos(time.0.abs_diff(self.remote.0) / DRIFT_DIVISOR);
        let shift = |own: Nanos| Nanos((own.0 + time.0).saturating_sub(self.remote.0));
        (shift(self.asked).minus(drift), shift(self.answered).plus(drift))
    }

    fn error_at(self, time: Nanos) -> Duration {
        let (earliest, latest) = self.interval(time);
        latest.since(earliest)
    }
}

/// What is known about one generator's clock.
#[derive(Debug, Default)]
pub(super) struct RemoteClock {
    best: Option<Reading>,
    /// The converted end of the latest attempt of each operation that will be retried.
    retrying: BTreeMap<u64, Nanos>,
    /// The largest error of any converted time.
    pub(super) error: Duration,
}

impl RemoteClock {
    /// Takes a reading, and converts the `events` that came with it. Each start moves to its earliest possible time and
    /// each end to its latest, so that no check can see an order that the clocks do not prove.
    pub(super) fn convert(&mut self, reading: Reading, events: &mut [Event]) -> Result<(), String> {
        let is_better = |it: &Reading| it.error_at(reading.remote) < reading.error_at(reading.remote);
        let best = self.best.filter(is_better).unwrap_or(reading);
        let (earliest, latest) = best.interval(reading.remote);
        if latest < reading.asked || reading.answered < earliest {
            return Err("its clock jumped, or drifts by more than 100 ppm".to_owned());
        }
        self.best = Some(best);
        for event in events {
            let (starts, end) = match event {
                Event::Op(it) => (vec![&mut it.intended, &mut it.sent], &mut it.done),
                Event::HealthCheck(it) => (vec![&mut it.sent], &mut it.done),
                Event::Harness(it) => (Vec::new(), &mut it.at),
                other => return Err(format!("it recorded an unexpected event: {other:?}")),
            };
            for start in starts {
                self.error = self.error.max(best.error_at(*start));
                *start = best.interval(*start).0;
            }
            self.error = self.error.max(best.error_at(*end));
            *end = best.interval(*end).1;
            // The generator's own clock proves that a retry follows the previous attempt.
            if let Event::Op(it) = event {
                it.sent = it.sent.max(self.retrying.remove(&it.id).unwrap_or_default());
                it.done = it.done.max(it.sent);
                self.retrying.extend((!it.last).then_some((it.id, it.done)));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use firedrill_core::history::{Class, HealthCheck, Operation, Subject, build};

    use super::*;

    /// The remote clock started 7 s after the run's.
    fn reading(asked: u64, taken: u64, answered: u64) -> Reading {
        Reading {
            asked: Nanos::from_millis(asked),
            answered: Nanos::from_millis(answered),
            remote: Nanos::from_millis(taken - 7000),
        }
    }

    #[test]
    fn converted_interval_contains_the_true_one_despite_asymmetric_delays() {
        for taken in [10_000, 10_001, 10_004] {
            let mut clock = RemoteClock::default();
            clock.convert(reading(10_000, taken, 10_004), &mut []).unwrap();
            let mut events = [Event::HealthCheck(HealthCheck {
                system: String::new(),
                node: String::new(),
                sent: Nanos::from_millis(3500),
                done: Nanos::from_millis(3600),
                error: None,
            })];
            // The slower reading must not replace the first.
            clock.convert(reading(11_000, 11_090, 11_100), &mut events).unwrap();
            let [Event::HealthCheck(check)] = events else {
                unreachable!()
            };
            assert!(check.sent <= Nanos::from_millis(10_500) && Nanos::from_millis(10_600) <= check.done);
            assert!((4000..4200).contains(&clock.error.as_micros()), "{:?}", clock.error);
        }
    }

    #[test]
    fn attempts_of_one_operation_do_not_overlap() {
        let attempt = |attempt, ms| {
            let operation = build::operation(1, Class::Put, 1, Nanos::from_millis(ms), Subject::Nothing);
            let last = attempt == 2;
            Event::Op(Operation {
                attempt,
                last,
                ..operation
            })
        };
        let (mut clock, mut events) = (RemoteClock::default(), [attempt(1, 2000), attempt(2, 2002)]);
        clock.convert(reading(10_000, 10_005, 10_010), &mut events).unwrap();
        let [Event::Op(first), Event::Op(second)] = events else {
            unreachable!()
        };
        assert!(first.done <= second.sent && clock.retrying.is_empty());
    }

    #[test]
    fn reading_that_contradicts_an_earlier_one_is_an_error() {
        let mut clock = RemoteClock::default();
        clock.convert(reading(10_000, 10_000, 10_001), &mut []).unwrap();
        let error = clock.convert(reading(11_000, 11_050, 11_005), &mut []).unwrap_err();
        assert!(error.contains("jumped"), "{error}");
    }
}
