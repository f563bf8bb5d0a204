//! The final read of a system's logs, which the item and messaging workloads share.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use firedrill_core::{
    base::{Nanos, RunClock, lock},
    history::{Event, ReadBack, ReadItem, Recorder, ReplicaRead},
};
use tokio::task::JoinSet;

use crate::{
    Balancer, ReadBackSummary,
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

/// A log that each node is asked for.
pub(crate) struct Log<'a> {
    /// The client's name for the log.
    pub(crate) address: &'a str,
    /// The timeout of one read.
    pub(crate) timeout: Duration,
    /// Tells the load's items from the harness's own.
    pub(crate) is_load: &'a (dyn Fn(&ReadItem) -> bool + Sync),
    /// The acknowledged markers that the final read returned. Each copy must have them too.
    pub(crate) markers: BTreeSet<u64>,
    /// Describes how the markers in a copy break the guarantee, if they do.
    pub(crate) marker_defect: &'a (dyn Fn(&[ReadItem]) -> Option<String> + Sync),
}

/// A node that is a member of the system at the end of a run.
#[derive(Clone)]
pub(crate) struct Replica {
    pub(crate) index: usize,
    pub(crate) name: String,
    pub(crate) service: Service,
}

/// Whether a node serves the load.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Service {
    Serves,
    /// It may be a former primary, or be down, which the health checks report.
    HasStopped,
    /// It may be a standby.
    HasNeverServed,
}

impl Replica {
    pub(crate) fn all(balancer: &Balancer) -> Vec<Self> {
        let (serving, all) = (balancer.serving(), balancer.names().iter().cloned().enumerate());
        let members = all.filter(|(index, _)| !balancer.health(*index).is_absent);
        let replica = |(index, name): (usize, String)| {
            let service = match balancer.health(index).has_served {
                true if serving.contains(&name) => Service::Serves,
                true => Service::HasStopped,
                false => Service::HasNeverServed,
            };
            Self { index, name, service }
        };
        members.map(replica).collect()
    }

    /// Warns that a node that has stopped serving could not be read.
    pub(crate) fn warn_unchecked(&self, engine: &Engine) {
        let name = &self.name;
        engine.warn(format!(
            "the copy on {name} was not checked: the node no longer serves, and could not be read"
        ));
    }
}

/// Asks each node for the logs that the final read has returned. A node may serve although it has lost its copy.
pub(crate) struct ReplicaReader {
    engine: Arc<Engine>,
    client: Arc<dyn OpClient>,
    nodes: Vec<Replica>,
    /// The nodes that could not be read. They are not asked for further logs.
    unreadable: Mutex<BTreeSet<usize>>,
    /// Until then, a node that lacks items may only be lagging.
    catch_up_deadline: Nanos,
}

impl ReplicaReader {
    pub(crate) fn new(engine: &Arc<Engine>, client: &Arc<dyn OpClient>) -> Arc<Self> {
        let balancer = client
            .balancer()
            .filter(|it| it.names().len() > 1 && client.reads_through_nodes());
        Arc::new(Self {
            engine: Arc::clone(engine),
            client: Arc::clone(client),
            nodes: balancer.map(Replica::all).unwrap_or_default(),
            unreadable: Mutex::default(),
            catch_up_deadline: engine.clock.now().plus(FINISH_TIMEOUT),
        })
    }

