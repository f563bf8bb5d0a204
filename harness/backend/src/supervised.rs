//! Starts nodes again after they exit by themselves, as systemd or a container runtime would.
//!
//! A node that a fault has killed or stopped stays down until the heal.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use firedrill_core::{
    base::{RunClock, lock},
    history::{Event, LogLine, ProcessChange, ProcessEvent, Recorder},
    plan::LogMilestone,
};
use tokio::{
    sync::broadcast::{self, error::RecvError},
    task::JoinSet,
};

use crate::{
    Backend, BackendError, Commands, FuseDisks, Limits, Links, Network, NodeSignal, NodeSpec, Pids, SignalEvidence,
    Started, TearDownReport, clock::WallClocks, dns::NameServer,
};

/// Maximum wait at teardown for a restart that is in progress.
const WATCHER_TIMEOUT: Duration = Duration::from_secs(5);

/// A backend whose nodes are restarted. A node that is waiting for its restart, or is not ready again, counts as not running.
pub struct Supervised {
    state: Arc<State>,
    watchers: Mutex<JoinSet<()>>,
}

struct State {
    backend: Arc<dyn Backend>,
    system: String,
    delay: Duration,
    clock: RunClock,
    recorder: Recorder,
    /// For each node, how often the run has started or ended it. A change ends the supervision of the earlier start.
    requests: Mutex<BTreeMap<String, u64>>,
    restarting: Mutex<BTreeSet<String>>,
}

impl Supervised {
    /// Restarts each node of `system` on `backend` when `delay` has passed since its exit.
    #[must_use]
    pub fn new(backend: Arc<dyn Backend>, system: &str, delay: Duration, clock: RunClock, recorder: Recorder) -> Self {
        let state = Arc::new(State {
            backend,
            system: system.to_owned(),
            delay,
            clock,
            recorder,
            requests: Mutex::default(),
            restarting: Mutex::default(),
        });
        let watchers = Mutex::default();
        Self { state, watchers }
    }
}

impl State {
    /// Counts a request to start or end `node`, and returns its number.
    fn next_request(&self, node: &str) -> u64 {
        lock(&self.restarting).remove(node);
        let mut requests = lock(&self.requests);
        let count = requests.entry(node.to_owned()).or_default();
        *count += 1;
        *count
    }

    fn is_latest(&self, node: &str, request: u64) -> bool {
        lock(&self.requests).get(node) == Some(&request)
    }

    /// Restarts a node whenever it exits by itself, until the run ends it or starts it.
    async fn supervise(
        &self,
        spec: NodeSpec,
        mut pid: u32,
        request: u64,
        mut events: broadcast::Receiver<ProcessEvent>,
    ) {
        loop {
            let is_own = |it: &ProcessEvent| it.system == self.system && it.node == spec.name && it.pid == pid;
            match events.recv().await {
                Ok(event) if is_own(&event) && matches!(event.change, ProcessChange::Ended { .. }) => {}
                // The run's own subscriber reports dropped events.
                Ok(_) | Err(RecvError::Lagged(_)) => continue,
                Err(RecvError::Closed) => return,
            }
            pid = loop {
                if self.is_latest(&spec.name, request) {
                    lock(&self.restarting).insert(spec.name.clone());
                    self.clock.sleep(self.delay).await;
                }
                if !self.is_latest(&spec.name, request) {
                    return;
                }
                events = events.resubscribe();
                match self.backend.start(&spec).await {
                    Ok(started) => break started.pid,
                    Err(BackendError::Closed | BackendError::AlreadyRunning(_)) => return,
                    Err(_) => {}
                }
            };
            lock(&self.restarting).remove(&spec.name);
            let at = self.clock.now();
            self.recorder.record(Event::custom(LogLine {
                at,
                since: at,
                count: 1,
                system: self.system.clone(),
                node: LogLine::supervisor_of(&spec.name),
                text: "the node is ready again".to_owned(),
                milestone: Some(LogMilestone::Restart),
            }));
        }
    }
}

#[async_trait]
impl Backend for Supervised {
    fn name(&self) -> &'static str {
        self.state.backend.name()
    }

    /// A node that exits before it is ready is started again, until its `start_timeout` has passed.
    async fn start(&self, node: &NodeSpec) -> Result<Started, BackendError> {
        let state = &self.state;
        if state.backend.running().contains(&node.name) {
            return Err(BackendError::AlreadyRunning(node.name.clone()));
        }
        let (request, deadline) = (
            state.next_request(&node.name),
            state.clock.now().plus(node.start_timeout),
        );
        let (started, events) = loop {
            let events = state.backend.process_events();
            match state.backend.start(node).await {
                Err(error @ BackendError::NotReady { .. }) => {
                    state.clock.sleep(state.delay).await;
                    if state.clock.now() >= deadline || !state.is_latest(&node.name, request) {
                        return Err(error);
                    }
                }
                result => break (result?, events),
            }
        };
        let (state, spec, pid) = (Arc::clone(state), node.clone(), started.pid);
        let mut watchers = lock(&self.watchers);
        while watchers.try_join_next().is_some() {}
        watchers.spawn(async move { state.supervise(spec, pid, request, events).await });
        Ok(started)
    }

    fn running(&self) -> BTreeSet<String> {
        &self.state.backend.running() - &*lock(&self.state.restarting)
    }

    async fn signal(&self, nodes: &[String], signal: NodeSignal) -> Result<Vec<SignalEvidence>, BackendError> {
        if !matches!(signal, NodeSignal::Stop | NodeSignal::Cont) {
            for node in nodes {
                self.state.next_request(node);
            }
        }
        self.state.backend.signal(nodes, signal).await
    }

    fn process_events(&self) -> broadcast::Receiver<ProcessEvent> {
        self.state.backend.process_events()
    }

    async fn tear_down(&self) -> Result<TearDownReport, BackendError> {
        lock(&self.state.requests).clear();
        let report = self.state.backend.tear_down().await;
        // A restart that is in progress finds the backend closed, and undoes itself.
        let mut watchers = std::mem::take(&mut *lock(&self.watchers));
        let ended = async { while watchers.join_next().await.is_some() {} };
        let _ = tokio::time::timeout(WATCHER_TIMEOUT, ended).await;
        report
    }

    fn network(&self) -> Result<&dyn Network, BackendError> {
        self.state.backend.network()
    }

    fn links(&self) -> Result<&dyn Links, BackendError> {
        self.state.backend.links()
    }

    fn commands(&self) -> Result<&dyn Commands, BackendError> {
        self.state.backend.commands()
    }

    fn resource_limits(&self) -> Result<&dyn Limits, BackendError> {
        self.state.backend.resource_limits()
    }

    fn fuse_disks(&self) -> Result<&dyn FuseDisks, BackendError> {
        self.state.backend.fuse_disks()
    }

    fn pids(&self) -> Result<&dyn Pids, BackendError> {
        self.state.backend.pids()
    }

    fn wall_clocks(&self) -> Result<&dyn WallClocks, BackendError> {
        self.state.backend.wall_clocks()
    }

    fn name_server(&self) -> Result<&NameServer, BackendError> {
        self.state.backend.name_server()
    }
}
