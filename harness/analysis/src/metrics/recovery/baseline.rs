//! The baseline: normal success ratio and latency for an operation class, taken from the steady phase.

use std::time::Duration;

use firedrill_core::{
    base::{
        Nanos,
        expr::{Metric, Op},
    },
    history::{Class, HostSample, p99_max},
};

use crate::{
    metrics::{
        Quantiles,
        recovery::{
            doubts::{Disturbances, Doubts},
            harness_lag::normal_lag,
            outage::OPERATIONS_MIN,
            sample::{ALL_CLIENTS, Sample, StoredSample, count},
        },
    },
    window::History,
};

/// The default minimum success ratio.
const SUCCESS_MIN: f64 = 0.999;
/// An operation whose lag exceeds the usual lag by more than this does not count for the p99. This much would raise a fast service's latency limit by half.
pub(super) const STEADY_LAG_MAX: Duration = Duration::from_millis(10);
/// A limit is in doubt if a disturbance may have raised it by more than this factor. Chance alone changes a p99 by more.
const RAISED_MAX: f64 = 1.1;

/// The limits within which a window of operations counts as normal.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Baseline {
    /// The minimum success ratio.
    pub success_min: f64,
    /// The maximum p99 latency, measured from the scheduled time.
    pub p99_max: Duration,
    /// The success ratio measured in the steady phase.
    pub success: f64,
    /// The p99 latency measured in the steady phase.
    pub p99: Duration,
    /// The number of operations in the steady phase.
    pub operations: usize,
    /// The number of successes within `p99` that were scheduled before the steady phase and completed in it.
    pub carried_over: usize,
    /// The median lag of the harness in the steady phase.
    pub usual_lag: Duration,
    /// What a disturbed steady phase leaves open.
    pub(crate) doubts: Doubts,
}

/// The outcomes of the steady phase.
///
/// One stall of the harness, or a fault just after the phase, would be enough to raise the p99. The latency limit would then
/// hide real outages. So the operations that either may have delayed are set aside.
#[derive(Default)]
pub(crate) struct SteadySamples {
    operations: usize,
    successes: usize,
    /// The latencies of the successes that nothing disturbed.
    latencies: Quantiles,
    /// The latencies of the successes that a stall may have delayed, less that stall.
    stalled: Quantiles,
    /// The latencies of the successes, less the most that any disturbance can have added.
    calm: Quantiles,
    disturbances: Disturbances,
    /// The number of failures that a disturbance or the first fault may have caused.
    doubtful_failures: usize,
    /// The median lag of the harness. Only a lag beyond it shows a stall.
    usual_lag: Duration,
    /// Until when the system may be busy with the operations that the latest stall released at once.
    stalled_until: Nanos,
    /// Whether the latency has not yet returned to its earlier level after that stall.
    is_queueing: bool,
    /// The lowest latency so far, and the highest in `latencies`.
    lowest: Option<Duration>,
    highest: Duration,
    /// The operations in flight at the end of the phase.
    unfinished: Vec<Unfinished>,
    /// The latencies of the successes that were in flight when the phase began.
    pub(crate) carried_over: Vec<Duration>,
}

/// An operation that was in flight at the end of the steady phase. No duration includes a stall of the harness.
struct Unfinished {
    /// Its age at that time.
    age: Duration,
    /// The part of its latency that was before the first fault.
    until_fault: Duration,
    /// The same, less the most that any disturbance can have added.
    calm: Duration,
    latency: Duration,
    ok: bool,
    is_stalled: bool,
    /// Whether a disturbance or the first fault may have decided its outcome.
    is_doubtful: bool,
}

impl SteadySamples {
    pub(crate) fn new(usual_lag: Duration) -> Self {
        Self {
            usual_lag,
            ..Self::default()
        }
    }

