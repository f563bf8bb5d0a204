//! The final read of a system's logs, which the item and messaging workloads share.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use firedrill_core::{
    base::{Nanos, RunClock, lock},
    history::{Event, HarnessEvent, HarnessKind, ReadBack, ReadItem, Recorder, ReplicaRead},
};
use tokio::task::JoinSet;

use crate::{
    ReadBackSummary,
    balancer::Health,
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
/// How often a final read that lacked entries is repeated, for each node of the system.
const REPETITIONS_PER_NODE: usize = 2;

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

/// Asks each node for the logs that the final read has returned. A node may serve although it has lost its copy.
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
            // A follower may refuse the load and still be read. The health checks report a node that has stopped serving.
            let is_asked =
                |health: Health, name: &String| !health.is_absent && (serving.contains(name) || !health.has_served);
            nodes.extend(all.filter(|(index, name)| is_asked(balancer.health(*index), name)));
        }
        Arc::new(Self {
            engine: Arc::clone(engine),
            client: Arc::clone(client),
            nodes,
            unreadable: Mutex::default(),
            catch_up_deadline: engine.clock.now().plus(FINISH_TIMEOUT),
        })
    }

    /// Records how each node's copy differs from the final `read`. `address` is the client's name for the log. `is_load`
    /// tells the load's items from the harness's own, which `read` does not have.
    ///
    /// If a copy has more than `read`, the final read may have asked a node that was only lagging. See [`Self::caught_up`].
    pub(crate) async fn compare<F: Future<Output = Result<Vec<ReadItem>, String>>>(
        &self,
        read: &mut ReadBack,
        read_again: impl Fn() -> F,
        address: &str,
        timeout: Duration,
        is_load: impl Fn(&ReadItem) -> bool,
    ) {
        let mut copies = self.read_copies(read, address, timeout, &is_load).await;
        if copies.iter().any(|it| !it.extra.is_empty())
            && let Some(items) = self.caught_up(&read.items, read_again, &is_load).await
        {
            let (at, system) = (self.engine.clock.now(), &self.engine.system);
            (read.items, read.ended) = (items, at);
            self.engine.recorder.record(Event::Harness(HarnessEvent {
                at,
                kind: HarnessKind::Unconfirmed,
                text: format!(
                    "a final read of {system} lacked entries that every later read returned, so it counts as a stale read and not as a loss"
                ),
            }));
            // A node that could not be read is not asked again.
            copies.retain(|it| it.error.is_some());
            copies.extend(self.read_copies(read, address, timeout, &is_load).await);
        }
        for copy in copies {
            self.engine.recorder.record(Event::custom(copy));
        }
    }

    /// Repeats the final read, and returns the shortest result if every repetition has all of the `first` result and more.
    ///
    /// One repetition is not enough: a client that takes turns between servers would hide the one that has lost its copy.
    async fn caught_up<F: Future<Output = Result<Vec<ReadItem>, String>>>(
        &self,
        first: &[ReadItem],
        read_again: impl Fn() -> F,
        is_load: impl Fn(&ReadItem) -> bool,
    ) -> Option<Vec<ReadItem>> {
        let mut shortest: Option<Vec<ReadItem>> = None;
        for _ in 0..REPETITIONS_PER_NODE * self.nodes.len() {
            let items = Vec::from_iter(read_again().await.ok()?.into_iter().filter(&is_load));
            let mut rest = items.iter().map(|it| (it.item, it.hash));
            let has_first = first.iter().all(|it| rest.any(|other| other == (it.item, it.hash)));
            if !has_first || items.len() == first.len() {
                return None;
            }
            shortest = shortest.filter(|it| it.len() <= items.len()).or(Some(items));
        }
        shortest
    }

    /// Reads the log through each node, until no node lacks an item or the time to catch up is over.
    async fn read_copies(
        &self,
        read: &ReadBack,
        address: &str,
        timeout: Duration,
        is_load: impl Fn(&ReadItem) -> bool,
    ) -> Vec<ReplicaRead> {
        let clock = self.engine.clock;
        let is_readable = |index: &usize| read.complete && !lock(&self.unreadable).contains(index);
        let mut waiting = Vec::from_iter(self.nodes.iter().filter(|(index, _)| is_readable(index)));
        let mut results = BTreeMap::new();
        while !waiting.is_empty() {
            for (index, name) in waiting {
                let call = || async { self.client.read_through(*index, address).await.result };
                let found = retry(clock, timeout, format!("no result within {timeout:?}"), call).await;
                let mut result = ReplicaRead {
                    system: self.engine.system.clone(),
                    at: clock.now(),
                    log: read.log.clone(),
                    node: name.clone(),
                    missing: Vec::new(),
                    extra: Vec::new(),
                    reordered: Vec::new(),
                    error: found.as_ref().err().cloned(),
                };
                match found {
                    Ok(copy) => find_differences(&read.items, copy.into_iter().filter(&is_load), &mut result),
                    Err(_) => drop(lock(&self.unreadable).insert(*index)),
                }
                results.insert(*index, result);
            }
            add_missing_from_other_copies(&read.items, &mut results);
            let may_lag = |index: &usize| results.get(index).is_some_and(|it| !it.missing.is_empty());
            let has_time = clock.now() < self.catch_up_deadline;
            waiting = self
                .nodes
                .iter()
                .filter(|(index, _)| has_time && may_lag(index))
                .collect();
            if !waiting.is_empty() {
                clock.sleep(RETRY_INTERVAL).await;
            }
        }
        results.into_values().collect()
    }
}

/// Makes each copy lack the items that only other copies have. The final read may have asked the node that lost them.
fn add_missing_from_other_copies(final_read: &[ReadItem], copies: &mut BTreeMap<usize, ReplicaRead>) {
    let ids = |copy: &ReplicaRead| BTreeSet::from_iter(copy.extra.iter().flatten().copied());
    let mut elsewhere = BTreeSet::from_iter(copies.values().flat_map(ids));
    for id in final_read.iter().filter_map(|it| it.item) {
        elsewhere.remove(&id);
    }
    for copy in copies.values_mut().filter(|it| it.error.is_none()) {
        copy.missing.extend(elsewhere.difference(&ids(copy)));
        copy.missing.sort_unstable();
        copy.missing.dedup();
    }
}

/// Fills in how `copy` differs from `expected`. Positions are not compared, because each node may number its own.
fn find_differences(expected: &[ReadItem], copy: impl Iterator<Item = ReadItem>, result: &mut ReplicaRead) {
    // For each item, its first index in `expected`, and how often it is there and in the copy.
    let mut known = BTreeMap::new();
    for (index, it) in expected.iter().enumerate() {
        known.entry((it.item, it.hash)).or_insert((index, 0, 0)).1 += 1;
    }
    let mut indexes = Vec::new();
    for it in copy {
        let Some((index, in_expected, in_copy)) = known.get_mut(&(it.item, it.hash)) else {
            result.extra.push(it.item);
            continue;
        };
        *in_copy += 1;
        if *in_copy == 1 {
            indexes.push(*index);
        } else if in_copy > in_expected {
            result.extra.push(it.item);
        }
    }
    if !indexes.is_sorted() {
        result.reordered = indexes.into_iter().filter_map(|index| expected[index].item).collect();
    }
    let missing = known.into_iter().filter(|(_, (.., in_copy))| *in_copy == 0);
    result.missing = missing.filter_map(|((item, _), _)| item).collect();
}
