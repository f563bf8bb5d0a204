//! The fake backend and system on which the tests run an engine, in virtual time.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use firedrill_backend::{
    Backend, BackendError, NodeSignal, NodeSpec, SignalEvidence, Started, TearDownReport,
    journal::{Journal, StateDir},
};
use firedrill_core::{
    base::{RngStreams, RunClock},
    history::{
        Event, FaultEvent, GroupStatus, HarnessKind, Header, Migration, MigrationEnd, NodeStatus, ProcessEvent,
        Recorder, migrations,
    },
    target::{Topology, TopologyNode},
};
use firedrill_system::{
    BackupApi, Backups, Leadership, Membership, Releases, System, SystemError, Unsupported, WorkloadContext,
};
use firedrill_workload::{LoadSpec, Workload};
use tokio::sync::broadcast;

use crate::{Engine, EngineParts, FaultSpec, Injection};

pub(crate) const NODES: [&str; 4] = ["n1", "n2", "n3", "n4"];

/// A backend without processes. Nodes stop on request and start immediately.
pub(crate) struct FakeBackend {
    clock: RunClock,
    running: Mutex<BTreeSet<String>>,
    /// Duration of a graceful stop, or `None` to make it fail.
    pub(crate) stop_time: Mutex<Option<Duration>>,
    /// Number of upcoming starts that fail, by node.
    pub(crate) start_fails: Mutex<BTreeMap<String, u32>>,
}

#[async_trait]
impl Backend for FakeBackend {
    fn name(&self) -> &'static str {
        "names"
    }
    async fn start(&self, node: &NodeSpec) -> Result<Started, BackendError> {
        if let Some(left) = self.start_fails.lock().unwrap().get_mut(&node.name)
            && *left > 0
        {
            *left -= 1;
            return Err(BackendError::NotReady {
                node: node.name.clone(),
                why: "on purpose".to_owned(),
                log: String::new(),
            });
        }
        if !self.running.lock().unwrap().insert(node.name.clone()) {
            return Err(BackendError::AlreadyRunning(node.name.clone()));
        }
        let at = self.clock.now();
        Ok(Started {
            pid: 1,
            at,
            ready: at,
            line: None,
        })
    }
    fn running(&self) -> BTreeSet<String> {
        self.running.lock().unwrap().clone()
    }
    async fn signal(&self, nodes: &[String], signal: NodeSignal) -> Result<Vec<SignalEvidence>, BackendError> {
        if signal == NodeSignal::Term {
            let stop_time = *self.stop_time.lock().unwrap();
            let stop_time = stop_time.ok_or_else(|| BackendError::UnknownNode("on purpose".to_owned()))?;
            self.clock.sleep(stop_time).await;
        }
        let now = self.clock.now();
        let mut running = self.running.lock().unwrap();
        let ended = nodes.iter().map(|node| {
            if !matches!(signal, NodeSignal::Stop | NodeSignal::Cont) {
                running.remove(node);
            }
            SignalEvidence::new(node, now, now, format!("{node} has exited"))
        });
        Ok(ended.collect())
    }
    fn process_events(&self) -> broadcast::Receiver<ProcessEvent> {
        broadcast::channel(1).1
    }
    async fn tear_down(&self) -> Result<TearDownReport, BackendError> {
        Ok(TearDownReport::default())
    }
}

type Status = dyn Fn(&str) -> Option<NodeStatus> + Send + Sync;
type OnStart = dyn Fn(&str) + Send + Sync;

/// A system without clients, which has the interfaces that a test gives it.
pub(crate) struct FakeSystem {
    pub(crate) topology: Topology,
    status: Box<Status>,
    /// Response time of a status request.
    pub(crate) response_time: Option<Duration>,
    /// Called before a node is started.
    pub(crate) on_start: Box<OnStart>,
    pub(crate) leadership: Option<Arc<dyn Leadership>>,
    pub(crate) membership: Option<Arc<dyn Membership>>,
    pub(crate) releases: Option<Arc<dyn Releases>>,
    pub(crate) backups: Option<Arc<dyn BackupApi>>,
}

impl FakeSystem {
    /// Creates a system of [`NODES`] with these `groups`, whose nodes report `status`.
    pub(crate) fn new(groups: &[&str], status: impl Fn(&str) -> Option<NodeStatus> + Send + Sync + 'static) -> Self {
        Self {
            topology: topology(groups),
            status: Box::new(status),
            response_time: None,
            on_start: Box::new(|_| ()),
            leadership: None,
            membership: None,
            releases: None,
            backups: None,
        }
    }
}

