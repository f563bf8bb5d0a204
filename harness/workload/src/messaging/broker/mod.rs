//! `send` loads on a system that delivers to inboxes.

mod device;
mod integrity;
mod markers;
mod paths;
mod population;
mod sender;
mod storage;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use firedrill_core::{
    base::Nanos,
    history::{BrokenPath, Class, Event, PathKind, PathsChecked, SessionsSetUp, Subject},
};
use tokio::{sync::Semaphore, task::JoinSet};

use self::{
    device::{BrokerDevice, SessionState},
    markers::Markers,
    population::Population,
};
use super::{Device, Executors, POLL_INTERVAL, Service, Source, Traffic, session_number};
use crate::{
    Balancer, LoadSpec, ReadBackSummary, UserTrackers, WorkloadError,
    client::{ConnectionEvent, OpClient, SessionClient},
    engine::{Engine, Intent},
    items::ItemConfig,
};

/// The error of a send while its session has no connection.
const NOT_CONNECTED: &str = "not connected";
/// Concurrent logins before and after the load. Those during the load are not limited, so a storm is real.
const FIRST_LOGINS_MAX: usize = 64;
/// The history lists at most this many broken paths of one kind.
const BROKEN_LISTED_MAX: usize = 1000;

/// The [`Service`] for `send` loads on a [`SessionClient`].
pub struct Broker {
    number: u16,
    shared: Arc<Shared>,
    monitors: JoinSet<()>,
    /// Has one task while the drain sends markers.
    flush: JoinSet<()>,
    /// When all of those had arrived.
    flushed: Option<Nanos>,
}

struct Shared {
    engine: Arc<Engine>,
    client: Arc<dyn OpClient>,
    sessions: Arc<dyn SessionClient>,
    loads: Vec<LoadSpec>,
    labels: BTreeMap<String, String>,
    /// The longest timeout of the loads. A delivery is overdue this long after its acknowledgement.
    timeout: Duration,
    population: Population,
    /// By slot.
    states: Vec<SessionState>,
    first_logins: Semaphore,
    /// By node, whether a user or a monitor has ever logged in there.
    has_accepted_login: Vec<AtomicBool>,
    traffic: Arc<Traffic>,
    /// When the last message arrived, in nanoseconds.
    last_delivery: AtomicU64,
    /// The longest that a recipient had been offline when a message of the load to it was acknowledged. `None` if
    /// there was no such message, or if the system may lose messages.
    longest_offline: Mutex<Option<Duration>>,
    markers: Markers,
}

impl Broker {
    /// Creates the service without starting it.
    ///
    /// # Errors
    /// Fails if a load is not a valid `send` load, or if the client has no sessions.
    pub fn new(config: ItemConfig) -> Result<Self, WorkloadError> {
        let invalid = |problem: &str| WorkloadError::Invalid(problem.to_owned());
        let is_valid = |it: &LoadSpec| it.class == Class::Send && it.users >= it.topics.max(2) && it.devices > 0;
        if !config.loads.iter().all(is_valid) {
            return Err(invalid(
                "every load must be a `send` with two users, a device, and a user for each topic",
            ));
        }
        let sessions = config.client.sessions().ok_or_else(|| {
            invalid(
                "a `send` load needs a driver with the feature `sessions`; use a `put` load, or see docs/drivers.md",
            )
        })?;
        let nodes = config.client.balancer().map_or(0, |it| it.names().len());
        // A single node gets all the load, whatever its health.
        let monitors = if nodes > 1 { nodes } else { 0 };
        let has_probe = config.loads.iter().any(|load| load.probe.is_some());
        let probes = if has_probe {
            members(&*config.client).len().max(config.client.shards().len()).max(1)
        } else {
            0
        };
        let population = Population::new(&config.loads, probes, monitors, &config.streams);
        let timeout_ms = config.loads.iter().map(|load| load.op_timeout_ms).max();
        let engine = Engine::new(
            &config.system,
            config.number,
            config.recorder,
            config.clock,
            config.streams,
        );
        let shared = Shared {
            traffic: Traffic::new(&engine),
            engine,
            client: config.client,
            sessions,
            loads: config.loads,
            labels: config.labels,
            timeout: Duration::from_millis(timeout_ms.unwrap_or_default()),
            states: population.members.iter().map(|_| SessionState::default()).collect(),
            population,
            first_logins: Semaphore::new(FIRST_LOGINS_MAX),
            has_accepted_login: (0..nodes).map(|_| AtomicBool::new(false)).collect(),
            last_delivery: AtomicU64::new(0),
            longest_offline: Mutex::default(),
            markers: Markers::default(),
        };
        Ok(Self {
            number: config.number,
            shared: Arc::new(shared),
            flushed: None,
            monitors: JoinSet::new(),
            flush: JoinSet::new(),
        })
    }
}