    /// Takes the next sample in the order of `intended`. Returns whether a stall of the harness may have delayed it.
    pub(crate) fn is_stalled(&mut self, sample: &StoredSample) -> bool {
        let (stall, latency) = (sample.lag.saturating_sub(self.usual_lag), sample.latency());
        if stall > STEADY_LAG_MAX {
            // One quick answer may come from an idle node, while another node still works off its queue.
            self.stalled_until = self.stalled_until.max(sample.intended.plus(3 * stall));
            self.is_queueing = true;
        } else if sample.ok {
            let lowest = *self.lowest.insert(self.lowest.map_or(latency, |it| it.min(latency)));
            let is_back = latency <= self.highest.max(lowest + STEADY_LAG_MAX);
            self.is_queueing &= sample.intended < self.stalled_until || !is_back;
        }
        if self.is_queueing {
            self.stalled_until = self.stalled_until.max(sample.intended);
        }
        self.is_queueing
    }

    /// Takes the next sample in the order of `intended`. Returns the most that the harness and the host can have added to its
    /// latency.
    pub(crate) fn possible_delay(&mut self, sample: &StoredSample, host: &[HostSample]) -> Duration {
        let stall = sample.lag.saturating_sub(self.usual_lag);
        self.usual_lag + self.disturbances.delay_of(sample, stall, host)
    }

    /// Adds an operation that was scheduled in the steady phase, which lasts until `end`. `delay` is its
    /// [possible delay](Self::possible_delay).
    pub(crate) fn add(
        &mut self,
        sample: &StoredSample,
        (end, first_fault): (Nanos, Option<Nanos>),
        is_stalled: bool,
        delay: Duration,
    ) {
        let stall = sample.lag.saturating_sub(self.usual_lag);
        let without_stall = sample.latency().saturating_sub(stall);
        let until_fault = sample
            .done
            .min(first_fault.unwrap_or(sample.done))
            .since(sample.intended);
        let calm = until_fault.saturating_sub(delay);
        let is_doubtful = delay > STEADY_LAG_MAX || until_fault < sample.latency();
        if sample.done > end {
            let age = end.since(sample.intended).saturating_sub(stall);
            self.unfinished.push(Unfinished {
                age,
                calm,
                is_stalled,
                until_fault: until_fault.saturating_sub(stall),
                latency: without_stall,
                ok: sample.ok,
                is_doubtful,
            });
        } else if !(is_stalled && sample.is_timeout) {
            self.operations += 1;
            self.successes += usize::from(sample.ok);
            if sample.ok {
                self.calm.add(calm);
            }
            match (sample.ok, is_stalled) {
                (true, false) => {
                    self.latencies.add(sample.latency());
                    self.highest = self.highest.max(sample.latency());
                }
                (true, true) => self.stalled.add(without_stall),
                (false, _) => self.doubtful_failures += usize::from(is_doubtful),
            }
        }
    }

    /// Returns whether enough operations were undisturbed to do without the others.
    pub(crate) fn is_calm(&self) -> bool {
        self.latencies.count() >= OPERATIONS_MIN.min(self.stalled.count())
    }

    /// Counts the unfinished operations that say something about the steady phase. Returns the p99 of the successes, and the
    /// p99 that they have if all slow operations were slow by themselves.
    fn finish(&mut self) -> Option<(Duration, Duration)> {
        let mut whole = self.latencies.clone();
        whole.merge(&self.stalled);
        if !self.is_calm() {
            self.latencies = whole.clone();
        }
        let finished = self.latencies.percentile(99).map(|(p99, _)| p99);
        // One that was overdue when the phase ended was slow or lost for a reason in that phase.
        for operation in self.unfinished.iter().filter(|it| Some(it.age) > finished) {
            if operation.ok || operation.is_doubtful {
                whole.add(operation.latency);
            }
            // A queue that outlasts the phase makes its operations look overdue.
            if operation.ok && operation.is_stalled {
                continue;
            }
            self.operations += 1;
            self.successes += usize::from(operation.ok);
            self.doubtful_failures += usize::from(!operation.ok && operation.is_doubtful);
            if operation.ok {
                self.latencies.add(operation.until_fault);
                self.calm.add(operation.calm);
            }
        }
        Some((self.latencies.percentile(99)?.0, whole.percentile(99)?.0))
    }

