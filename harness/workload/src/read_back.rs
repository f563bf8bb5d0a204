//! The final read of a system's logs, which the item and messaging workloads share.

use std::time::Duration;

use firedrill_core::{
    base::RunClock,
    history::{Event, ReadBack, Recorder},
};
use tokio::task::JoinSet;

use crate::{ReadBackSummary, client::CallFailure};

/// How long the fence, and the read of one log, are retried.
pub(crate) const FINISH_TIMEOUT: Duration = Duration::from_secs(15);
/// Interval between retries of either.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Logs read concurrently.
pub(crate) const READ_CONCURRENCY: usize = 8;
/// After this many logs could not be read, the remaining logs are not tried.
const INCOMPLETE_MAX: u64 = 64;

/// Repeats `call` for up to [`FINISH_TIMEOUT`]. The error is the reason of the last attempt, or `timed_out` if that
/// attempt took longer than `timeout`.
pub(crate) async fn retry<T, F: Future<Output = Result<T, CallFailure>>>(
    clock: RunClock,
    timeout: Duration,
    timed_out: String,
    call: impl Fn() -> F,
) -> Result<T, String> {
    let deadline = clock.now().plus(FINISH_TIMEOUT);
    loop {
        let reason = match tokio::time::timeout(timeout, call()).await {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(failure)) => failure.reason,
            Err(_) => timed_out.clone(),
        };
        if clock.now().plus(RETRY_INTERVAL) >= deadline {
            return Err(reason);
        }
        clock.sleep(RETRY_INTERVAL).await;
    }
}

/// Runs the `reads`, [`READ_CONCURRENCY`] at a time, and records their results.
pub(crate) async fn read_logs<F: Future<Output = ReadBack> + Send + 'static>(
    recorder: &Recorder,
    reads: Vec<F>,
) -> ReadBackSummary {
    let (mut summary, mut waiting, mut tasks) = (ReadBackSummary::default(), reads.into_iter(), JoinSet::new());
    loop {
        while tasks.len() < READ_CONCURRENCY
            && summary.incomplete < INCOMPLETE_MAX
            && let Some(read) = waiting.next()
        {
            tasks.spawn(read);
        }
        let Some(ended) = tasks.join_next().await else {
            summary.incomplete += waiting.len() as u64;
            return summary;
        };
        let Ok(read) = ended else {
            // The task panicked, which has been printed. Count its log as incomplete.
            summary.incomplete += 1;
            continue;
        };
        summary.items += read.items.len() as u64;
        if read.complete {
            summary.complete += 1;
        } else {
            summary.incomplete += 1;
        }
        recorder.record(Event::Read(read));
    }
}
