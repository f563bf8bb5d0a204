//! The health gate between rollout batches. It passes once client metrics have met its conditions continuously for a
//! set time.

use std::time::Duration;

use firedrill_core::base::{Expr, HumanDuration, Nanos, RunClock, expr::Metric};
use firedrill_workload::{WorkloadStats, steady};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::error::HealthGateError;
use crate::spec_error::SpecError;

/// Interval between evaluations.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum gate timeout.
const TIMEOUT_MAX: HumanDuration = HumanDuration::from_secs(600);

/// The health gate that must pass before the next batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum HealthGate {
    /// No gate: the next batch starts immediately.
    None,
    /// Conditions on this system's load over the last second, in the syntax of `steady_state.require`.
    Health(Health),
}

/// The conditions of a health gate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Health {
    /// Conditions that must all hold, such as `send.success >= 99%`.
    pub require: Vec<Expr>,
    /// How long they must hold continuously.
    #[serde(rename = "for")]
    pub lasts: HumanDuration,
    /// Timeout, after which the gate fails.
    pub timeout: HumanDuration,
}

impl HealthGate {
    /// Returns the conditions, or `None` if there is no gate.
    #[must_use]
    pub const fn health(&self) -> Option<&Health> {
        match self {
            Self::None => None,
            Self::Health(health) => Some(health),
        }
    }

    /// Validates the gate.
    ///
    /// # Errors
    /// Returns the invalid value and a remedy.
    pub fn check(&self) -> Result<(), SpecError> {
        let Some(health) = self.health() else { return Ok(()) };
        if health.require.is_empty() {
            return SpecError::invalid("the gate has no conditions; add some to `require`, or use `gate: none`");
        }
        for expr in &health.require {
            if !matches!(expr.metric.id, Metric::Success | Metric::P50 | Metric::P99) || !expr.select.is_empty() {
                return SpecError::invalid(format!(
                    "`{expr}` is not available during the run; use success, p50 or p99 of a class across all \
                     clients"
                ));
            }
        }
        // Evaluation starts only after the first one-second window.
        let needed = health.lasts.get() + steady::WINDOW;
        if health.lasts.get().is_zero() || needed > health.timeout.get() || health.timeout > TIMEOUT_MAX {
            return SpecError::invalid(format!(
                "`for: {}` and `timeout: {}` are out of range; `for` must be more than 0s and at least a second \
                 less than `timeout`, which must be at most {TIMEOUT_MAX}",
                health.lasts, health.timeout
            ));
        }
        Ok(())
    }
}

/// Waits until the conditions have held for the required time. Skips the first second, whose window still contains
/// earlier results.
///
/// # Errors
/// Returns the unmet conditions if the gate times out.
pub(super) async fn wait_until_healthy(
    health: &Health,
    stats: &WorkloadStats,
    clock: RunClock,
    deadline: Nanos,
) -> Result<(), HealthGateError> {
    let began = clock.now();
    clock.sleep(steady::WINDOW).await;
    let mut since: Option<Nanos> = None;
    let fail_at = began.plus(health.timeout.get()).min(deadline);
    loop {
        let progress = stats.progress();
        // An old snapshot may show the time before the step.
        let is_current = progress.age <= steady::WINDOW / 2;
        let unmet = steady::unmet(&[(String::new(), progress)], &health.require);
        let now = clock.now();
        since = unmet.is_empty().then(|| since.unwrap_or(now));
        if is_current && since.is_some_and(|since| now.since(since) >= health.lasts.get()) {
            return Ok(());
        }
        if now >= fail_at {
            let waited = now.since(began);
            let reason = since.map(|since| format!("the conditions had held for only {:?}", now.since(since)));
            return Err(HealthGateError {
                waited,
                unmet: reason.unwrap_or_else(|| unmet.join("; ")),
            });
        }
        clock.sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use firedrill_core::history::{Class, Outcome};

    use super::*;

    fn gate(yaml: &str) -> HealthGate {
        serde_saphyr::from_str(yaml).unwrap()
    }

    #[test]
    fn invalid_gate_is_rejected() {
        assert_eq!(gate("none").check(), Ok(()));
        for timeout in ["10s", "3s"] {
            let yaml = format!("{{ health: {{ require: [\"send.success >= 99%\"], for: 2s, timeout: {timeout} }} }}");
            assert_eq!(gate(&yaml).check(), Ok(()));
        }
        for (require, lasts, timeout, expected) in [
            ("", "2s", "10s", "gate: none"),
            ("'send.success >= 99%'", "20s", "10s", "a second less than `timeout`"),
            ("'send.success >= 99%'", "3s", "3s", "a second less than `timeout`"),
            ("'send.success >= 99%'", "0s", "10s", "more than 0s"),
            ("'send.time_to_recover < 2s'", "1s", "10s", "during the run"),
            ("'send[zone:a].success >= 99%'", "1s", "10s", "across all clients"),
        ] {
            let yaml = format!("{{ health: {{ require: [{require}], for: {lasts}, timeout: {timeout} }} }}");
            let error = gate(&yaml).check().unwrap_err().to_string();
            assert!(error.contains(expected), "{yaml}: {error}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn snapshot_from_before_the_gate_does_not_pass_it() {
        let clock = RunClock::start_virtual();
        let stats = WorkloadStats::for_test(clock);
        stats.record_outcome(Class::Send, Outcome::Ok);
        let health = gate("{ health: { require: [\"send.success >= 50%\"], for: 100ms, timeout: 3s } }");
        let deadline = clock.now().plus(Duration::from_secs(60));
        assert!(
            wait_until_healthy(health.health().unwrap(), &stats, clock, deadline)
                .await
                .is_err()
        );
    }

    #[tokio::test(start_paused = true)]
    async fn results_before_the_gate_are_ignored() {
        let clock = RunClock::start_virtual();
        let stats = WorkloadStats::for_test(clock);
        let deadline = clock.now().plus(Duration::from_secs(60));
        let record = |outcome| {
            stats.record_outcome(Class::Send, outcome);
            clock.sleep(Duration::from_millis(10))
        };
        for _ in 0..100 {
            record(Outcome::Ok).await;
        }
        // All operations fail from here on, but the one-second window stays above 50% for another half second.
        let health = gate("{ health: { require: [\"send.success >= 50%\"], for: 100ms, timeout: 3s } }");
        let passed = tokio::select! {
            biased;
            passed = wait_until_healthy(health.health().unwrap(), &stats, clock, deadline) => passed,
            () = async { loop { record(Outcome::Failed).await } } => unreachable!(),
        };
        let reason = passed.unwrap_err().to_string();
        assert!(reason.contains("send.success"), "{reason}");
    }
}
