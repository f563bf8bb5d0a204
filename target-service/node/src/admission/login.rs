//! The login rate limit, with a linear ramp after startup or on an operator's request.
//!
//! After an outage all clients reconnect at once, while the node's caches are cold. The ramp admits few at first.
//! Rejected clients get retry times spaced at the current rate, so that they do not return as a thundering herd.

use std::time::Duration;

use firedrill_proto::chat::v1::{LoginLimitStatus, RampLoginsRequest};

/// Maximum rate that an operator can request, per second.
const RATE_MAX: u32 = 1_000_000;

/// Maximum ramp duration that an operator can request.
const RAMP_MAX: Duration = Duration::from_secs(3600);

/// Maximum retry delay. A client told to wait longer may never return.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(10);

/// Minimum rate used for spacing retries, since a ramp may start at 0.
const RATE_MIN: f64 = 0.1;

/// A token bucket for logins whose rate can ramp.
#[derive(Clone, Debug)]
pub(crate) struct LoginLimit {
    /// Rate at the end of the ramp. 0 means unlimited.
    to: f64,
    /// Rate at the start of the ramp.
    from: f64,
    began: Duration,
    over: Duration,
    /// Burst size at the end of the ramp.
    burst: f64,
    tokens: f64,
    filled_at: Duration,
    /// The latest retry time handed out.
    last_retry_at: Duration,
    /// The configured rate. 0 means unlimited.
    configured: u32,
    /// Whether an operator set the current limit.
    overridden: bool,
    /// Number of logins admitted.
    admitted: u64,
    rejected: u64,
}

/// Why a ramp request is invalid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RampError {
    #[error("`configured` cannot be combined with a ramp ({from} to {to} per second over {over:?})")]
    WithConfigured { from: u32, to: u32, over: Duration },
    #[error("invalid ramp from {from} to {to} per second: each rate must be at most {RATE_MAX}")]
    Rate { from: u32, to: u32 },
    #[error("invalid ramp over {0:?}: the duration must be at most {RAMP_MAX:?}")]
    TooLong(Duration),
    #[error("cannot ramp from {from} per second over {over:?} to 0, which means no limit")]
    ToUnlimited { from: u32, over: Duration },
}

impl LoginLimit {
    /// Creates a limiter. A `per_second` of 0 means unlimited.
    pub(crate) fn new(per_second: u32, burst: u32) -> Self {
        Self {
            to: f64::from(per_second),
            from: f64::from(per_second),
            began: Duration::ZERO,
            over: Duration::ZERO,
            burst: f64::from(burst.max(1)),
            tokens: f64::from(burst.max(1)),
            filled_at: Duration::ZERO,
            last_retry_at: Duration::ZERO,
            configured: per_second,
            overridden: false,
            admitted: 0,
            rejected: 0,
        }
    }

    /// Applies an operator's request to start a ramp or to restore the configured limit.
    ///
    /// # Errors
    /// Returns a description of the invalid value and leaves the limit unchanged.
    pub(crate) fn apply_request(&mut self, request: &RampLoginsRequest, now: Duration) -> Result<(), RampError> {
        let (from, to) = (request.from_per_second, request.to_per_second);
        let over = Duration::from_millis(request.over_ms);
        if request.configured {
            if (from, to, request.over_ms) != (0, 0, 0) {
                return Err(RampError::WithConfigured { from, to, over });
            }
            self.restore(now);
            return Ok(());
        }
        if from > RATE_MAX || to > RATE_MAX {
            return Err(RampError::Rate { from, to });
        }
        if over > RAMP_MAX {
            return Err(RampError::TooLong(over));
        }
        if to == 0 && (from, request.over_ms) != (0, 0) {
            return Err(RampError::ToUnlimited { from, over });
        }
        self.ramp((from, to), over, now);
        self.overridden = true;
        Ok(())
    }

    /// Restores the configured limit immediately. Keeps saved tokens and resets the retry schedule.
    fn restore(&mut self, now: Duration) {
        self.fill(now);
        self.to = f64::from(self.configured);
        self.from = self.to;
        (self.began, self.over, self.filled_at) = (now, Duration::ZERO, now);
        self.tokens = self.tokens.min(self.burst);
        self.last_retry_at = self.last_retry_at.min(now);
        self.overridden = false;
    }