    /// Returns the baseline of `class` for the clients in `group`. Limits come from the scenario's steady-state
    /// conditions, or else from the steady phase plus a margin. Returns `None` if no operation succeeded in the steady
    /// phase.
    pub(crate) fn baseline(mut self, history: &History, system: &str, class: Class, group: &str) -> Option<Baseline> {
        let (p99, highest_p99) = self.finish()?;
        let success = count(self.successes) / count(self.operations);
        let configured = configured(history, system, class, group);
        // A failed write counts as a failed delivery, so deliveries cannot do better than writes that fail at times.
        let writes = [Class::Put, Class::Send]
            .into_iter()
            .filter(|_| class == Class::Deliver && success < 1.0);
        let inherited = writes
            .filter_map(|it| self::configured(history, system, it, group).0)
            .reduce(f64::min);
        let required_success = configured.0.or(inherited);
        let [calm_p99, calm_highest] = [99, 100].map(|percent| self.calm.percentile(percent).unwrap_or_default().1);
        let calm_backlog_limit = calm_highest.mul_f64(RAISED_MAX) + 2 * STEADY_LAG_MAX;
        let mut doubts = Doubts {
            stalled_until: self.stalled_until,
            // A queue that outlasts the phase is not the first fault's doing.
            too_strict_by: if self.is_queueing {
                self.disturbances.queue()
            } else {
                Duration::ZERO
            },
            calm_backlog_limit: Some(calm_backlog_limit).filter(|it| class == Class::Deliver && self.highest > *it),
            allows_errors: required_success.is_none()
                && success < SUCCESS_MIN
                && self.doubtful_failures * 3 > self.operations - self.successes,
            ..Doubts::NONE
        };
        if configured.1.is_none() {
            doubts.too_strict_by = p99_max(highest_p99)
                .saturating_sub(p99_max(p99))
                .max(doubts.too_strict_by);
            doubts.calm_limit = Some(p99_max(calm_p99)).filter(|it| p99_max(p99) > it.mul_f64(RAISED_MAX));
        }
        Some(Baseline {
            success_min: required_success.unwrap_or_else(|| success.min(SUCCESS_MIN)),
            p99_max: configured.1.unwrap_or_else(|| p99_max(p99)),
            success,
            p99,
            operations: self.operations,
            usual_lag: self.usual_lag,
            doubts,
            // Slower ones are a backlog of the warm-up.
            carried_over: self.carried_over.iter().filter(|it| **it <= p99).count(),
        })
    }
}

impl Baseline {
    /// Returns the baseline of a system whose operations all take `margin` longer.
    pub(crate) fn slower_by(self, margin: Duration) -> Self {
        Self {
            p99_max: self.p99_max + margin,
            p99: self.p99 + margin,
            ..self
        }
    }

    /// Returns whether the operation failed or took longer than `p99_max`.
    pub(crate) fn is_bad(&self, sample: &Sample<'_>) -> bool {
        !sample.ok || sample.latency() > self.p99_max
    }

    /// Returns the longest latency that the steady phase makes unremarkable. A scenario may allow far more.
    pub(crate) fn normal_latency(&self) -> Duration {
        p99_max(self.p99).min(self.p99_max)
    }

    /// Returns the longest lag of the harness that is no stall.
    pub(crate) fn normal_lag(&self) -> Duration {
        normal_lag(self.usual_lag).min(self.p99_max)
    }

    /// Returns whether the system failed the operation or held it up, even if only within `p99_max`.
    pub(crate) fn is_held(&self, sample: &Sample<'_>) -> bool {
        let latency = sample.latency().saturating_sub(sample.lag);
        // The first comparison is cheaper, and settles most samples.
        !sample.ok || (latency > self.p99.min(self.p99_max) && latency > self.normal_latency())
    }

