//! Checks after the load that each serving node still takes each kind of traffic, on new connections.
//!
//! The load alone does not show that. Its retries go to other nodes, a key may not meet a node again after that node has
//! returned, and open connections keep working although the node accepts no new ones. With 3 nodes and 4 keys, this check
//! sends 12 canaries: puts that are not part of the load. Each must be acknowledged, consumed and stored. If the system
//! guarantees an order, each canary is followed by a second one, which must not overtake the first.

use std::{
    collections::BTreeSet,
    ops::ControlFlow,
    sync::{Arc, Mutex},
    time::Duration,
};

use firedrill_core::{
    base::{Nanos, lock},
    history::{
        Class, Event, FailedTraffic, Outcome, ReadBack, RegisterCall, RegisterReply, TrafficChecked, TrafficFailure,
    },
    plan::Order,
};

use super::{
    Shared,
    canaries::{Canary, Sightings},
    consumer::Deliveries,
    sender,
};
use crate::{
    ReadMode, Route,
    client::{CallFailure, RegisterRequest},
    final_checks::{self, CHECK_TIMEOUT, IN_FLIGHT_MAX, PATIENCE, REDELIVERY_PATIENCE},
    read_back::{RETRY_INTERVAL, Replica, Service},
};

/// Beyond this many canaries, a random sample of the keys is checked. Each of those keys still goes through every node.
const CANARIES_MAX: usize = 4000;
/// If the system may lose writes, each path gets up to this many canaries, of which one must arrive.
const LOSSY_COPIES: usize = 8;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// One kind of traffic through one node.
struct Path {
    class: Class,
    /// The log of a put, or the shard of a register. Empty if there is neither.
    key: String,
    /// `None` if the client chooses the node.
    node: Option<Replica>,
    timeout: Duration,
    /// The earliest time for the next attempt.
    due: Nanos,
    attempts: u32,
    /// The acknowledged canaries of a put.
    canaries: Vec<u64>,
    /// The canaries that definitely failed, and so must not appear anywhere.
    failed: Vec<u64>,
    state: State,
}

#[derive(Clone)]
enum State {
    /// The check ran out of time, or the harness could not send.
    Undecided,
    Works,
    Refused(CallFailure),
    /// The node acknowledged a write or kept a connection open, and then this happened to it.
    Mishandled(String),
}

/// The paths of the check. It begins before the fence, and ends after the final read and the last delivery.
#[derive(Default)]
pub(super) struct Closing {
    paths: Vec<Path>,
    /// Whether the broker had nothing left, so that a canary that has not been delivered is lost.
    is_delivery_over: bool,
    /// The logs whose reads were waited for, so that a canary that has not been read is lost.
    settled_logs: Mutex<BTreeSet<String>>,
}

impl Closing {
    /// Sends along each path, and waits for the consumer.
    pub(super) async fn begin(shared: &Arc<Shared>) -> Self {
        let broken = shared.client.broken_connection(PATIENCE).await;
        shared.client.close_connections();
        let mut closing = Self {
            paths: send_all(shared, paths(shared)).await,
            ..Self::default()
        };
        if let Some((node, defect)) = broken {
            let mut paths = closing.paths.iter_mut();
            if let Some(path) = paths.find(|path| path.node.as_ref().is_some_and(|it| it.name == node)) {
                path.state = State::Mishandled(defect);
            }
        }
        if let Some(deliveries) = &shared.deliveries {
            closing.is_delivery_over = closing.wait_until_delivered(shared, deliveries).await;
        }
        closing
    }

    /// Returns the paths whose canaries must arrive. A node that acknowledges the first canary and refuses the second one owes
    /// the first, unless the system may lose it.
    fn owing<'a>(&'a self, shared: &'a Shared) -> impl Iterator<Item = &'a Path> {
        self.paths.iter().filter(|path| path.owes_canaries(shared))
    }

    /// Waits until each path's canary is delivered, or the broker has nothing left. Returns false if neither happens.
    async fn wait_until_delivered(&self, shared: &Shared, deliveries: &Deliveries) -> bool {
        let clock = shared.engine.clock;
        let (mut waiting, mut progressed) = (usize::MAX, clock.now());
        loop {
            let is_missing = |path: &&Path| !path.is_seen(shared, |it| it.consumed);
            let missing = self.owing(shared).filter(is_missing).count();
            if missing < waiting {
                (waiting, progressed) = (missing, clock.now());
            }
            let quiet = clock.now().since(progressed);
            if missing == 0 || (quiet >= PATIENCE && deliveries.consumer.is_drained().await) {
                return true;
            } else if quiet >= REDELIVERY_PATIENCE {
                return false;
            }
            let pause = if quiet < PATIENCE {
                POLL_INTERVAL
            } else {
                RETRY_INTERVAL
            };
            clock.sleep(pause).await;
        }
    }