    /// Records how each node's copy of `log` differs from the final `read`, which has only the load's items.
    ///
    /// If a copy has more than `read`, the final read may have asked a node that was only lagging. See [`Self::caught_up`].
    pub(crate) async fn compare<F: Future<Output = Result<Vec<ReadItem>, String>>>(
        &self,
        read: &mut ReadBack,
        read_again: impl Fn() -> F,
        log: &Log<'_>,
    ) {
        let mut copies = self.read_copies(read, log).await;
        if copies.iter().any(|it| !it.extra.is_empty())
            && let Some(items) = self.caught_up(&read.items, read_again, log).await
        {
            (read.items, read.ended) = (items, self.engine.clock.now());
            self.engine.warn(format!(
                "a final read of {} lacked entries that every later read returned, so it counts as a stale read and not as a loss",
                self.engine.system
            ));
            // A node that could not be read is not asked again.
            copies.retain(|it| it.error.is_some());
            copies.extend(self.read_copies(read, log).await);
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
        log: &Log<'_>,
    ) -> Option<Vec<ReadItem>> {
        // The order is judged in each node's copy.
        let sorted = |items: &[ReadItem]| {
            let mut keys = Vec::from_iter(items.iter().map(|it| (it.item, it.hash)));
            keys.sort_unstable();
            keys
        };
        let (first, mut shortest) = (sorted(first), None::<Vec<ReadItem>>);
        for _ in 0..REPETITIONS_PER_NODE * self.nodes.len() {
            let items = Vec::from_iter(read_again().await.ok()?.into_iter().filter(log.is_load));
            let mut rest = sorted(&items).into_iter();
            if items.len() == first.len() || !first.iter().all(|key| rest.any(|it| it == *key)) {
                return None;
            }
            shortest = shortest.filter(|it| it.len() <= items.len()).or(Some(items));
        }
        shortest
    }

    /// Reads the log through each node, until no node lacks an item or the time to catch up is over.
    async fn read_copies(&self, read: &ReadBack, log: &Log<'_>) -> Vec<ReplicaRead> {
        let clock = self.engine.clock;
        let is_readable = |node: &&Replica| read.complete && !lock(&self.unreadable).contains(&node.index);
        let mut waiting = Vec::from_iter(self.nodes.iter().filter(is_readable));
        let mut results = BTreeMap::new();
        while !waiting.is_empty() {
            for node in &waiting {
                results.extend(self.read_copy(node, read, log).await.map(|it| (node.index, it)));
            }
            add_missing_from_other_copies(&read.items, &mut results);
            let may_lag = |it: &ReplicaRead| !it.missing.is_empty() || it.missing_markers > 0;
            let has_time = clock.now() < self.catch_up_deadline;
            let lagging = self
                .nodes
                .iter()
                .filter(|node| has_time && results.get(&node.index).is_some_and(may_lag));
            waiting = lagging.collect();
            if !waiting.is_empty() {
                clock.sleep(RETRY_INTERVAL).await;
            }
        }
        results.into_values().collect()
    }

    /// Returns `None`, with a warning, if a node that has stopped serving cannot be read at the first attempt.
    async fn read_copy(&self, node: &Replica, read: &ReadBack, log: &Log<'_>) -> Option<ReplicaRead> {
        let (clock, timeout) = (self.engine.clock, log.timeout);
        let call = || async { self.client.read_through(node.index, log.address).await.result };
        let found = match node.service == Service::HasStopped {
            true => {
                let found = tokio::time::timeout(timeout, call()).await.ok().and_then(Result::ok);
                if found.is_none() {
                    lock(&self.unreadable).insert(node.index);
                    node.warn_unchecked(&self.engine);
                }
                Ok(found?)
            }
            false => retry(clock, timeout, format!("no result within {timeout:?}"), call).await,
        };
        let mut result = ReplicaRead {
            system: self.engine.system.clone(),
            at: clock.now(),
            log: read.log.clone(),
            node: node.name.clone(),
            missing: Vec::new(),
            missing_markers: 0,
            marker_defect: None,
            extra: Vec::new(),
            reordered: Vec::new(),
            error: found.as_ref().err().cloned(),
        };
        let Ok(copy) = found else {
            lock(&self.unreadable).insert(node.index);
            return Some(result);
        };
        let others = BTreeSet::from_iter(copy.iter().filter(|it| !(log.is_load)(it)).filter_map(|it| it.item));
        result.missing_markers = log.markers.difference(&others).count();
        result.marker_defect = (log.marker_defect)(&copy);
        find_differences(&read.items, copy.into_iter().filter(log.is_load), &mut result);
        Some(result)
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