    /// Returns whether the harness's own lag is enough to explain why the operation is bad. Such an operation proves no
    /// outage. If it was also [held](Self::is_held), it does not rule one out either.
    pub(crate) fn is_harness_lag(&self, sample: &Sample<'_>) -> bool {
        let without_lag = sample.latency().saturating_sub(sample.lag);
        match sample.ok {
            true => self.is_bad(sample) && without_lag <= self.p99_max,
            // The answer may have arrived in time, while the harness could not read it.
            false => sample.is_timeout && sample.lag > self.normal_lag() && without_lag <= self.normal_latency(),
        }
    }

    /// Returns when the client noticed a bad operation: at its first error, or when it exceeded the latency limit.
    pub(crate) fn noticed_at(&self, sample: &Sample<'_>) -> Nanos {
        let seen = sample.first_error.get().unwrap_or(sample.done).min(sample.done);
        seen.min(sample.intended.plus(self.p99_max))
    }

    /// Returns when a bad operation became evidence against the system: when it was noticed, but not before it was sent.
    pub(crate) fn onset(&self, sample: &Sample<'_>) -> Nanos {
        self.noticed_at(sample).max(sample.intended.plus(sample.lag))
    }

    /// Returns when an operation became unusual: at its [onset](Self::onset), or once it had waited for longer than the normal
    /// latency. With a required p99 of 1 s, that can be almost 1 s before the onset.
    pub(crate) fn unusual_from(&self, sample: &Sample<'_>) -> Nanos {
        let overdue = sample.intended.plus(sample.lag + self.normal_latency());
        self.onset(sample).min(overdue)
    }
}

/// Returns the strictest success ratio and p99 that the scenario requires in the steady state. The strictest condition counts.
fn configured(history: &History, system: &str, class: Class, group: &str) -> (Option<f64>, Option<Duration>) {
    let (mut success, mut p99) = (None, None);
    for expr in &history.plan().steady_state.require {
        let applies = expr.class == class.name()
            && (expr.group() == group || expr.group() == ALL_CLIENTS)
            && expr.system().is_none_or(|name| name == system);
        if !applies {
            continue;
        }
        match (expr.metric.id, expr.op) {
            (Metric::Success, Op::Greater | Op::GreaterOrEqual) => {
                success = Some(expr.value.max(success.unwrap_or(0.0)))
            }
            (Metric::P99, Op::Less | Op::LessOrEqual) => {
                p99 = Some(Duration::from_secs_f64(expr.value / 1e3).min(p99.unwrap_or(Duration::MAX)));
            }
            _ => {}
        }
    }
    (success, p99)
}

#[cfg(test)]
mod tests {
    use firedrill_core::history::{
        Event, Operation, Outcome,
        synthetic::{Effect, OutageSpec, Script},
    };

    use crate::metrics::recovery::{
        Row,
        tests::{at, rows},
    };

    use super::*;

    /// Returns the row of sends for the whole run, after `change` has edited each attempt.
    fn row_of(script: &Script, change: impl Fn(&mut Operation)) -> Row {
        let mut events = script.events();
        for event in &mut events {
            if let Event::Op(operation) = event {
                change(operation);
            }
        }
        events.sort_by_key(Event::at);
        let mut rows = rows(script.header(), events).into_iter();
        rows.find(|it| it.class == Class::Send && it.fault == "run" && it.group == ALL_CLIENTS)
            .unwrap()
    }

    #[test]
    fn fault_at_the_end_of_the_steady_phase_does_not_raise_the_latency_limit() {
        let mut script = Script {
            outages: vec![OutageSpec::ms(4000, 7000, Effect::Slow(5.0))],
            service: Duration::from_millis(100),
            ..Script::default()
        };
        script.plan.steady_state.require.clear();
        // The fault also holds the operations that are in flight when it begins.
        let row = row_of(&script, |it| {
            if it.intended < at(4000) && it.done > at(4000) {
                it.done = at(4400);
            }
        });
        assert!(row.downtime_ms.low() > Some(2500.0), "{:?}", row.downtime_ms);
    }

