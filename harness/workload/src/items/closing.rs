//! Checks after the load that each serving node still takes each kind of traffic, on new connections.
//!
//! The load alone does not show that. Its retries go to other nodes, a key may not meet a node again after that node has
//! returned, and open connections keep working although the node accepts no new ones. With 3 nodes and 4 keys, this check
//! sends 12 canaries: puts that are not part of the load. Each must be acknowledged, consumed and stored.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use firedrill_core::{
    base::{Nanos, lock},
    history::{Class, Event, FailedTraffic, RegisterCall, RegisterReply, TrafficChecked},
};
use rand::seq::SliceRandom as _;
use tokio::task::JoinSet;

use super::{
    Shared,
    canaries::{Canary, Sightings},
    consumer::Deliveries,
    sender,
};
use crate::{
    ReadMode, Route,
    client::{CallFailure, RegisterRequest},
    read_back::{RETRY_INTERVAL, Replica, Service},
};

/// Beyond this many canaries, a random sample of the pairs of a key and a node is checked.
const CANARIES_MAX: usize = 4000;
/// If the system may lose writes, each path gets this many canaries, of which one must arrive.
const LOSSY_COPIES: usize = 8;
const IN_FLIGHT_MAX: usize = 32;
/// The remaining paths are given up when none has made progress for this long.
const PATIENCE: Duration = Duration::from_secs(5);
/// How long a broker that does not call itself drained may take to deliver the next canary.
const REDELIVERY_PATIENCE: Duration = Duration::from_secs(40);
const CHECK_TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// One kind of traffic through one node.
struct Path {
    class: Class,
    /// The log of a put, or the shard of a register. Empty if there is neither.
    key: String,
    /// `None` if the client chooses the node.
    node: Option<Replica>,
    timeout: Duration,
    /// The acknowledged canaries of a put.
    canaries: Vec<u64>,
    state: State,
}

enum State {
    /// The check ran out of time.
    Undecided,
    Works,
    Refused(CallFailure),
    /// The node acknowledged a write, and then this happened to it.
    Mishandled(String),
}

/// The paths of the check. It begins before the fence, and ends after the final read.
#[derive(Default)]
pub(super) struct Closing {
    paths: Vec<Path>,
}

impl Closing {
    /// Sends along each path, and waits for the consumer.
    pub(super) async fn begin(shared: &Arc<Shared>) -> Self {
        shared.client.close_connections();
        let mut closing = Self {
            paths: send_all(shared, paths(shared)).await,
        };
        if let Some(deliveries) = &shared.deliveries {
            closing.judge_deliveries(shared, deliveries).await;
        }
        closing
    }

    fn working_puts(&self) -> impl Iterator<Item = &Path> {
        let puts = self.paths.iter().filter(|path| path.class == Class::Put);
        puts.filter(|path| matches!(path.state, State::Works))
    }

    async fn judge_deliveries(&mut self, shared: &Shared, deliveries: &Deliveries) {
        let clock = shared.engine.clock;
        let (mut waiting, mut progressed) = (usize::MAX, clock.now());
        let is_final = loop {
            let is_missing = |path: &&Path| !path.is_seen(shared, |it| it.consumed);
            let missing = self.working_puts().filter(is_missing).count();
            if missing < waiting {
                (waiting, progressed) = (missing, clock.now());
            }
            let quiet = clock.now().since(progressed);
            if missing == 0 || (quiet >= PATIENCE && deliveries.consumer.is_drained().await) {
                break true;
            } else if quiet >= REDELIVERY_PATIENCE {
                break false;
            }
            clock
                .sleep(if quiet < PATIENCE {
                    POLL_INTERVAL
                } else {
                    RETRY_INTERVAL
                })
                .await;
        };
        for path in self.paths.iter_mut().filter(|path| path.class == Class::Put) {
            if !is_final && matches!(path.state, State::Works) && !path.is_seen(shared, |it| it.consumed) {
                path.state = State::Undecided;
            }
            path.judge(shared, "delivered", |it| it.consumed);
        }
    }