#[async_trait]
impl System for FakeSystem {
    fn name(&self) -> &'static str {
        "main"
    }

    fn kind(&self) -> &'static str {
        "fake"
    }

    fn topology(&self) -> &Topology {
        &self.topology
    }

    async fn layout(&mut self, _: &dyn Backend, _: &Path) -> Result<(), SystemError> {
        Ok(())
    }

    fn node_spec(&self, node: &str) -> Result<NodeSpec, SystemError> {
        (self.on_start)(node);
        Ok(NodeSpec::new(node, "true", "/"))
    }

    async fn observe(&self, node: &str) -> Option<NodeStatus> {
        if let Some(time) = self.response_time {
            RunClock::start_virtual().sleep(time).await;
        }
        (self.status)(node)
    }

    fn workload(&self, _: &[LoadSpec], _: WorkloadContext) -> Result<Box<dyn Workload>, SystemError> {
        Err(SystemError::other("no clients"))
    }

    fn leadership(&self) -> Result<&dyn Leadership, Unsupported> {
        self.leadership.as_deref().ok_or(Unsupported::new("main", "leaders"))
    }

    fn membership(&self) -> Result<&dyn Membership, Unsupported> {
        self.membership.as_deref().ok_or(Unsupported::new("main", "members"))
    }

    fn releases(&self) -> Result<&dyn Releases, Unsupported> {
        self.releases.as_deref().ok_or(Unsupported::new("main", "releases"))
    }

    fn backups(&self) -> Result<&dyn Backups, Unsupported> {
        Ok(self)
    }
}

impl Backups for FakeSystem {
    fn api(&self) -> Option<Arc<dyn BackupApi>> {
        self.backups.clone()
    }
}

/// Returns the status of a node that holds one replica.
pub(crate) fn replica(group: &str, leader: bool) -> NodeStatus {
    let status = GroupStatus {
        group: group.to_owned(),
        leader,
        ..GroupStatus::default()
    };
    NodeStatus {
        groups: vec![status],
        ..NodeStatus::default()
    }
}

/// Returns nodes with these names and zones.
pub(crate) fn in_zones(nodes: &[(&str, &str)]) -> Vec<TopologyNode> {
    let node = |(name, zone): &(&str, &str)| TopologyNode {
        name: (*name).to_owned(),
        zone: (*zone).to_owned(),
    };
    nodes.iter().map(node).collect()
}

/// Returns [`NODES`] in two zones. The first three hold each of `groups`.
pub(crate) fn topology(groups: &[&str]) -> Topology {
    let replicas = || names(&NODES[..3]).into_iter().collect();
    Topology {
        nodes: in_zones(&[("n1", "a"), ("n2", "a"), ("n3", "b"), ("n4", "b")]),
        groups: names(groups).into_iter().map(|group| (group, replicas())).collect(),
        ..Topology::default()
    }
}

pub(crate) fn names(of: &[&str]) -> Vec<String> {
    of.iter().map(|name| (*name).to_owned()).collect()
}

/// An engine with a fake backend, a recorder and a journal.
pub(crate) struct Rig {
    pub(crate) engine: Engine,
    pub(crate) recorder: Recorder,
    pub(crate) backend: Arc<FakeBackend>,
    journal: Journal,
    _dir: tempfile::TempDir,
}

impl Rig {
    pub(crate) fn new(system: FakeSystem) -> Self {
        let (system, clock) = (Arc::new(system), RunClock::start_virtual());
        let dir = tempfile::tempdir().unwrap();
        let journal = Journal::create(dir.path(), "r1", &StateDir::at(&dir.path().join("state"))).unwrap();
        let recorder = Recorder::in_memory(Header::default());
        let backend = Arc::new(FakeBackend {
            clock,
            running: Mutex::new(NODES.iter().map(|name| (*name).to_owned()).collect()),
            stop_time: Mutex::new(Some(Duration::ZERO)),
            start_fails: Mutex::default(),
        });
        let engine = Engine::new(EngineParts {
            backend: Arc::clone(&backend) as _,
            system,
            recorder: recorder.clone(),
            journal: journal.clone(),
            clock,
            streams: RngStreams::new(1),
        });
        Self {
            engine,
            recorder,
            backend,
            journal,
            _dir: dir,
        }
    }