    /// Repeats the final `read` of a log until the log has the canary of each path, because a read may lag. It gives up
    /// after a read that began at the `deadline` or later. Returns the acknowledged canaries that the log has.
    pub(super) async fn wait_until_stored(&self, shared: &Shared, read: &ReadBack, deadline: Nanos) -> BTreeSet<u64> {
        let paths = Vec::from_iter(self.owing(shared).filter(|path| path.key == read.log));
        let (clock, mut last_read_began) = (shared.engine.clock, read.began);
        loop {
            if last_read_began >= deadline || paths.iter().all(|path| path.is_seen(shared, |it| it.stored)) {
                lock(&self.settled_logs).insert(read.log.clone());
                break;
            }
            clock.sleep(RETRY_INTERVAL).await;
            last_read_began = clock.now();
            if shared.read_items(&read.log).await.is_err() {
                break;
            }
        }
        let canaries = lock(&shared.canaries);
        let ids = paths.iter().flat_map(|path| path.canaries.iter().copied());
        ids.filter(|id| canaries.sent[id].stored.count > 0).collect()
    }

    /// Returns the state of `path` once its canaries' deliveries and reads are taken into account.
    fn final_state(&self, shared: &Shared, path: &Path) -> State {
        if path.class != Class::Put {
            return path.state.clone();
        }
        let (is_consumed, is_read) = (shared.deliveries.is_some(), shared.client.reads());
        let is_settled = lock(&self.settled_logs).contains(&path.key);
        let delivered = is_consumed.then(|| path.judge(shared, "delivered", |it| it.consumed, self.is_delivery_over));
        let stored = is_read.then(|| path.judge(shared, "stored", |it| it.stored, is_settled));
        match (delivered, stored) {
            (Some(state @ State::Mishandled(_)), _) | (_, Some(state @ State::Mishandled(_))) => state,
            (Some(State::Undecided), _) | (_, Some(State::Undecided)) => State::Undecided,
            _ => path.state.clone(),
        }
    }

    /// Judges each path, and records the results.
    pub(super) fn end(&self, shared: &Shared) {
        let is_taken = |path: &&Path| matches!(path.state, State::Works | State::Mishandled(_));
        let taken = BTreeSet::from_iter(self.paths.iter().filter(is_taken).map(|it| (it.class, &it.key)));
        let untried = self.paths.iter().filter(|it| matches!(it.state, State::Undecided));
        let untried = BTreeSet::from_iter(untried.map(|it| (it.class, &it.key)));
        let mut checked = TrafficChecked {
            system: shared.engine.system.clone(),
            at: shared.engine.clock.now(),
            working: 0,
            undecided: 0,
            failed: Vec::new(),
        };
        for path in &self.paths {
            let (error, failure) = match self.final_state(shared, path) {
                State::Works => {
                    checked.working += 1;
                    continue;
                }
                State::Mishandled(error) => (error, TrafficFailure::Mishandled),
                State::Refused(failure) if taken.contains(&(path.class, &path.key)) => {
                    (failure.reason, TrafficFailure::TakenElsewhere)
                }
                // If nothing works, only a refusal by a node that had served until now is more than the load has shown.
                State::Refused(failure)
                    if !untried.contains(&(path.class, &path.key))
                        && (!taken.is_empty() || (failure.definitely_failed && path.node.is_some())) =>
                {
                    (failure.reason, TrafficFailure::TakenNowhere)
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
                failure,
            });
        }
        if !self.paths.is_empty() {
            shared.engine.recorder.record(Event::custom(checked));
        }
    }
}

/// Returns how many canaries of a path should arrive. It takes two to show an order.
fn arrivals(shared: &Shared) -> usize {
    1 + usize::from(shared.client.guarantee().order != Order::Any)
}

/// Returns how many canaries are sent along a path at most.
fn copies(shared: &Shared) -> usize {
    if shared.client.guarantee().allows_loss {
        LOSSY_COPIES
    } else {
        arrivals(shared)
    }
}

fn serving_nodes(shared: &Shared) -> impl Iterator<Item = Replica> + use<> {
    let nodes = shared.client.balancer().map(Replica::all).unwrap_or_default();
    nodes.into_iter().filter(|node| node.service == Service::Serves)
}