    /// Reads `log` again until it has the canary of each path, because a read may lag. Returns the acknowledged canaries
    /// that the log has.
    pub(super) async fn wait_until_stored(&self, shared: &Shared, log: &str, deadline: Nanos) -> BTreeSet<u64> {
        let paths = Vec::from_iter(self.working_puts().filter(|path| path.key == log));
        let clock = shared.engine.clock;
        while paths.iter().any(|path| !path.is_seen(shared, |it| it.stored)) && clock.now() < deadline {
            clock.sleep(RETRY_INTERVAL).await;
            if shared.read_items(log).await.is_err() {
                break;
            }
        }
        let canaries = lock(&shared.canaries);
        let ids = paths.iter().flat_map(|path| path.canaries.iter().copied());
        ids.filter(|id| canaries.sent[id].stored.count > 0).collect()
    }

    /// Judges the canaries in the logs that have been `read`, and records the results.
    pub(super) fn end(mut self, shared: &Shared, read: &BTreeSet<String>) {
        for path in self.paths.iter_mut().filter(|path| read.contains(&path.key)) {
            path.judge(shared, "stored", |it| it.stored);
        }
        let taken = self
            .paths
            .iter()
            .filter(|it| matches!(it.state, State::Works | State::Mishandled(_)));
        let taken = BTreeSet::from_iter(taken.map(|it| (it.class, &it.key)));
        let mut checked = TrafficChecked {
            system: shared.engine.system.clone(),
            at: shared.engine.clock.now(),
            working: 0,
            undecided: 0,
            failed: Vec::new(),
        };
        for path in &self.paths {
            let (error, is_taken_elsewhere) = match &path.state {
                State::Works => {
                    checked.working += 1;
                    continue;
                }
                State::Mishandled(error) => (error.clone(), false),
                // If nothing works, only a refusal by a node that had served until now is more than the load has shown.
                State::Refused(failure) if !taken.is_empty() || (failure.definitely_failed && path.node.is_some()) => {
                    (failure.reason.clone(), taken.contains(&(path.class, &path.key)))
                }
                State::Refused(_) | State::Undecided => {
                    checked.undecided += 1;
                    continue;
                }
            };
            checked.failed.push(FailedTraffic {
                class: path.class,
                key: path.key.clone(),
                node: path.node.as_ref().map(|it| it.name.clone()),
                error,
                is_taken_elsewhere,
            });
        }
        if !self.paths.is_empty() {
            shared.engine.recorder.record(Event::custom(checked));
        }
    }
}

/// Returns how many canaries a path of puts needs.
fn copies(shared: &Shared) -> usize {
    if shared.client.guarantee().allows_loss {
        LOSSY_COPIES
    } else {
        1
    }
}

/// Returns a path for each serving node and each kind of traffic: each log, each shard of registers, and requests.
fn paths(shared: &Shared) -> Vec<Path> {
    let client = &shared.client;
    let is_serving = |node: &Replica| node.service == Service::Serves;
    let nodes = match client.balancer() {
        Some(balancer) => Vec::from_iter(Replica::all(balancer).into_iter().filter(is_serving).map(Some)),
        None => vec![None],
    };
    let of_class = |class: Class, keys: Vec<String>| {
        let loads = shared.loads.iter().filter(|load| load.class == class);
        let Some(timeout) = loads.map(|load| Duration::from_millis(load.op_timeout_ms)).max() else {
            return Vec::new();
        };
        let pairs = keys.iter().flat_map(|key| nodes.iter().map(move |node| (key, node)));
        Vec::from_iter(pairs.map(|(key, node)| Path {
            class,
            key: key.clone(),
            node: node.clone(),
            timeout,
            canaries: Vec::new(),
            state: State::Undecided,
        }))
    };
    // A set of IDs has one log and one route, which the load has just used.
    let logs = if client.stores_set() {
        Vec::new()
    } else {
        sender::logs(shared)
    };
    let mut paths = of_class(Class::Put, logs);
    let (count, most) = (paths.len(), CANARIES_MAX / copies(shared));
    if count > most {
        shared.engine.warn(format!(
            "the check after the load covers a random sample of {most} of the {count} pairs of a key and a node"
        ));
        paths.shuffle(&mut shared.engine.streams.stream("closing"));
        paths.truncate(most);
    }
    if client.balancer().is_some() {
        let shards = Some(client.shards()).filter(|it| !it.is_empty());
        paths.extend(of_class(Class::Register, shards.unwrap_or_else(|| vec![String::new()])));
        paths.extend(of_class(Class::Request, vec![String::new()]));
    }
    paths
}

