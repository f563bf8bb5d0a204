//! A rate limit on the run clock.

use std::time::Duration;

use super::Nanos;

const BURST: Duration = Duration::from_secs(1);

/// Admits events at a fixed rate, with a burst of one second's worth (the generic cell rate algorithm).
#[derive(Clone, Copy, Debug, Default)]
pub struct RateLimit {
    /// When the admitted events would have ended if they were evenly spaced.
    busy_until: Nanos,
}

impl RateLimit {
    /// Returns whether an event at `now` fits into a rate of `per_s`, and if so counts it.
    pub fn admit(&mut self, now: Nanos, per_s: u32) -> bool {
        let busy_until = self.busy_until.max(now).plus(BURST / per_s.max(1));
        let fits = busy_until <= now.plus(BURST);
        if fits {
            self.busy_until = busy_until;
        }
        fits
    }
}