/// Returns how many attempts may run at once: as many as the loads send in half of their timeout. A system that keeps up
/// with the loads answers them all in time, even if it handles one after the other.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the cast saturates"
)]
fn in_flight_limit(shared: &Shared) -> usize {
    let per_timeout = shared.loads.iter().map(|load| {
        let lowest_rate = load.schedule.rates().into_iter().fold(f64::INFINITY, f64::min);
        lowest_rate * Duration::from_millis(load.op_timeout_ms).as_secs_f64()
    });
    ((per_timeout.sum::<f64>() / 2.0) as usize).clamp(1, IN_FLIGHT_MAX)
}

/// Returns a path for each serving node and each kind of traffic: each log, each shard of registers, and requests.
fn paths(shared: &Shared) -> Vec<Path> {
    let client = &shared.client;
    let nodes = match client.balancer() {
        Some(_) => Vec::from_iter(serving_nodes(shared).map(Some)),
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
            due: Nanos(0),
            attempts: 0,
            canaries: Vec::new(),
            failed: Vec::new(),
            state: State::Undecided,
        }))
    };
    // A set of IDs has one log and one route, which the load has just used.
    let logs = if client.stores_set() {
        Vec::new()
    } else {
        sender::logs(shared)
    };
    let most = (CANARIES_MAX / copies(shared) / nodes.len().max(1)).max(1);
    let mut paths = of_class(Class::Put, final_checks::sample(&shared.engine, logs, most, "keys"));
    if client.balancer().is_some() {
        let shards = Some(client.shards()).filter(|it| !it.is_empty());
        paths.extend(of_class(Class::Register, shards.unwrap_or_else(|| vec![String::new()])));
        paths.extend(of_class(Class::Request, vec![String::new()]));
    }
    paths
}

/// Tries each path, and repeats the refused ones: at least once, and then for as long as any path makes progress.
async fn send_all(shared: &Arc<Shared>, paths: Vec<Path>) -> Vec<Path> {
    let (clock, began) = (shared.engine.clock, shared.engine.clock.now());
    let progressed = Arc::new(Mutex::new(began));
    let patience = paths.iter().map(|path| 3 * path.timeout).fold(PATIENCE, Duration::max);
    let is_given_up = |path: &Path| path.attempts > 1 && clock.now().since(*lock(&progressed)) >= patience;
    let may_start = |path: &Path| !is_given_up(path) && clock.now().since(began) < CHECK_TIMEOUT;
    let attempt = |mut path: Path| {
        let (shared, progressed) = (Arc::clone(shared), Arc::clone(&progressed));
        async move {
            clock.sleep(path.due.since(clock.now())).await;
            path.attempts += 1;
            let acknowledged = path.canaries.len();
            path.state = path.attempt(&shared).await.unwrap_or_else(State::Refused);
            if matches!(path.state, State::Works) || path.canaries.len() > acknowledged {
                *lock(&progressed) = clock.now();
            }
            if !matches!(path.state, State::Refused(_)) {
                return ControlFlow::Break(path);
            }
            path.due = clock.now().plus(RETRY_INTERVAL);
            ControlFlow::Continue(path)
        }
    };
    let mut paths = final_checks::try_in_turn(paths, in_flight_limit(shared), may_start, attempt).await;
    for path in &mut paths {
        // A shed attempt never left the harness, for example because it had no free socket.
        if matches!(&path.state, State::Refused(failure) if failure.outcome() == Outcome::Shed || !is_given_up(path)) {
            path.state = State::Undecided;
        }
    }
    paths
}

impl Path {
    async fn attempt(&mut self, shared: &Shared) -> Result<State, CallFailure> {
        let route = self
            .node
            .as_ref()
            .map_or_else(Route::default, |it| Route::pinned(it.index));
        match self.class {
            Class::Put => self.put(shared, &route).await,
            Class::Register => self.change_register(shared, &route).await,
            _ => route
                .within(self.timeout, shared.client.request(&route))
                .await
                .map(|()| State::Works),
        }
    }

