//! Runs tasks on one thread in virtual time: the clock jumps to the next timer whenever no task can run.
//!
//! With the same seed, the tasks run in the same order, as long as nothing they wait for comes from another thread.

use std::{cell::Cell, io, time::Duration};

use tokio::{runtime::Builder, task::JoinError, time::Instant};

/// Whether tokio's own random choices are seeded. That needs `--cfg tokio_unstable`, which `.cargo/config.toml` sets.
pub const IS_REPEATABLE: bool = cfg!(tokio_unstable);

thread_local! {
    /// While virtual time is active: the last instant at which the run clock was read, and how often.
    static READINGS: Cell<Option<(Instant, u64)>> = const { Cell::new(None) };
}

/// Runs the future that `start` returns to completion on this thread, and then drops the tasks that it spawned. The
/// runtime has timers, but no sockets or signals. Must be called outside any runtime.
///
/// # Errors
/// Fails if the runtime cannot be created.
pub fn run<F: Future>(seed: u64, start: impl FnOnce() -> F) -> io::Result<F::Output> {
    let mut builder = Builder::new_current_thread();
    #[cfg(tokio_unstable)]
    builder.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()));
    #[cfg(not(tokio_unstable))]
    let _ = seed;
    let runtime = builder.enable_time().start_paused(true).build()?;
    let output = runtime.block_on(async {
        READINGS.set(Some((Instant::now(), 0)));
        start().await
    });
    drop(runtime);
    READINGS.set(None);
    Ok(output)
}

/// Returns whether this thread is inside [`run`].
#[must_use]
pub fn is_active() -> bool {
    READINGS.get().is_some()
}

/// Runs `work` on a blocking thread, or in place while virtual time is active.
///
/// # Errors
/// Fails if `work` panics on the blocking thread.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, JoinError> {
    match is_active() {
        true => Ok(work()),
        false => tokio::task::spawn_blocking(work).await,
    }
}

/// Returns tokio's time. Inside [`run`], each reading is a nanosecond later than the last, because checkers derive the
/// order of events from their times.
pub(super) fn now() -> Instant {
    let now = Instant::now();
    let Some((last, count)) = READINGS.get() else {
        return now;
    };
    let count = if last == now { count + 1 } else { 0 };
    READINGS.set(Some((now, count)));
    now + Duration::from_nanos(count.min(999_999))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::RunClock;

    #[test]
    fn an_hour_passes_at_once_and_readings_never_tie() {
        let readings = run(1, async || {
            let clock = RunClock::start_virtual();
            clock.sleep(Duration::from_secs(3600)).await;
            [clock.now().0, clock.now().0]
        });
        assert_eq!(readings.unwrap(), [3_600_000_000_000, 3_600_000_000_001]);
        assert!(!is_active());
    }
}
