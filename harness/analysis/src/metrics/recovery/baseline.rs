//! The baseline: normal success ratio and latency for an operation class, taken from the steady phase.

use std::time::Duration;

use firedrill_core::{
    base::{
        Nanos,
        expr::{Metric, Op},
    },
    history::{Class, p99_max},
};

use crate::{
    metrics::{
        Quantiles,
        recovery::sample::{ALL_CLIENTS, Sample, StoredSample, count},
    },
    window::History,
};

/// The default minimum success ratio.
const SUCCESS_MIN: f64 = 0.999;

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
}

/// The outcomes of the steady phase.
#[derive(Default)]
pub(crate) struct SteadySamples {
    operations: usize,
    /// Those of the successes.
    latencies: Quantiles,
    /// The latencies of the successes that were in flight when the phase began.
    pub(crate) carried_over: Vec<Duration>,
}

impl SteadySamples {
    pub(crate) fn add(&mut self, sample: &StoredSample) {
        self.operations += 1;
        if sample.ok {
            self.latencies.add(sample.latency());
        }
    }

    /// Returns the baseline of `class` for the clients in `group`. Limits come from the scenario's steady-state
    /// conditions, or else from the steady phase plus a margin. Returns `None` if no operation succeeded in the steady
    /// phase.
    pub(crate) fn baseline(mut self, history: &History, system: &str, class: Class, group: &str) -> Option<Baseline> {
        let (p99, _) = self.latencies.percentile(99)?;
        let success = count(self.latencies.count()) / count(self.operations);
        let configured = configured(history, system, class, group);
        // A failed write counts as a failed delivery, so deliveries cannot do better than writes that fail at times.
        let writes = [Class::Put, Class::Send]
            .into_iter()
            .filter(|_| class == Class::Deliver && success < 1.0);
        let inherited = writes
            .filter_map(|it| self::configured(history, system, it, group).0)
            .reduce(f64::min);
        Some(Baseline {
            success_min: configured.0.or(inherited).unwrap_or_else(|| success.min(SUCCESS_MIN)),
            p99_max: configured.1.unwrap_or_else(|| p99_max(p99)),
            success,
            p99,
            operations: self.operations,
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

    /// Returns whether the system failed the operation or held it up, even if only within `p99_max`.
    pub(crate) fn is_held(&self, sample: &Sample<'_>) -> bool {
        let latency = sample.latency().saturating_sub(sample.lag);
        // The first comparison is cheaper, and settles most samples.
        !sample.ok || (latency > self.p99.min(self.p99_max) && latency > self.normal_latency())
    }

    /// Returns whether the harness's own lag is enough to explain why the operation is bad. Such an operation proves no
    /// outage. If it was also [held](Self::is_held), it does not rule one out either.
    pub(crate) fn is_harness_lag(&self, sample: &Sample<'_>) -> bool {
        self.is_bad(sample) && sample.ok && sample.latency().saturating_sub(sample.lag) <= self.p99_max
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