    #[test]
    fn fault_that_holds_overdue_operations_does_not_raise_the_latency_limit() {
        let mut script = slowed(1.0);
        script.outages = vec![OutageSpec::ms(4000, 7000, Effect::Slow(500.0))];
        // The service hiccups 100 ms before the fault, which then holds those operations until it ends.
        let row = row_of(&script, |it| {
            if (at(3900)..at(4000)).contains(&it.intended) {
                it.done = at(7000);
            }
        });
        assert!(row.downtime_ms.low() > Some(2500.0), "{:?}", row.downtime_ms);
    }

    /// Returns a script without a required latency, whose fault multiplies the latency by `factor` for 3 s.
    fn slowed(factor: f64) -> Script {
        let mut script = Script {
            outages: vec![OutageSpec::ms(5000, 8000, Effect::Slow(factor))],
            ..Script::default()
        };
        script.plan.steady_state.require.clear();
        script
    }

    #[test]
    fn queue_after_a_stall_does_not_raise_the_latency_limit() {
        // After a stall of 300 ms, a server that is 85 % busy needs 2 s to work off its queue.
        let row = row_of(&slowed(50.0), |it| {
            if (at(1300)..at(3600)).contains(&it.intended) {
                it.sent = it.sent.max(at(1600));
                it.done = it.done.max(at(1600)).plus(at(3600).since(it.sent).mul_f64(0.15));
            }
        });
        assert!(row.downtime_ms.low() > Some(2500.0), "{:?}", row.downtime_ms);
    }

    #[test]
    fn constant_lag_is_no_stall() {
        let lag = Duration::from_millis(30);
        let row = row_of(&slowed(1.0), |it| {
            (it.sent, it.done) = (it.sent.plus(lag), it.done.plus(lag))
        });
        assert!(
            row.downtime_ms.high().is_some_and(|ms| ms < 100.0),
            "{:?}",
            row.downtime_ms
        );
        assert!(row.goodput.low() > Some(0.9), "{:?}", row.goodput);
    }

    #[test]
    fn lag_that_never_ends_does_not_prove_that_the_service_stayed_down() {
        let lag = Duration::from_millis(60);
        let row = row_of(&slowed(50.0), |it| {
            if it.intended > at(6000) {
                (it.sent, it.done) = (it.sent.plus(lag), it.done.plus(lag));
            }
        });
        assert_eq!(row.time_to_recover_ms, crate::metrics::Measurement::Unresolved);
    }

    #[test]
    fn slow_operations_that_outlast_the_steady_phase_are_normal() {
        let row = row_of(&slowed(1.0), |it| {
            if it.id.is_multiple_of(20) {
                it.done = it.done.plus(Duration::from_secs(10));
            }
        });
        assert_eq!(row.downtime_ms.value(), Some(0.0));
    }

    #[test]
    fn timeout_during_a_stall_proves_no_outage() {
        let script = Script {
            outages: vec![OutageSpec::ms(5000, 6000, Effect::Slow(1.0))],
            retries: 1,
            ..Script::default()
        };
        for (error, is_proven) in [("deadline", false), ("status 503", true)] {
            let row = row_of(&script, |it| {
                if it.intended <= at(7000) && it.done > at(7000) {
                    (it.done, it.outcome, it.error) = (at(7300), Outcome::Unknown, Some(error.to_owned()));
                } else if (at(7000)..at(7300)).contains(&it.intended) {
                    (it.sent, it.done) = (at(7300), at(7302));
                }
            });
            let time = row.time_to_recover_ms;
            assert!(time.high() > Some(2000.0), "{time:?}");
            assert_eq!(time.low() > Some(500.0), is_proven, "{time:?}");
        }
    }
}
