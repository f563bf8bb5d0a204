//! Thresholds at which sessions and latency count as recovered.

use std::time::Duration;

/// Returns how many of `before` sessions must be open to count as recovered: 99%. Both the `sessions_back` metric and
/// the settle phase use this.
#[must_use]
pub const fn min_recovered_sessions(before: usize) -> usize {
    before.saturating_mul(99).div_ceil(100)
}

/// Returns the highest p99 that counts as recovered for a baseline p99 of `before`: three times as much, or 20 ms more if that
/// is higher. Both the recovery metrics and the settle phase use this if the scenario sets no limit.
#[inline]
#[must_use]
pub fn p99_max(before: Duration) -> Duration {
    before
        .saturating_mul(3)
        .max(before.saturating_add(Duration::from_millis(20)))
}

/// Like [`p99_max`], in milliseconds.
#[must_use]
pub fn p99_max_ms(before: f64) -> f64 {
    crate::base::millis(p99_max(Duration::try_from_secs_f64(before / 1e3).unwrap_or_default()))
}