/// Returns the indexes of the nodes that are members now. There are none if the client chooses the nodes.
fn members(client: &dyn OpClient) -> Vec<usize> {
    let present = |it: &Balancer| Vec::from_iter((0..it.names().len()).filter(|node| !it.health(*node).is_absent));
    client.balancer().map(present).unwrap_or_default()
}

/// Splits the number of a connection into its slot and the count of that slot's attempts.
#[expect(clippy::cast_possible_truncation, reason = "each half has 32 bits")]
const fn split(connection: u64) -> (usize, u32) {
    ((connection >> 32) as usize, connection as u32)
}

impl Shared {
    /// Records the result of checking the paths of one `kind`.
    fn record_paths(
        &self,
        kind: PathKind,
        working: usize,
        undecided: usize,
        broken: impl IntoIterator<Item = BrokenPath>,
    ) {
        self.engine.recorder.record(Event::custom(PathsChecked {
            system: self.engine.system.clone(),
            at: self.engine.clock.now(),
            kind,
            working: working as u64,
            undecided: undecided as u64,
            broken: broken.into_iter().take(BROKEN_LISTED_MAX).collect(),
        }));
    }

    /// Returns the states of the loads' sessions.
    fn users(&self) -> &[SessionState] {
        &self.states[..self.population.monitors.start]
    }

    fn last_delivery(&self) -> Nanos {
        Nanos(self.last_delivery.load(Ordering::Relaxed))
    }

    /// Returns the slots of the sessions with pending deliveries.
    fn lacking(&self) -> BTreeSet<usize> {
        let sessions = self.traffic.deliveries().waiting_sessions();
        let slots = 0..self.states.len();
        slots.filter(|slot| sessions.contains(&session_number(*slot))).collect()
    }

    fn nodes(&self) -> Vec<usize> {
        members(&*self.client)
    }

    fn node_of(&self, slot: usize) -> Option<usize> {
        self.states[slot].link()?.node
    }

    /// Returns since when neither the session nor another member of its consumer group has been connected.
    fn offline_since(&self, slot: usize) -> Option<Nanos> {
        let mut members = self.population.members[slot].group.clone();
        members.try_fold(Nanos(0), |since, member| {
            let state = &self.states[member];
            let closed = Nanos(state.closed_at.load(Ordering::Relaxed));
            state.link().is_none().then(|| since.max(closed))
        })
    }

    fn node_name(&self, node: Option<usize>) -> Option<&str> {
        Some(&self.client.balancer()?.names()[node?])
    }

    fn intent(&self, slot: usize, class: Class, intended: Nanos) -> Intent {
        let inbox = &self.population.inboxes[self.population.members[slot].inbox];
        Intent {
            id: self.engine.next_id(),
            session: session_number(slot),
            class,
            shard: self.client.shard_of(&inbox.address),
            groups: self.labels.clone(),
            probe: false,
            intended,
            subject: Subject::Nothing,
        }
    }
}

#[async_trait::async_trait]
impl Service for Broker {
    fn traffic(&self) -> &Arc<Traffic> {
        &self.shared.traffic
    }

    fn track_users(&mut self, trackers: &UserTrackers) {
        let engine = &self.shared.engine;
        if let Some(tracker) = trackers.get(&engine.system) {
            (0..self.shared.users().len())
                .for_each(|slot| tracker.add_anonymous_user(self.number, session_number(slot)));
            engine.track_users(Arc::clone(tracker));
        }
    }