/// Tries each path at least once, and repeats the refused ones for as long as any path makes progress.
async fn send_all(shared: &Arc<Shared>, paths: Vec<Path>) -> Vec<Path> {
    let (clock, mut attempts, mut ended) = (shared.engine.clock, JoinSet::new(), Vec::new());
    let (began, mut waiting) = (clock.now(), VecDeque::from(paths));
    let mut progressed = began;
    loop {
        while attempts.len() < IN_FLIGHT_MAX
            && let Some(mut path) = waiting.pop_front()
        {
            let is_given_up = clock.now().since(progressed) >= PATIENCE.max(3 * path.timeout);
            if is_given_up && !matches!(path.state, State::Undecided) {
                ended.push(path);
            } else if clock.now().since(began) >= CHECK_TIMEOUT {
                path.state = State::Undecided;
                ended.push(path);
            } else {
                let shared = Arc::clone(shared);
                attempts.spawn(async move {
                    let acknowledged = path.canaries.len();
                    path.state = path.attempt(&shared).await.unwrap_or_else(State::Refused);
                    let works = matches!(path.state, State::Works);
                    if !works {
                        clock.sleep(RETRY_INTERVAL).await;
                    }
                    (works || path.canaries.len() > acknowledged, path)
                });
            }
        }
        let (has_progressed, path) = match attempts.join_next().await {
            Some(Ok(result)) => result,
            Some(Err(panic)) => std::panic::resume_unwind(panic.into_panic()),
            None => return ended,
        };
        if has_progressed {
            progressed = clock.now();
        }
        match path.state {
            State::Refused(_) => waiting.push_back(path),
            _ => ended.push(path),
        }
    }
}

impl Path {
    async fn attempt(&mut self, shared: &Shared) -> Result<State, CallFailure> {
        let (client, node) = (&shared.client, self.node.as_ref().map(|it| it.index));
        let route = node.map_or_else(Route::default, Route::pinned);
        match self.class {
            Class::Put => {
                while self.canaries.len() < copies(shared) {
                    let canary = shared.new_canary(&self.key, node);
                    route.within(self.timeout, client.put(&canary, &route)).await?;
                    self.canaries.push(canary.item);
                }
            }
            Class::Register => {
                // The key is new, so that no earlier attempt can still change it.
                let value = shared.engine.next_id();
                let Some(key) = sender::unused_register(shared, value, &self.key) else {
                    return Ok(State::Undecided);
                };
                let (call, mode) = (RegisterCall::Write(value), ReadMode::Linearizable);
                let mut request = RegisterRequest { key, call, mode };
                route.within(self.timeout, client.register(&request, &route)).await?;
                request.call = RegisterCall::Read;
                let found = route.within(self.timeout, client.register(&request, &route)).await?;
                if found != RegisterReply::Value(Some(value)) {
                    return Ok(State::Mishandled("acknowledged but not stored".to_owned()));
                }
            }
            _ => route.within(self.timeout, client.request(&route)).await?,
        }
        Ok(State::Works)
    }

    /// Returns whether one of the path's canaries has been seen in the place that `sightings` selects.
    fn is_seen(&self, shared: &Shared, sightings: fn(&Canary) -> Sightings) -> bool {
        let canaries = lock(&shared.canaries);
        self.canaries.iter().any(|id| sightings(&canaries.sent[id]).count > 0)
    }

    /// Marks a working path as mishandled if its canaries were not `delivered` or `stored` as the guarantee requires.
    fn judge(&mut self, shared: &Shared, verb: &str, sightings: fn(&Canary) -> Sightings) {
        let is_seen = self.is_seen(shared, sightings);
        let (canaries, guarantee) = (lock(&shared.canaries), shared.client.guarantee());
        let mut all = self.canaries.iter().map(|id| sightings(&canaries.sent[id]));
        let error = match self.state {
            State::Works if all.clone().any(|it| it.is_misplaced) => format!("{verb} under another key"),
            State::Works if !is_seen => format!("acknowledged but not {verb}"),
            State::Works if !guarantee.allows_duplicates && all.any(|it| it.count > 1) => format!("{verb} twice"),
            _ => return,
        };
        self.state = State::Mishandled(error);
    }
}
