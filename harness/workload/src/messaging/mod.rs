//! The workload for messaging systems: users whose devices hold sessions, and send to each other or to topics.
//!
//! [`DeliveryTracker`] and [`ClientFaults`] also serve workloads with a session protocol of their own.

mod client;
mod deliveries;
mod faults;
mod markers;
mod population;
mod sender;
mod session;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, atomic::AtomicU64},
    time::Duration,
};

use firedrill_core::{
    base::{Nanos, lock},
    history::{Class, Subject},
};
use tokio::{sync::Semaphore, task::JoinSet};

pub use self::{
    client::{ConnectionEvent, EventSink, Session, SessionClient},
    deliveries::DeliveryTracker,
    faults::{ClientFault, ClientFaults},
};
use self::{
    markers::Markers,
    population::{Population, session_number},
    session::SessionState,
};
use crate::{
    Balancer, LoadSpec, Progress, ReadBackSummary, RetrySpec, UserTrackers, Workload, WorkloadControl, WorkloadError,
    WorkloadStats,
    client::OpClient,
    dispatcher::{Dispatcher, Executor},
    engine::{Engine, Intent},
    items::ItemConfig,
};

/// Reconnect backoff with full jitter, like a real client's.
pub const RECONNECT: RetrySpec = RetrySpec {
    attempts: u32::MAX,
    base_ms: 50,
    cap_ms: 2000,
    budget_percent: 0,
    budget_per_s: 0,
    back_off: true,
    budget: true,
};
/// The error of a send while its session has no connection.
const NOT_CONNECTED: &str = "not connected";
/// Concurrent logins before the load. Later ones are not limited, so a storm is real.
const FIRST_LOGINS_MAX: usize = 64;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A workload of `send` loads on a [`SessionClient`].
pub struct MessagingWorkload {
    executor: Executor,
    /// Runs the sessions.
    listeners: Executor,
    number: u16,
    shared: Arc<Shared>,
    dispatcher: Option<Dispatcher>,
    sessions: JoinSet<()>,
    monitors: JoinSet<()>,
    /// Has one task once the drain has begun to send markers.
    flush: JoinSet<()>,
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
    deliveries: Mutex<DeliveryTracker>,
    /// When the last message arrived, in nanoseconds.
    last_delivery: AtomicU64,
    markers: Markers,
}