    async fn put(&mut self, shared: &Shared, route: &Route) -> Result<State, CallFailure> {
        let clock = shared.engine.clock;
        let consumed = |path: &Self| path.count_seen(shared, |it| it.consumed);
        // Only the final read shows which canaries were stored, so a client that reads sends them all.
        let needs_more = |path: &Self| shared.client.reads() || consumed(path) < arrivals(shared);
        while self.canaries.len() < copies(shared) && needs_more(self) {
            let canary = shared.new_canary(&self.key, self.node.as_ref().map(|it| it.index));
            lock(&shared.canaries).order(&self.canaries, canary.item);
            let sent = route.within(self.timeout, shared.client.put(&canary, route)).await;
            sent.inspect_err(|failure| self.failed.extend(failure.definitely_failed.then_some(canary.item)))?;
            self.canaries.push(canary.item);
            // A broker that may lose messages would drop a burst of canaries that overflows its queue.
            let ends_burst = self.canaries.len().is_multiple_of(arrivals(shared));
            let waits = ends_burst && shared.deliveries.is_some() && shared.client.guarantee().allows_loss;
            let deadline = clock.now().plus(self.timeout);
            while waits && consumed(self) < arrivals(shared) && clock.now() < deadline {
                clock.sleep(POLL_INTERVAL).await;
            }
        }
        Ok(State::Works)
    }

    /// Writes a register, replaces its value with a compare-and-set, and reads it through every serving node.
    async fn change_register(&self, shared: &Shared, route: &Route) -> Result<State, CallFailure> {
        let [first, second] = [(); 2].map(|()| shared.engine.next_id());
        // The key is new, so that no earlier attempt can still change it.
        let Some(key) = sender::unused_register(shared, first, &self.key) else {
            return Ok(State::Undecided);
        };
        self.call(shared, &key, RegisterCall::Write(first), route).await?;
        let replaced = self
            .call(shared, &key, RegisterCall::CompareAndSet(first, second), route)
            .await?;
        let expected = RegisterReply::Value(Some(second));
        if replaced != RegisterReply::Written || self.call(shared, &key, RegisterCall::Read, route).await? != expected {
            return Ok(State::Mishandled("acknowledged but not stored".to_owned()));
        }
        for other in serving_nodes(shared).filter(|it| Some(it.index) != self.node.as_ref().map(|own| own.index)) {
            // If that node refuses the read, its own path shows the refusal.
            let found = self
                .call(shared, &key, RegisterCall::Read, &Route::pinned(other.index))
                .await;
            if found.is_ok_and(|found| found != expected) {
                return Ok(State::Mishandled(format!(
                    "acknowledged, but a read through {} lacks it",
                    other.name
                )));
            }
        }
        Ok(State::Works)
    }

    async fn call(
        &self,
        shared: &Shared,
        key: &str,
        call: RegisterCall,
        route: &Route,
    ) -> Result<RegisterReply, CallFailure> {
        let request = RegisterRequest {
            key: key.to_owned(),
            call,
            mode: ReadMode::Linearizable,
        };
        route
            .within(self.timeout, shared.client.register(&request, route))
            .await
    }

    /// Returns how many of the path's canaries have been seen in the place that `sightings` selects.
    fn count_seen(&self, shared: &Shared, sightings: fn(&Canary) -> Sightings) -> usize {
        let canaries = lock(&shared.canaries);
        let is_seen = |id: &&u64| sightings(&canaries.sent[id]).count > 0;
        self.canaries.iter().filter(is_seen).count()
    }

    /// Returns whether all of the path's canaries have been seen, or one of them if the system may lose writes.
    fn is_seen(&self, shared: &Shared, sightings: fn(&Canary) -> Sightings) -> bool {
        let may_lose = shared.client.guarantee().allows_loss;
        self.count_seen(shared, sightings) >= if may_lose { 1 } else { self.canaries.len() }
    }

    fn owes_canaries(&self, shared: &Shared) -> bool {
        !self.canaries.is_empty() && (matches!(self.state, State::Works) || !shared.client.guarantee().allows_loss)
    }

    /// Returns whether the canaries were `delivered` or `stored` as the guarantee requires. Unless the wait for them
    /// `is_over`, missing canaries may still come.
    fn judge(&self, shared: &Shared, verb: &str, sightings: fn(&Canary) -> Sightings, is_over: bool) -> State {
        let is_missing = self.owes_canaries(shared) && !self.is_seen(shared, sightings);
        let (canaries, guarantee) = (lock(&shared.canaries), shared.client.guarantee());
        let mut all = self.canaries.iter().map(|id| sightings(&canaries.sent[id]));
        if let Some(defect) = all.find_map(|it| it.defect(guarantee)) {
            State::Mishandled(format!("{verb} {defect}"))
        } else if self.failed.iter().any(|id| sightings(&canaries.sent[id]).count > 0) {
            State::Mishandled(format!("refused but {verb}"))
        } else if !is_missing {
            State::Works
        } else if is_over {
            State::Mishandled(format!("acknowledged but not {verb}"))
        } else {
            State::Undecided
        }
    }
}
