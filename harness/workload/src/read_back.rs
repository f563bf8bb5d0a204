//! The final read of a system's logs, which the item and messaging workloads share.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};

use firedrill_core::{
    base::{Nanos, RunClock, lock},
    history::{Event, ReadBack, ReadItem, Recorder, ReplicaRead},
};
use tokio::task::JoinSet;

use crate::{
    ReadBackSummary,
    client::{CallFailure, OpClient},
    engine::Engine,
};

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

/// Asks each serving node for the logs that the final read has returned. A node may serve although it has lost its copy.
pub(crate) struct ReplicaReader {
    engine: Arc<Engine>,
    client: Arc<dyn OpClient>,
    /// The index and name of each node.
    nodes: Vec<(usize, String)>,
    /// The nodes that could not be read. They are not asked for further logs.
    unreadable: Mutex<BTreeSet<usize>>,
    /// Until then, a node that lacks items may only be lagging.
    catch_up_deadline: Nanos,
}

impl ReplicaReader {
    pub(crate) fn new(engine: &Arc<Engine>, client: &Arc<dyn OpClient>) -> Arc<Self> {
        let mut nodes = Vec::new();
        if let Some(balancer) = client
            .balancer()
            .filter(|it| it.names().len() > 1 && client.reads_through_nodes())
        {
            let (serving, all) = (balancer.serving(), balancer.names().iter().cloned().enumerate());
            nodes.extend(all.filter(|(_, name)| serving.contains(name)));
        }
        Arc::new(Self {
            engine: Arc::clone(engine),
            client: Arc::clone(client),
            nodes,
            unreadable: Mutex::default(),
            catch_up_deadline: engine.clock.now().plus(FINISH_TIMEOUT),
        })
    }

    /// Records what each node lacks of the final `read`. `address` is the client's name for the log.
    pub(crate) async fn compare(&self, read: &ReadBack, address: &str, timeout: Duration) {
        for (index, name) in &self.nodes {
            if read.items.is_empty() || lock(&self.unreadable).contains(index) {
                continue;
            }
            let missing = self.missing(*index, address, &read.items, timeout).await;
            if missing.is_err() {
                lock(&self.unreadable).insert(*index);
            }
            self.engine.recorder.record(Event::custom(ReplicaRead {
                system: self.engine.system.clone(),
                at: self.engine.clock.now(),
                log: read.log.clone(),
                node: name.clone(),
                error: missing.as_ref().err().cloned(),
                missing: missing.unwrap_or_default(),
            }));
        }
    }

    async fn missing(
        &self,
        node: usize,
        address: &str,
        expected: &[ReadItem],
        timeout: Duration,
    ) -> Result<Vec<u64>, String> {
        let clock = self.engine.clock;
        loop {
            let read = || async { self.client.read_through(node, address).await.result };
            let found = retry(clock, timeout, format!("no result within {timeout:?}"), read).await?;
            let found = BTreeSet::from_iter(found.iter().map(|it| (it.item, it.hash)));
            let missing = expected.iter().filter(|it| !found.contains(&(it.item, it.hash)));
            let missing = Vec::from_iter(missing.filter_map(|it| it.item));
            if missing.is_empty() || clock.now() >= self.catch_up_deadline {
                return Ok(missing);
            }
            clock.sleep(RETRY_INTERVAL).await;
        }
    }
}