impl MessagingWorkload {
    /// Creates the workload without starting it.
    ///
    /// # Errors
    /// Fails if a load is not a valid `send` load, if the client has no sessions, or if threads cannot be started.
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
        // A single node gets all the load, whatever its health.
        let nodes = config.client.balancer().map(|it| it.names().len()).filter(|it| *it > 1);
        let has_probe = config.loads.iter().any(|load| load.probe.is_some());
        let probes = if has_probe {
            members(&*config.client).len().max(1)
        } else {
            0
        };
        let population = Population::new(&config.loads, probes, nodes.unwrap_or(0), &config.streams);
        let timeout_ms = config.loads.iter().map(|load| load.op_timeout_ms).max();
        let shared = Shared {
            engine: Engine::new(
                &config.system,
                config.number,
                config.recorder,
                config.clock,
                config.streams,
            ),
            client: config.client,
            sessions,
            loads: config.loads,
            labels: config.labels,
            timeout: Duration::from_millis(timeout_ms.unwrap_or_default()),
            states: population.members.iter().map(|_| SessionState::default()).collect(),
            population,
            first_logins: Semaphore::new(FIRST_LOGINS_MAX),
            deliveries: Mutex::default(),
            last_delivery: AtomicU64::new(0),
            markers: Markers::default(),
        };
        Ok(Self {
            executor: Executor::new(&config.clock)?,
            listeners: Executor::for_listeners(&config.clock)?,
            number: config.number,
            shared: Arc::new(shared),
            dispatcher: None,
            sessions: JoinSet::new(),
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

impl Shared {
    /// Returns the states of the loads' sessions.
    fn users(&self) -> &[SessionState] {
        &self.states[..self.population.monitors.start]
    }

    fn connected(&self) -> usize {
        self.users().iter().filter(|it| it.link().is_some()).count()
    }

    fn pending(&self) -> u64 {
        lock(&self.deliveries).pending()
    }

    /// Returns the slots of the sessions with pending deliveries.
    fn lacking(&self) -> BTreeSet<usize> {
        let sessions = lock(&self.deliveries).waiting_sessions();
        let slots = 0..self.states.len();
        slots.filter(|slot| sessions.contains(&session_number(*slot))).collect()
    }

    fn nodes(&self) -> Vec<usize> {
        members(&*self.client)
    }

    fn node_of(&self, slot: usize) -> Option<usize> {
        self.states[slot].link()?.node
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
impl Workload for MessagingWorkload {
    fn track_users(&mut self, trackers: &UserTrackers) {
        let engine = &self.shared.engine;
        if let Some(tracker) = trackers.get(&engine.system) {
            (0..self.shared.users().len())
                .for_each(|slot| tracker.add_anonymous_user(self.number, session_number(slot)));
            engine.track_users(Arc::clone(tracker));
        }
    }

    async fn prepare(&mut self) -> Result<(), WorkloadError> {
        let (shared, clock) = (&self.shared, self.shared.engine.clock);
        let all = Vec::from_iter(shared.population.members.iter().map(|it| it.session.clone()));
        shared.sessions.set_up(&all).await.map_err(WorkloadError::Incomplete)?;
        let weak = Arc::downgrade(shared);
        let sink = move |connection, event: ConnectionEvent<'_>| {
            weak.upgrade().map_or(Ok(()), |it| it.on_event(connection, event))
        };
        shared.sessions.listen(Box::new(sink));
        for slot in 0..shared.population.monitors.end {
            self.sessions
                .spawn_on(session::run(Arc::clone(shared), slot), self.listeners.handle());
        }
        let (timeout, mut most, mut since) = (shared.sessions.start_timeout(), 0, clock.now());
        while let Some(waiting) = shared.users().iter().find(|it| it.link().is_none()) {
            if shared.connected() > most {
                (most, since) = (shared.connected(), clock.now());
            } else if clock.now().since(since) > timeout {
                return Err(WorkloadError::TimedOut(format!(
                    "only {most} of {} sessions logged in, and no more within `start_timeout` ({timeout:?}): {}",
                    shared.users().len(),
                    waiting.ended.borrow().1
                )));
            }
            clock.sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn start(&mut self) -> Result<(), WorkloadError> {
        for node in 0..self.shared.population.monitors.len() {
            self.monitors.spawn_on(
                markers::monitor(Arc::clone(&self.shared), node),
                self.listeners.handle(),
            );
        }
        self.dispatcher = Some(sender::start(&self.shared, &self.executor)?);
        Ok(())
    }

    fn progress(&self) -> Progress {
        let shared = &self.shared;
        lock(&shared.deliveries).count_overdue(&shared.engine);
        Progress {
            pending: shared.pending(),
            sessions_connected: shared.connected() as u64,
            sessions_total: shared.users().len() as u64,
            nodes_serving: shared.client.balancer().map(Balancer::serving).unwrap_or_default(),
            ..self.stats().progress()
        }
    }

    fn stats(&self) -> WorkloadStats {
        self.shared.engine.stats()
    }

    fn control(&self) -> Arc<WorkloadControl> {
        Arc::clone(&self.shared.engine.control)
    }

    async fn stop_sending(&mut self) {
        self.dispatcher = None;
        self.shared.engine.stop();
        self.shared.engine.idle().await;
        while self.monitors.join_next().await.is_some() {}
    }

    fn pending(&self) -> u64 {
        self.shared.pending()
    }

    fn drains_unsteady(&self) -> bool {
        true
    }

    /// Waits until all sessions are connected and have every message. If the system may lose messages, it is enough that
    /// new ones arrive.
    async fn drain(&mut self, timeout: Duration) -> bool {
        let (shared, clock) = (&self.shared, self.shared.engine.clock);
        let deadline = clock.now().plus(timeout);
        loop {
            if shared.connected() == shared.users().len() {
                if shared.pending() == 0 || matches!(self.flush.try_join_next(), Some(Ok(()))) {
                    return true;
                } else if shared.sessions.allows_loss() && self.flush.is_empty() {
                    self.flush
                        .spawn_on(markers::flush(Arc::clone(shared)), self.listeners.handle());
                }
            }
            // The quiet after the markers is the harness's wait, so it is not taken from the system's time.
            let quiet = markers::QUIET * u32::from(!self.flush.is_empty());
            if clock.now() >= deadline.plus(quiet) {
                return false;
            }
            clock.sleep(POLL_INTERVAL).await;
        }
    }

    /// A send that takes effect late has an unknown outcome, so there is nothing to fence.
    async fn fence(&mut self) -> Result<(), WorkloadError> {
        self.flush.shutdown().await;
        self.listeners
            .run(markers::confirm_losses(Arc::clone(&self.shared)))
            .await
    }

    async fn read_back(&mut self) -> ReadBackSummary {
        ReadBackSummary::default()
    }

    async fn shut_down(&mut self) {
        self.dispatcher = None;
        self.shared.engine.stop();
        self.shared.engine.abandon_open_attempts();
        for tasks in [&mut self.sessions, &mut self.monitors, &mut self.flush] {
            tasks.shutdown().await;
        }
    }
}
