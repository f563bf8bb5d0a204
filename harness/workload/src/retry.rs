//! Retry policy: exponential backoff with full jitter, limited by a retry budget.
//!
//! The budget prevents retry storms. Each operation earns a fraction of a retry, elapsed time earns more, and the
//! balance is capped.

use std::time::Duration;

use firedrill_core::base::Nanos;
use rand::Rng as _;
use rand_chacha::ChaCha8Rng;

use crate::spec::RetrySpec;

/// Upper bound on a retry delay requested by the system.
pub(crate) const RETRY_AFTER_MAX: Duration = Duration::from_secs(10);
/// Cap on the balance, in seconds of the budget's rate (at least one retry). It bounds retry bursts.
const BALANCE_MAX_S: f64 = 10.0;

/// Returns the delay before `attempt` (2 or more), drawn from a window that doubles up to the cap. It is added to any
/// `retry_after`, so that clients refused together do not retry together.
#[must_use]
pub fn back_off(spec: &RetrySpec, attempt: u32, retry_after: Option<Duration>, rng: &mut ChaCha8Rng) -> Duration {
    if !spec.back_off {
        return Duration::ZERO;
    }
    let doublings = attempt.saturating_sub(2).min(20);
    let [base_ms, cap_ms] = [spec.base, spec.cap].map(|it| it.unwrap_or_default().as_millis());
    let window_ms = base_ms.saturating_mul(1 << doublings).min(cap_ms).max(1);
    let drawn = Duration::from_micros(rng.next_u64() % (window_ms * 1000 + 1));
    retry_after.unwrap_or_default() + drawn
}

impl RetrySpec {
    /// Returns the longest pause before a retry, including one that the system asks for, in milliseconds.
    #[must_use]
    pub fn backoff_max_ms(&self) -> u64 {
        self.cap
            .unwrap_or_default()
            .as_millis()
            .saturating_add(RETRY_AFTER_MAX.as_secs() * 1000)
    }
}

/// The retry budget of one load.
#[derive(Clone, Debug)]
pub struct RetryBudget {
    spec: RetrySpec,
    balance: f64,
    updated_at: Nanos,
}

impl RetryBudget {
    /// Creates a budget with one second's worth of retries.
    #[must_use]
    pub fn new(spec: RetrySpec, now: Nanos) -> Self {
        Self {
            spec,
            balance: f64::from(spec.budget_per_s),
            updated_at: now,
        }
    }

    /// Credits the fraction of a retry that a new operation earns.
    pub fn earn(&mut self) {
        self.balance = (self.balance + f64::from(self.spec.budget_percent) / 100.0).min(self.balance_max());
    }

    /// Spends one retry. Returns false if the budget is exhausted.
    pub fn spend(&mut self, now: Nanos) -> bool {
        if !self.spec.budget {
            return true;
        }
        let passed = now.since(self.updated_at).as_secs_f64();
        self.updated_at = now.max(self.updated_at);
        self.balance = passed
            .mul_add(f64::from(self.spec.budget_per_s), self.balance)
            .min(self.balance_max());
        if self.balance < 1.0 {
            return false;
        }
        self.balance -= 1.0;
        true
    }

    fn balance_max(&self) -> f64 {
        (f64::from(self.spec.budget_per_s) * BALANCE_MAX_S).max(1.0)
    }
}

#[cfg(test)]
mod tests {
    use firedrill_core::base::{HumanDuration, RngStreams};
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn backoff_window_doubles_to_cap_with_full_jitter() {
        let spec = RetrySpec {
            base: Some(HumanDuration::from_millis(20)),
            cap: Some(HumanDuration::from_millis(100)),
            ..RetrySpec::default()
        };
        let mut rng = RngStreams::new(1).stream("retry");
        for (attempt, window) in [(2, 20), (3, 40), (4, 80), (5, 100), (60, 100)] {
            let drawn: Vec<u128> = (0..2000)
                .map(|_| back_off(&spec, attempt, None, &mut rng).as_micros())
                .collect();
            let window = window * 1000;
            assert!(drawn.iter().all(|d| *d <= window), "attempt {attempt}");
            assert!(drawn.iter().any(|d| *d < window / 20) && drawn.iter().any(|d| *d > window - window / 20));
        }
    }

    #[test]
    fn backoff_honours_retry_after() {
        let mut rng = RngStreams::new(1).stream("retry");
        let requested = Duration::from_secs(3);
        assert!(back_off(&RetrySpec::default(), 2, Some(requested), &mut rng) >= requested);
    }

    #[test]
    fn backoff_and_budget_can_be_disabled() {
        let spec = RetrySpec {
            back_off: false,
            budget: false,
            ..RetrySpec::default()
        };
        let mut rng = RngStreams::new(1).stream("retry");
        assert_eq!(
            back_off(&spec, 9, Some(Duration::from_secs(3)), &mut rng),
            Duration::ZERO
        );
        let mut budget = RetryBudget::new(spec, Nanos(0));
        assert!((0..10_000).all(|_| budget.spend(Nanos(0))));
    }

    proptest! {
        /// For any sequence of operations and failures, retries never exceed what was earned.
        #[test]
        fn retries_never_exceed_the_budget(steps in proptest::collection::vec((any::<bool>(), 0..50u64), 1..400)) {
            let spec = RetrySpec { budget_percent: 20, budget_per_s: 10, ..RetrySpec::default() };
            let mut budget = RetryBudget::new(spec, Nanos(0));
            let (mut now, mut begun, mut retried) = (Nanos(0), 0u32, 0u32);
            for (begins, later_ms) in steps {
                now = now.plus(Duration::from_millis(later_ms));
                if begins {
                    budget.earn();
                    begun += 1;
                } else if budget.spend(now) {
                    retried += 1;
                }
                let earned = 10.0 + f64::from(begun) * 0.2 + now.as_millis_f64() / 1e3 * 10.0;
                prop_assert!(f64::from(retried) <= earned + 1e-6);
            }
        }
    }
}
