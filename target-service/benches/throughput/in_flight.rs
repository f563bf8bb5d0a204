//! Closed-loop load generator: each client waits for a response before sending its next request.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use firedrill::base::RunClock;
use tokio::task::JoinSet;

use crate::common::Result;

/// Delay after a failure, so that rejected requests do not dominate the load.
const FAILURE_BACKOFF: Duration = Duration::from_millis(10);

/// The operation that clients perform.
#[async_trait]
pub(crate) trait Operation: Send + Sync {
    /// Makes one attempt as client number `client`. Returns whether it was acknowledged.
    async fn attempt(&self, client: usize) -> bool;
}

/// Results of a measurement.
#[derive(Debug, Default)]
pub(crate) struct LoadResult {
    /// Length of the measurement window.
    duration: Duration,
    /// Latency of each acknowledged attempt that completed in the window.
    pub(crate) latencies: Vec<Duration>,
    /// Attempts that were not acknowledged.
    pub(crate) failed: u64,
}

impl LoadResult {
    pub(crate) fn add(&mut self, other: Self) {
        self.duration += other.duration;
        self.latencies.extend(other.latencies);
        self.failed += other.failed;
    }

    /// Returns acknowledged attempts per second.
    #[expect(clippy::cast_precision_loss, reason = "far below 2^53")]
    pub(crate) fn per_second(&self) -> f64 {
        self.latencies.len() as f64 / self.duration.as_secs_f64()
    }
}

/// Keeps `clients` attempts in flight and measures for `duration` after a warm-up.
pub(crate) async fn run_closed_loop(
    clock: RunClock,
    attempts: &Arc<dyn Operation>,
    clients: usize,
    warm_up: Duration,
    duration: Duration,
) -> Result<LoadResult> {
    let from = clock.now().plus(warm_up);
    let until = from.plus(duration);
    let mut tasks = JoinSet::new();
    for client in 0..clients {
        let attempts = Arc::clone(attempts);
        tasks.spawn(async move {
            let mut measured = LoadResult::default();
            loop {
                let sent = clock.now();
                if sent >= until {
                    return measured;
                }
                let acknowledged = attempts.attempt(client).await;
                let done = clock.now();
                let counts = done >= from && done < until;
                if acknowledged && counts {
                    measured.latencies.push(done.since(sent));
                } else if !acknowledged {
                    measured.failed += u64::from(counts);
                    clock.sleep(FAILURE_BACKOFF).await;
                }
            }
        });
    }
    let mut all = LoadResult::default();
    while let Some(ended) = tasks.join_next().await {
        all.add(ended?);
    }
    all.duration = duration;
    if all.latencies.is_empty() {
        return Err(format!(
            "{clients} clients got no acknowledgement in {duration:?}; {} attempts failed",
            all.failed
        )
        .into());
    }
    Ok(all)
}
