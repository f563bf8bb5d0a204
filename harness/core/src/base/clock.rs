//! The monotonic clock shared by all components of a run.

use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

/// Nanoseconds since the run's origin. Times before the origin cannot be represented.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Nanos(pub u64);

impl Nanos {
    /// Returns the time `duration` after the origin.
    #[must_use]
    pub fn from_duration(duration: Duration) -> Self {
        Self(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX))
    }

    /// Returns the time `ms` milliseconds after the origin.
    #[must_use]
    pub const fn from_millis(ms: u64) -> Self {
        Self(ms.saturating_mul(1_000_000))
    }

    /// Returns the time in fractional milliseconds.
    #[must_use]
    #[expect(
        clippy::cast_precision_loss,
        reason = "a run lasts hours at most, which f64 represents to the microsecond"
    )]
    pub fn as_millis_f64(self) -> f64 {
        self.0 as f64 / 1e6
    }

    /// Returns the time from `earlier` to `self`, or zero if `earlier` is later.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    /// Adds `duration`, saturating on overflow.
    #[must_use]
    pub fn plus(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(Self::from_duration(duration).0))
    }

    /// Subtracts `duration`, saturating at the origin.
    #[must_use]
    pub fn minus(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(Self::from_duration(duration).0))
    }
}

/// Converts a duration to fractional milliseconds.
#[must_use]
pub fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

/// The clock of a run: CLOCK_MONOTONIC minus the origin.
///
/// All processes on a host share CLOCK_MONOTONIC, so timestamps from child processes have no skew. A virtual clock uses
/// tokio's time instead, which auto-advances while paused, so calibration takes seconds rather than hours.
#[derive(Clone, Copy, Debug)]
pub struct RunClock {
    source: Source,
}

#[derive(Clone, Copy, Debug)]
enum Source {
    Monotonic { origin_ns: u64 },
    Virtual { origin: tokio::time::Instant },
}

impl RunClock {
    /// Starts a clock whose origin is now.
    #[must_use]
    pub fn start() -> Self {
        Self::with_origin(monotonic_ns())
    }

    /// Creates a clock with the given origin, for another process in the same run.
    #[must_use]
    pub const fn with_origin(origin_monotonic_ns: u64) -> Self {
        let source = Source::Monotonic {
            origin_ns: origin_monotonic_ns,
        };
        Self { source }
    }

    /// Starts a clock backed by the current tokio runtime's time. It is valid only on that runtime.
    #[must_use]
    pub fn start_virtual() -> Self {
        let source = Source::Virtual {
            origin: tokio::time::Instant::now(),
        };
        Self { source }
    }

    /// Returns whether the clock was created by [`RunClock::start_virtual`].
    #[must_use]
    pub const fn is_virtual(&self) -> bool {
        matches!(self.source, Source::Virtual { .. })
    }

    /// Returns the origin on CLOCK_MONOTONIC, or 0 for a virtual clock.
    #[must_use]
    pub const fn origin_monotonic_ns(&self) -> u64 {
        match self.source {
            Source::Monotonic { origin_ns } => origin_ns,
            Source::Virtual { .. } => 0,
        }
    }

    /// Returns the current time.
    #[must_use]
    pub fn now(&self) -> Nanos {
        match self.source {
            Source::Monotonic { origin_ns } => Nanos(monotonic_ns().saturating_sub(origin_ns)),
            Source::Virtual { origin } => Nanos::from_duration(super::virtual_time::now() - origin),
        }
    }

    /// Sleeps until `at`, or returns immediately if it has passed. tokio's timer has millisecond resolution.
    #[expect(clippy::disallowed_methods, reason = "this type wraps the real clock")]
    pub async fn sleep_until(&self, at: Nanos) {
        match self.source {
            Source::Monotonic { .. } => {
                let wait = at.since(self.now());
                if !wait.is_zero() {
                    tokio::time::sleep(wait).await;
                }
            }
            Source::Virtual { origin } => tokio::time::sleep_until(origin + Duration::from_nanos(at.0)).await,
        }
    }

    /// Sleeps for `duration`.
    #[expect(clippy::disallowed_methods, reason = "this type wraps the real clock")]
    pub async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }

    /// Simulates a stall by advancing a virtual clock by `duration`, so timers due in that interval fire late. Does
    /// nothing on the real clock.
    pub async fn simulate_stall(&self, duration: Duration) {
        if self.is_virtual() {
            tokio::time::advance(duration).await;
        }
    }

    /// Blocks the calling thread until `at`, accurate to tens of microseconds if the host allows. Intended for
    /// dedicated threads that need precise timing. Does not block on a virtual clock.
    pub fn block_until(&self, at: Nanos) {
        if let Source::Monotonic { origin_ns } = self.source {
            block_until_monotonic(origin_ns.saturating_add(at.0));
        }
    }
}

/// Sleeps until an absolute time, so that a signal or a late start adds no delay.
#[cfg(target_os = "linux")]
fn block_until_monotonic(at_ns: u64) {
    use nix::{
        sys::time::TimeSpec,
        time::{ClockNanosleepFlags, clock_nanosleep},
    };
    let seconds = i64::try_from(at_ns / 1_000_000_000).unwrap_or(i64::MAX);
    let nanos = i64::try_from(at_ns % 1_000_000_000).unwrap_or(0);
    let at = TimeSpec::new(seconds, nanos);
    while clock_nanosleep(ClockId::CLOCK_MONOTONIC, ClockNanosleepFlags::TIMER_ABSTIME, &at)
        == Err(nix::errno::Errno::EINTR)
    {}
}

/// Falls back to a relative sleep on other platforms.
#[cfg(not(target_os = "linux"))]
#[expect(clippy::disallowed_methods, reason = "this module wraps the real clock")]
fn block_until_monotonic(at_ns: u64) {
    std::thread::sleep(Duration::from_nanos(at_ns.saturating_sub(monotonic_ns())));
}

fn monotonic_ns() -> u64 {
    let now = clock_gettime(ClockId::CLOCK_MONOTONIC).expect("CLOCK_MONOTONIC exists on every supported system");
    u64::try_from(now.tv_sec()).unwrap_or(0) * 1_000_000_000 + u64::try_from(now.tv_nsec()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_is_monotonic_and_saturates_at_origin() {
        let clock = RunClock::start();
        let a = clock.now();
        let b = clock.now();
        assert!(b >= a);
        assert_eq!(a.since(b.plus(Duration::from_secs(1))), Duration::ZERO);
        assert_eq!(Nanos(5).minus(Duration::from_secs(1)), Nanos(0));
    }

    #[test]
    fn clocks_with_same_origin_agree() {
        let here = RunClock::start();
        let there = RunClock::with_origin(here.origin_monotonic_ns());
        let (a, b, c) = (here.now(), there.now(), here.now());
        assert!(a <= b && b <= c);
    }

    #[test]
    fn blocking_never_ends_early() {
        let clock = RunClock::start();
        let at = clock.now().plus(Duration::from_millis(3));
        clock.block_until(at);
        assert!(clock.now() >= at);
        clock.block_until(Nanos(0));
    }

    #[tokio::test(start_paused = true)]
    async fn virtual_clock_auto_advances() {
        let clock = RunClock::start_virtual();
        clock.sleep_until(Nanos::from_millis(3_600_000)).await;
        assert_eq!(clock.now(), Nanos::from_millis(3_600_000));
    }
}