    /// Returns the current limit and counters.
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "both rates were converted from u32"
    )]
    pub(crate) fn status(&self, now: Duration) -> LoginLimitStatus {
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        LoginLimitStatus {
            per_second: self.rate(now),
            from_per_second: self.from as u32,
            to_per_second: self.to as u32,
            over_ms: ms(self.over),
            elapsed_ms: ms(now.saturating_sub(self.began).min(self.over)),
            overridden: self.overridden,
            configured_per_second: self.configured,
            admitted: self.admitted,
            deferred: self.rejected,
        }
    }

    /// Starts a ramp between two rates per second. Resets the tokens to the burst size at the start of the ramp.
    pub(crate) fn ramp(&mut self, (from, to): (u32, u32), over: Duration, now: Duration) {
        (self.from, self.to) = (f64::from(from), f64::from(to));
        (self.began, self.over) = (now, over);
        self.filled_at = now;
        self.tokens = self.burst_at(now);
    }

    /// Returns the current rate per second. 0 means unlimited.
    pub(crate) fn rate(&self, now: Duration) -> f64 {
        let elapsed = now.saturating_sub(self.began);
        if self.to == 0.0 || elapsed >= self.over {
            return self.to;
        }
        let share = elapsed.as_secs_f64() / self.over.as_secs_f64();
        (self.to - self.from).mul_add(share, self.from)
    }

    /// Takes a token, or returns a retry delay.
    pub(crate) fn take(&mut self, now: Duration) -> Result<(), Duration> {
        if self.to == 0.0 {
            self.admitted += 1;
            return Ok(());
        }
        self.fill(now);
        if self.tokens >= 1.0 {
            self.tokens -= 1.0;
            self.admitted += 1;
            return Ok(());
        }
        self.rejected += 1;
        let gap = |at: Duration, log_ins: f64| Duration::from_secs_f64(log_ins / self.rate(at).max(RATE_MIN));
        let free = now + gap(now, 1.0 - self.tokens);
        let after = self.last_retry_at + gap(self.last_retry_at.max(now), 1.0);
        self.last_retry_at = free.max(after).min(now + RETRY_DELAY_MAX);
        Err(self.last_retry_at - now)
    }

    fn fill(&mut self, now: Duration) {
        if now <= self.filled_at {
            return;
        }
        let earned = self.earned(self.filled_at, now);
        self.filled_at = now;
        self.tokens = (self.tokens + earned).min(self.burst_at(now));
    }

    /// Integrates the rate between two times. The rate is linear on each side of the ramp's end, so the trapezoid rule
    /// is exact.
    fn earned(&self, since: Duration, now: Duration) -> f64 {
        let end = (self.began + self.over).clamp(since, now);
        let area = |from: Duration, to: Duration, rate: f64| (to - from).as_secs_f64() * rate;
        let on_ramp = if end > since {
            let top = if end == self.began + self.over {
                self.to
            } else {
                self.rate(end)
            };
            f64::midpoint(self.rate(since), top)
        } else {
            0.0
        };
        area(since, end, on_ramp) + area(end, now, self.to)
    }

    fn burst_at(&self, now: Duration) -> f64 {
        if self.to == 0.0 {
            return self.burst;
        }
        (self.burst * (self.rate(now) / self.to).min(1.0)).max(1.0)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn at(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// Returns how many logins are admitted between two times, at one attempt per millisecond.
    fn admitted(limit: &mut LoginLimit, from: u64, to: u64) -> usize {
        (from..to).filter(|ms| limit.take(at(*ms)).is_ok()).count()
    }

    #[test]
    fn limit_allows_burst_then_rate() {
        let mut limit = LoginLimit::new(100, 30);
        assert_eq!(admitted(&mut limit, 1, 2), 1);
        let first = (0..100).filter(|_| limit.take(at(2)).is_ok()).count();
        assert_eq!(first, 29);
        assert!(admitted(&mut limit, 3, 1003).abs_diff(100) <= 1);
    }

    #[test]
    fn ramp_admits_the_integral_of_its_rate() {
        let mut limit = LoginLimit::new(200, 20);
        limit.ramp((20, 200), at(10_000), at(1000));
        assert!((limit.rate(at(6000)) - 110.0).abs() < 1e-9);
        // The mean of 20 and 110 for five seconds, of 110 and 200 for five, and then 200.
        assert!(admitted(&mut limit, 1001, 6001).abs_diff(325) <= 4);
        assert!(admitted(&mut limit, 6001, 11_001).abs_diff(775) <= 4);
        assert!(admitted(&mut limit, 11_001, 13_001).abs_diff(400) <= 4);
    }

    #[test]
    fn new_ramp_discards_saved_burst() {
        let mut limit = LoginLimit::new(100, 50);
        limit.ramp((1, 100), at(10_000), at(60_000));
        assert!(
            admitted(&mut limit, 60_000, 61_000) <= 8,
            "about one a second, growing by ten"
        );
    }

    #[test]
    fn retry_delays_are_staggered() {
        let mut limit = LoginLimit::new(10, 1);
        assert!(limit.take(at(0)).is_ok());
        let delays: Vec<Duration> = (0..5).map(|_| limit.take(at(0)).unwrap_err()).collect();
        assert_eq!(delays, [100, 200, 300, 400, 500].map(at));
        for _ in 0..1000 {
            assert!(limit.take(at(0)).unwrap_err() <= RETRY_DELAY_MAX);
        }
    }

    fn ramp(from_per_second: u32, to_per_second: u32, over_ms: u64) -> RampLoginsRequest {
        RampLoginsRequest {
            from_per_second,
            to_per_second,
            over_ms,
            configured: false,
        }
    }

    const RESTORE_CONFIGURED: RampLoginsRequest = RampLoginsRequest {
        from_per_second: 0,
        to_per_second: 0,
        over_ms: 0,
        configured: true,
    };

    #[test]
    fn operator_ramp_shows_in_status_and_can_be_reverted() {
        let mut limit = LoginLimit::new(100, 10);
        limit
            .apply_request(&ramp(10, 20, 10_000), at(1000))
            .expect("valid request");
        let status = limit.status(at(6000));
        assert_eq!(
            (status.from_per_second, status.to_per_second, status.over_ms),
            (10, 20, 10_000)
        );
        assert_eq!((status.elapsed_ms, status.configured_per_second), (5000, 100));
        assert!(
            status.overridden && (status.per_second - 15.0).abs() < 1e-9,
            "{status:?}"
        );
        let got_in = admitted(&mut limit, 6000, 7000);
        let status = limit.status(at(30_000));
        assert_eq!(
            (status.admitted, status.deferred),
            (got_in as u64, 1000 - got_in as u64)
        );
        assert_eq!((status.elapsed_ms, status.per_second), (10_000, 20.0));

        limit
            .apply_request(&RESTORE_CONFIGURED, at(30_000))
            .expect("valid request");
        let status = limit.status(at(30_001));
        assert_eq!(
            (status.per_second, status.over_ms, status.overridden),
            (100.0, 0, false)
        );
        // The saved burst plus one second at the configured rate.
        assert!(admitted(&mut limit, 30_001, 31_001).abs_diff(110) <= 2);
    }

    #[test]
    fn restoring_limit_resets_retry_schedule() {
        let mut limit = LoginLimit::new(100, 1);
        limit.apply_request(&ramp(1, 1, 1000), at(0)).expect("valid request");
        for _ in 0..20 {
            let _ = limit.take(at(1));
        }
        limit.apply_request(&RESTORE_CONFIGURED, at(2)).expect("valid request");
        assert!(limit.take(at(2)).is_err_and(|after| after <= at(20)));
    }

    #[test]
    fn invalid_ramp_is_rejected_without_effect() {
        let mut limit = LoginLimit::new(100, 1);
        for (request, expected) in [
            (ramp(RATE_MAX + 1, 1, 0), "at most 1000000"),
            (ramp(1, RATE_MAX + 1, 0), "at most 1000000"),
            (ramp(1, 2, 3_600_001), "at most 3600s"),
            (ramp(1, 0, 0), "no limit"),
            (ramp(0, 0, 1), "no limit"),
            (
                RampLoginsRequest {
                    to_per_second: 1,
                    ..RESTORE_CONFIGURED
                },
                "cannot be combined",
            ),
        ] {
            let refused = limit.apply_request(&request, at(5)).expect_err("refused").to_string();
            assert!(refused.contains(expected), "{request:?}: {refused}");
        }
        assert_eq!(limit.status(at(6)), LoginLimit::new(100, 1).status(at(6)));
        limit.apply_request(&ramp(0, 0, 0), at(7)).expect("no limit, at once");
        assert_eq!(admitted(&mut limit, 8, 1008), 1000);
    }

    #[test]
    fn unlimited_rate_ignores_ramp() {
        let mut limit = LoginLimit::new(0, 1);
        limit.ramp((5, 0), at(1000), at(0));
        assert_eq!(admitted(&mut limit, 0, 1000), 1000);
    }

    proptest! {
        /// For any ramp and arrival times, admissions never exceed the integral of the rate plus the burst.
        #[test]
        fn never_more_than_the_area_under_the_rate(
            tries in proptest::collection::vec(0..50u64, 1..300),
            from in 0..50u32, to in 1..300u32, over in 0..5000u64, burst in 1..20u32,
        ) {
            let mut limit = LoginLimit::new(to, burst);
            limit.ramp((from, to), at(over), at(0));
            let (mut now, mut taken, mut area) = (0, 0.0, 0.0);
            for later in tries {
                // Integrate numerically, independently of the limiter's own formula.
                for ms in now..now + later {
                    area += limit.rate(at(ms)).max(limit.rate(at(ms + 1))) / 1e3;
                }
                now += later;
                taken += f64::from(u8::from(limit.take(at(now)).is_ok()));
                prop_assert!(taken <= area + f64::from(burst) + 1e-6);
            }
        }
    }
}