    async fn set_up(&mut self, _: &Executors) -> Result<Vec<Box<dyn Device>>, WorkloadError> {
        let shared = &self.shared;
        let all = Vec::from_iter(shared.population.members.iter().map(|it| it.session.clone()));
        shared.sessions.set_up(&all).await.map_err(WorkloadError::Incomplete)?;
        let loads = shared.loads.iter().zip(shared.population.users_by_load());
        shared.engine.recorder.record(Event::custom(SessionsSetUp {
            system: shared.engine.system.clone(),
            at: shared.engine.clock.now(),
            has_subscription_leaders: shared.sessions.has_subscription_leaders(),
            timeouts_ms: loads.map(|(load, users)| (users, load.op_timeout_ms)).collect(),
        }));
        let weak = Arc::downgrade(shared);
        let sink = move |connection, event: ConnectionEvent<'_>| {
            weak.upgrade().map_or(Ok(()), |it| it.on_event(connection, event))
        };
        shared.sessions.listen(Box::new(sink));
        let device = |slot| Box::new(BrokerDevice::new(shared, slot)) as _;
        Ok((0..shared.population.monitors.end).map(device).collect())
    }

    fn start_timeout(&self) -> Duration {
        self.shared.sessions.start_timeout()
    }

    fn start(&mut self, executors: &Executors) -> Result<Vec<Source>, WorkloadError> {
        for node in 0..self.shared.population.monitors.len() {
            let monitor = markers::monitor(Arc::clone(&self.shared), node);
            self.monitors.spawn_on(monitor, executors.devices.handle());
        }
        Ok(sender::sources(&self.shared))
    }

    fn nodes_serving(&self) -> BTreeSet<String> {
        self.shared.client.balancer().map(Balancer::serving).unwrap_or_default()
    }

    async fn stop_sending(&mut self) {
        while self.monitors.join_next().await.is_some() {}
    }

    fn drains_unsteady(&self) -> bool {
        true
    }

    /// Waits until all sessions are connected and have every message. If the system may lose messages, it is enough that
    /// new ones arrive and no old one follows them.
    async fn drain(&mut self, executors: &Executors, timeout: Duration) -> bool {
        let (shared, clock) = (&self.shared, self.shared.engine.clock);
        let deadline = clock.now().plus(timeout);
        loop {
            let now = clock.now();
            if let Some(Ok(())) = self.flush.try_join_next() {
                self.flushed = Some(now.min(deadline));
            }
            // The quiet is the harness's wait, so it need only begin by the deadline.
            let quiet_since = self.flushed.map(|at| at.max(shared.last_delivery()));
            if quiet_since > Some(deadline) {
                return false;
            }
            let quiet_until = quiet_since.map(|since| since.plus(markers::QUIET));
            if shared.users().iter().all(|it| it.link().is_some()) {
                if shared.traffic.pending() == 0 || quiet_until.is_some_and(|end| now >= end) {
                    return true;
                } else if shared.sessions.guarantee().allows_loss && self.flushed.is_none() && self.flush.is_empty() {
                    let flush = markers::flush(Arc::clone(shared));
                    self.flush.spawn_on(flush, executors.devices.handle());
                }
            }
            if now >= deadline.max(quiet_until.unwrap_or_default()) {
                return false;
            }
            clock.sleep(POLL_INTERVAL).await;
        }
    }

    /// A send that takes effect late has an unknown outcome, so only the deliveries need evidence.
    async fn fence(&mut self, executors: &Executors) -> Result<(), WorkloadError> {
        self.flush.shutdown().await;
        let shared = Arc::clone(&self.shared);
        let gather = async move {
            // The later steps make sessions log in again, which may repair a session that gets nothing.
            paths::check_sessions(&shared).await;
            paths::check_group_members(&shared).await;
            markers::confirm_losses(Arc::clone(&shared)).await;
            paths::check_nodes(&shared).await;
            paths::check_offline_delivery(&shared).await;
            integrity::record(&shared);
        };
        executors.devices.run(gather).await
    }

    async fn read_back(&mut self, executors: &Executors) -> ReadBackSummary {
        if !self.shared.sessions.reads() {
            return ReadBackSummary::default();
        }
        let read = storage::read_all(Arc::clone(&self.shared));
        executors.devices.run(read).await.unwrap_or_default()
    }

    async fn shut_down(&mut self) {
        self.monitors.shutdown().await;
        self.flush.shutdown().await;
    }
}