    pub(crate) async fn inject(&self, yaml: &str) -> Injection {
        let spec: FaultSpec = serde_saphyr::from_str(yaml).unwrap();
        self.engine.inject("1-it", &spec).await.unwrap()
    }

    /// Injects a fault that must take effect.
    pub(crate) async fn install(&self, yaml: &str) -> Injection {
        let done = self.inject(yaml).await;
        assert_eq!(done.outcome, "installed", "{yaml}: {done:?}");
        done
    }

    /// Injects a fault whose outcome must be indeterminate, for a reason that contains `fragment`.
    pub(crate) async fn assert_indeterminate(&self, yaml: &str, fragment: &str) {
        let done = self.inject(yaml).await;
        assert!(
            done.outcome == "indeterminate" && done.evidence.contains(fragment),
            "{done:?}"
        );
    }

    /// Asserts that there is one validity problem, which contains `fragment`.
    #[track_caller]
    pub(crate) fn assert_problem(&self, fragment: &str) {
        let problems = self.validity_problems();
        assert!(problems.len() == 1 && problems[0].contains(fragment), "{problems:?}");
    }

    pub(crate) fn migration(&self) -> Migration {
        let events = self.recorder.recorded().events.into_iter();
        let own: Vec<_> = events
            .filter_map(|event| match event {
                Event::Migration(event) => Some(event),
                _ => None,
            })
            .collect();
        let mut found = migrations(&own);
        assert_eq!(found.len(), 1);
        found.remove(0)
    }

    /// Returns the names of the operation's phases.
    pub(crate) fn phases(&self) -> Vec<String> {
        self.migration().phases.into_iter().map(|phase| phase.name).collect()
    }

    /// Returns how the operation ended, and why.
    pub(crate) fn end(&self) -> (MigrationEnd, String) {
        let (outcome, _, reason) = self.migration().ended.expect("the operation has ended");
        (outcome, reason)
    }

    /// Asserts that the operation ended as `expected`, for a reason that contains all `fragments`.
    #[track_caller]
    pub(crate) fn assert_ended(&self, expected: MigrationEnd, fragments: &[&str]) {
        let (outcome, reason) = self.end();
        assert_eq!(outcome, expected, "{reason}");
        assert!(fragments.iter().all(|it| reason.contains(it)), "{reason}");
    }

    pub(crate) fn fault_events(&self, id: &str) -> Vec<FaultEvent> {
        let events = self.recorder.recorded().events.into_iter();
        let own = events.filter_map(|event| match event {
            Event::Fault(event) if event.id == id => Some(event),
            _ => None,
        });
        own.collect()
    }

    /// Returns the names of the changes recorded for fault `id`.
    pub(crate) fn changes(&self, id: &str) -> Vec<&'static str> {
        self.fault_events(id).iter().map(|event| event.change.label()).collect()
    }

    /// Returns the recorded problems that make the run inconclusive.
    pub(crate) fn validity_problems(&self) -> Vec<String> {
        let events = self.recorder.recorded().events.into_iter();
        let validity_problems = events.filter_map(|event| match event {
            Event::Harness(event) if event.kind == HarnessKind::NotTriggered => Some(event.text),
            _ => None,
        });
        validity_problems.collect()
    }

    /// Returns whether no fault is active and the journal has no open entry.
    pub(crate) fn is_clean(&self) -> bool {
        self.engine.active().is_empty() && self.journal.outstanding().is_empty()
    }

    /// Asserts that the run is clean and has no validity problem.
    #[track_caller]
    pub(crate) fn assert_valid_and_clean(&self) {
        assert_eq!(self.validity_problems(), Vec::<String>::new());
        assert!(self.is_clean());
    }
}

/// Returns an engine for four nodes that report nothing.
pub(crate) fn rig() -> Rig {
    Rig::new(FakeSystem::new(&[], |_| None))
}

/// Starts an operation and heals all faults after `wait`. Returns the injection and the total time.
pub(crate) async fn cancel_after(rig: &Rig, yaml: &str, wait: Duration) -> (Injection, Duration) {
    let clock = RunClock::start_virtual();
    let began = clock.now();
    let (done, ()) = tokio::join!(rig.inject(yaml), async {
        clock.sleep(wait).await;
        rig.engine.heal_all().await.unwrap();
    });
    (done, clock.now().since(began))
}
