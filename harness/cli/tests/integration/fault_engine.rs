//! Tests the fault engine with real helper processes and links, and a fake system whose status the test controls.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::Write as _,
    net::{Ipv4Addr, SocketAddr, TcpListener},
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use firedrill::{
    backend::{
        Backend, BackendConfig, BackendError, Direction, LinkId, LinkRule, Links, NodeSignal, NodeSpec, Plane,
        ProbeResult, Ready, SignalEvidence, Started, TearDownReport,
        journal::{self, Journal, StateDir, unique_run},
        process::ProcessBackend,
    },
    base::{Nanos, RngStreams, RunClock},
    fault::{
        BoxError, Engine, EngineParts, FaultContext, FaultError, FaultGroup, FaultKind, FaultKindInfo, FaultSpec,
        Footprint, Injection, ResolveContext, ResolvedFault, SpecError, Toggle,
    },
    history::{Event, FaultChange, HarnessKind, Header, NodeStatus, ProcessEvent, Recorder, build},
    system::{Leadership, OperatorTools, System, SystemError, Unsupported, WorkloadContext},
    target::{Topology, TopologyNode},
    workload::{LoadSpec, Workload},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    sync::broadcast,
};

use crate::common::echo;

const NODES: [&str; 3] = ["n1", "n2", "n3"];

const ROLE: &str = "FIREDRILL_TEST_ROLE";
/// Timeout for anything that is expected to happen.
const TIMEOUT: Duration = Duration::from_secs(60);

async fn with_timeout<T>(what: impl Future<Output = T>) -> T {
    let clock = RunClock::start();
    tokio::select! {
        biased;
        done = what => done,
        () = clock.sleep(TIMEOUT) => panic!("timed out after {TIMEOUT:?}"),
    }
}

/// Returns a node that runs this test executable as an echo server.
fn node(name: &str, port: u16, dir: &Path) -> NodeSpec {
    NodeSpec {
        name: name.to_owned(),
        zone: String::new(),
        image: None,
        program: std::env::current_exe().unwrap(),
        args: ["--exact", "fault_engine::in_a_role", "--nocapture"]
            .map(str::to_owned)
            .to_vec(),
        env: BTreeMap::from([(ROLE.to_owned(), port.to_string())]),
        dir: dir.join(name),
        disk: None,
        listens: vec![SocketAddr::from((Ipv4Addr::LOCALHOST, port))],
        ready: Ready::Line("ready".to_owned()),
        start_timeout: TIMEOUT,
        stop: Default::default(),
    }
}

/// Entry point of the helper processes, not a real test. Does nothing unless `ROLE` is set.
#[test]
fn in_a_role() {
    let Ok(port) = std::env::var(ROLE) else { return };
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port.parse().unwrap())).unwrap();
    // The test runner may have left a line unterminated.
    println!("\nready");
    std::io::stdout().flush().unwrap();
    for stream in listener.incoming() {
        std::thread::spawn(move || echo(stream.unwrap()));
    }
}

/// Three echo servers with one shard, whose leader the test controls.
struct EchoSystem {
    roster: Topology,
    specs: BTreeMap<String, NodeSpec>,
    leader: Mutex<(String, u64)>,
    /// Number of status polls so far. `change` takes effect after a given number of them.
    polls: Mutex<usize>,
    change: Mutex<Option<(usize, StatusChange)>>,
    /// Number of operator access attempts that will fail.
    tool_failures: Mutex<usize>,
}

/// A status change that takes effect after a number of polls.
#[derive(Clone, Debug)]
enum StatusChange {
    /// This node becomes leader in the next term.
    Leader(&'static str),
    /// There is no leader.
    NoLeader,
    /// Status polls hang.
    Unresponsive,
}

impl EchoSystem {
    /// Counts a poll and returns the leader and term, or `None` if the poll should hang.
    fn change(&self) -> Option<(String, u64)> {
        let polls = {
            let mut polls = self.polls.lock().unwrap();
            *polls += 1;
            *polls
        };
        let change = self.change.lock().unwrap().clone();
        let mut leader = self.leader.lock().unwrap();
        match change.filter(|(after, _)| polls > *after).map(|(_, change)| change) {
            Some(StatusChange::Unresponsive) => return None,
            Some(StatusChange::Leader(node)) if leader.0 != node => *leader = (node.to_owned(), leader.1 + 1),
            Some(StatusChange::NoLeader) => leader.0 = String::new(),
            Some(StatusChange::Leader(_)) | None => {}
        }
        Some(leader.clone())
    }
}

#[async_trait]
impl System for EchoSystem {
    fn name(&self) -> &str {
        "main"
    }

    fn kind(&self) -> &'static str {
        "echo"
    }

    fn topology(&self) -> &Topology {
        &self.roster
    }

    async fn layout(&mut self, _: &dyn Backend, _: &Path) -> Result<(), SystemError> {
        Ok(())
    }

    fn node_spec(&self, node: &str) -> Result<NodeSpec, SystemError> {
        self.specs
            .get(node)
            .cloned()
            .ok_or_else(|| SystemError::Invalid(format!("no node {node}")))
    }

    async fn observe(&self, node: &str) -> Option<NodeStatus> {
        let Some((leader, term)) = self.change() else {
            return std::future::pending().await;
        };
        Some(build::status(|it| (it.leader, it.term) = (leader == node, term)))
    }

    fn workload(&self, _: &[LoadSpec], _: WorkloadContext) -> Result<Box<dyn Workload>, SystemError> {
        Err(SystemError::other("it has no clients"))
    }

    fn leadership(&self) -> Result<&dyn Leadership, Unsupported> {
        Ok(self)
    }

    fn operator_tools(&self) -> Result<&dyn OperatorTools, Unsupported> {
        Ok(self)
    }
}

#[async_trait]
impl Leadership for EchoSystem {
    async fn transfer_leader(&self, _: &str, to: &str) -> Result<(), SystemError> {
        let mut leader = self.leader.lock().unwrap();
        *leader = (to.to_owned(), leader.1 + 1);
        Ok(())
    }
}

#[async_trait]
impl OperatorTools for EchoSystem {
    async fn probe_in_band_access(&self) -> Result<String, SystemError> {
        let mut fail = self.tool_failures.lock().unwrap();
        if *fail == 0 {
            return Ok("n1 as users do".to_owned());
        }
        *fail -= 1;
        Err(SystemError::other("no gateway is listed"))
    }
}

/// A backend that can be set to report link rules as applied without applying them.
struct IgnoringBackend {
    real: ProcessBackend,
    ignore_rules: AtomicBool,
}

#[async_trait]
impl Backend for IgnoringBackend {
    fn name(&self) -> &'static str {
        self.real.name()
    }
    async fn start(&self, node: &NodeSpec) -> Result<Started, BackendError> {
        self.real.start(node).await
    }
    fn running(&self) -> BTreeSet<String> {
        self.real.running()
    }
    async fn signal(&self, nodes: &[String], signal: NodeSignal) -> Result<Vec<SignalEvidence>, BackendError> {
        self.real.signal(nodes, signal).await
    }
    fn process_events(&self) -> broadcast::Receiver<ProcessEvent> {
        self.real.process_events()
    }
    async fn tear_down(&self) -> Result<TearDownReport, BackendError> {
        self.real.tear_down().await
    }

    fn links(&self) -> Result<&dyn Links, BackendError> {
        Ok(self)
    }
}

#[async_trait]
impl Links for IgnoringBackend {
    fn all(&self) -> Vec<LinkId> {
        self.real.all()
    }

    async fn set_rules(&self, rules: &[(LinkId, Direction, LinkRule)]) -> Result<Nanos, BackendError> {
        if self.ignore_rules.load(Ordering::SeqCst) {
            return self.real.set_rules(&[]).await;
        }
        self.real.set_rules(rules).await
    }

    async fn traffic(&self, halves: &[(LinkId, Direction)]) -> Result<firedrill::backend::Traffic, BackendError> {
        self.real.traffic(halves).await
    }

    async fn reset(&self, link: &LinkId) -> Result<usize, BackendError> {
        self.real.reset(link).await
    }

    async fn probe_connections(&self, link: &LinkId, times: u32) -> Result<u32, BackendError> {
        self.real.probe_connections(link, times).await
    }

    async fn probe(&self, links: &[LinkId], bytes: usize, within: Duration) -> Result<Vec<ProbeResult>, BackendError> {
        self.real.probe(links, bytes, within).await
    }
}

struct Rig {
    dir: tempfile::TempDir,
    clock: RunClock,
    backend: Arc<IgnoringBackend>,
    system: Arc<EchoSystem>,
    engine: Engine,
    recorder: Recorder,
    addresses: BTreeMap<LinkId, SocketAddr>,
    listens: BTreeMap<String, SocketAddr>,
}

impl Rig {
    async fn new(run: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let clock = RunClock::start();
        let journal = Journal::create(dir.path(), &unique_run(run), &StateDir::at(&dir.path().join("state"))).unwrap();
        let real = ProcessBackend::start(BackendConfig {
            system: "main".into(),
            scenario: "test".to_owned(),
            logs: dir.path().join("logs"),
            clock,
            streams: RngStreams::new(1),
            journal: journal.clone(),
        })
        .await
        .unwrap();
        let own = real
            .network()
            .unwrap()
            .reserve("n1", &[Plane::Client; NODES.len()])
            .await
            .unwrap();
        let ports: Vec<u16> = own.iter().map(SocketAddr::port).collect();
        let specs: BTreeMap<String, NodeSpec> = NODES
            .iter()
            .zip(&ports)
            .map(|(name, port)| ((*name).to_owned(), node(name, *port, dir.path())))
            .collect();
        let listens = specs
            .values()
            .map(|spec| (spec.name.clone(), spec.listens[0]))
            .collect();
        let mut addresses = BTreeMap::new();
        for (to, port) in NODES.iter().zip(&ports) {
            let upstream = SocketAddr::from((Ipv4Addr::LOCALHOST, *port));
            let mut links = vec![LinkId::clients("all", to)];
            links.extend(
                NODES
                    .iter()
                    .filter(|from| *from != to)
                    .map(|from| LinkId::between(from, to)),
            );
            for link in links {
                addresses.insert(
                    link.clone(),
                    real.network().unwrap().open_link(link, upstream).await.unwrap(),
                );
            }
        }
        let backend = Arc::new(IgnoringBackend {
            real,
            ignore_rules: AtomicBool::new(false),
        });
        for spec in specs.values() {
            backend.start(spec).await.unwrap();
        }
        let names: BTreeSet<String> = specs.keys().cloned().collect();
        let roster = Topology {
            nodes: NODES
                .iter()
                .map(|name| TopologyNode {
                    name: (*name).to_owned(),
                    zone: String::new(),
                })
                .collect(),
            groups: [("shard:0".to_owned(), names)].into(),
            ..Topology::default()
        };
        let system = Arc::new(EchoSystem {
            roster,
            specs,
            leader: Mutex::new(("n2".into(), 1)),
            polls: Mutex::new(0),
            change: Mutex::new(None),
            tool_failures: Mutex::new(usize::MAX),
        });
        let recorder = Recorder::in_memory(Header::default());
        let engine = Engine::new(EngineParts {
            backend: Arc::clone(&backend) as Arc<dyn Backend>,
            system: Arc::clone(&system) as Arc<dyn System>,
            recorder: recorder.clone(),
            journal,
            clock,
            streams: RngStreams::new(1),
        });
        Self {
            dir,
            clock,
            backend,
            system,
            engine,
            recorder,
            addresses,
            listens,
        }
    }

    async fn inject(&self, id: &str, yaml: &str) -> Injection {
        self.inject_spec(id, &spec(yaml)).await
    }

    async fn inject_spec(&self, id: &str, fault: &FaultSpec) -> Injection {
        with_timeout(self.engine.inject(id, fault)).await.unwrap()
    }

    async fn heal(&self, id: &str) {
        with_timeout(self.engine.heal(id)).await.unwrap();
    }

    /// Returns the state changes of fault `id`.
    fn changes(&self, id: &str) -> Vec<&'static str> {
        let of = self.faults().into_iter().filter(|event| event.id == id);
        of.map(|event| event.change.label()).collect()
    }

    /// Waits until fault `id` has had `count` state changes.
    async fn wait_for_changes(&self, id: &str, count: usize) {
        let mut events = self.recorder.subscribe(0);
        with_timeout(async {
            while self.changes(id).len() < count {
                events.next().await;
            }
        })
        .await;
    }

    /// Returns the evidence for a fault's last heal.
    fn heal_evidence(&self, id: &str) -> String {
        let mut of = self.faults().into_iter().rev().filter(|event| event.id == id);
        let said = of.find_map(|event| match event.change {
            FaultChange::Healed { evidence, .. } => Some(evidence),
            _ => None,
        });
        said.unwrap_or_default()
    }

    fn faults(&self) -> Vec<firedrill::history::FaultEvent> {
        let events = self.recorder.recorded().events;
        let faults = events.into_iter().filter_map(|event| match event {
            Event::Fault(fault) => Some(fault),
            _ => None,
        });
        faults.collect()
    }

    fn journal(&self) -> Vec<journal::JournalAction> {
        let read = journal::read(&self.dir.path().join("undo.journal")).unwrap();
        let undone = read.outstanding.into_iter();
        undone
            .filter(|act| matches!(act, journal::JournalAction::Fault { .. }))
            .collect()
    }

    /// Returns whether a probe passes in the forward and backward directions.
    async fn open_directions(&self, link: &LinkId) -> (bool, bool) {
        let links = [link.clone()];
        let probe = self
            .backend
            .links()
            .unwrap()
            .probe(&links, 1, Duration::from_millis(200))
            .await
            .unwrap()[0];
        (probe.forward.arrived.is_some(), probe.backward.arrived.is_some())
    }
}

fn spec(yaml: &str) -> FaultSpec {
    serde_saphyr::from_str(yaml).unwrap()
}

const FULL_LIFECYCLE: [&str; 4] = ["requested", "installed", "heal requested", "healed"];

#[tokio::test]
async fn stop_all_stops_every_node_until_healed() {
    let rig = Rig::new("stop-all").await;
    let stopped = rig.inject("1-stop", "stop_all: {}").await;
    assert_eq!((stopped.outcome, stopped.lasts), ("installed", true), "{stopped:?}");
    assert_eq!(stopped.targets, NODES);
    assert!(rig.backend.running().is_empty());
    assert_eq!(rig.faults()[0].shards, ["shard:0"]);

    rig.heal("1-stop").await;
    assert_eq!(rig.changes("1-stop"), FULL_LIFECYCLE);
    assert_eq!(rig.backend.running().len(), NODES.len());
    let heal_evidence = rig.heal_evidence("1-stop");
    assert!(
        heal_evidence.contains("n1: process") && heal_evidence.ends_with("healthy after starting n1, n2, n3"),
        "{heal_evidence}"
    );
    assert_eq!(rig.journal(), []);
}

#[tokio::test]
async fn bandwidth_limit_and_heal_are_verified_by_probes() {
    let rig = Rig::new("narrow").await;
    let limit = "bandwidth: { from: { node: n1 }, to: { node: n1 }, bytes_per_second: 20000, plane: client }";
    let limited = rig.inject("1-bandwidth", limit).await;
    assert_eq!((limited.outcome, limited.lasts), ("installed", true), "{limited:?}");
    assert_eq!(limited.targets, ["clients:all->n1/client", "n1->clients:all/client"]);
    assert!(limited.evidence.contains("4000 bytes"), "{limited:?}");
    // Overlap a second, longer limit on the same link, which stays throttled after the first heal.
    rig.inject("2-bandwidth", &limit.replace("20000", "10000")).await;
    rig.heal("1-bandwidth").await;
    rig.heal("2-bandwidth").await;
    for id in ["1-bandwidth", "2-bandwidth"] {
        assert_eq!(rig.changes(id), FULL_LIFECYCLE, "{id}");
    }
    rig.backend.ignore_rules.store(true, Ordering::SeqCst);
    let ignored = rig.inject("3-bandwidth", limit).await;
    assert_eq!(ignored.outcome, "indeterminate", "{ignored:?}");
    assert!(ignored.evidence.contains("less than"), "{ignored:?}");
}

#[tokio::test]
async fn connection_limit_rejects_clients_until_healed() {
    let rig = Rig::new("admit").await;
    let link = LinkId::clients("all", "n1");
    let mut existing = TcpStream::connect(rig.addresses[&link]).await.unwrap();
    existing.write_all(b"x").await.unwrap();
    with_timeout(existing.read_exact(&mut [0; 1])).await.unwrap();
    let limited = rig
        .inject("1-connections", "connections: { to: { node: n1 }, max: 2 }")
        .await;
    assert_eq!((limited.outcome, limited.lasts), ("installed", true), "{limited:?}");
    assert_eq!(limited.targets, ["clients:all->n1/client"]);
    assert!(
        with_timeout(existing.read_exact(&mut [0; 1])).await.is_err(),
        "it was closed"
    );
    // The engine's probe connections may still be closing.
    with_timeout(async { while rig.backend.links().unwrap().probe_connections(&link, 9).await.unwrap() != 2 {} }).await;
    rig.heal("1-connections").await;
    assert_eq!(rig.changes("1-connections"), FULL_LIFECYCLE);
    assert_eq!(
        with_timeout(rig.backend.links().unwrap().probe_connections(&link, 9))
            .await
            .unwrap(),
        9
    );
    rig.backend.ignore_rules.store(true, Ordering::SeqCst);
    let ignored = rig
        .inject("2-connections", "connections: { to: { node: n1 }, max: 2 }")
        .await;
    assert_eq!(ignored.outcome, "indeterminate", "{ignored:?}");
}

#[tokio::test]
async fn killed_leader_stays_down_until_healed() {
    let rig = Rig::new("e1").await;
    let killed = rig.inject("1-kill", "kill: leader").await;
    assert_eq!((killed.outcome, killed.lasts), ("installed", true), "{killed:?}");
    assert_eq!(killed.targets, ["n2"]);
    assert!(!rig.backend.running().contains("n2"));
    assert_eq!(rig.engine.active(), ["1-kill"]);
    assert_eq!(rig.journal().len(), 1, "an active fault is in the journal");
    let event = rig.faults().remove(0);
    assert_eq!(
        (event.kind.as_str(), event.shards),
        ("kill", vec!["shard:0".to_owned()])
    );

    let again = rig.inject("2-kill", "kill: { node: n2 }").await;
    assert_eq!((again.outcome, again.lasts), ("skipped", false));
    assert!(again.evidence.contains("is running"), "{again:?}");
    assert_eq!(rig.changes("2-kill"), ["requested", "skipped"]);

    rig.heal("1-kill").await;
    rig.heal("1-kill").await;
    assert!(rig.backend.running().contains("n2"));
    assert_eq!(rig.changes("1-kill"), FULL_LIFECYCLE, "healing is idempotent");
    assert_eq!(rig.journal(), []);
    assert!(rig.engine.active().is_empty());
}

#[tokio::test]
async fn freeze_and_kill_of_same_node_both_heal() {
    let rig = Rig::new("e2").await;
    assert_eq!(
        rig.inject("1-freeze", "freeze: { node: n1 }").await.outcome,
        "installed"
    );
    assert_eq!(rig.inject("2-kill", "kill: { node: n1 }").await.outcome, "installed");
    let duplicate = with_timeout(rig.engine.inject("2-kill", &spec("kill: { node: n3 }"))).await;
    assert!(matches!(duplicate, Err(FaultError::AlreadyActive(_))));
    rig.heal("1-freeze").await;
    rig.heal("2-kill").await;
    assert_eq!(
        (rig.changes("1-freeze"), rig.changes("2-kill")),
        (FULL_LIFECYCLE.into(), FULL_LIFECYCLE.into())
    );
    assert_eq!(rig.backend.running().len(), 3);
}

#[tokio::test]
async fn doubly_frozen_node_resumes_after_both_heals() {
    let rig = Rig::new("e20").await;
    rig.inject("1-freeze", "freeze: { node: n1 }").await;
    rig.inject("2-freeze", "freeze: { node: n1 }").await;
    rig.heal("2-freeze").await;
    let evidence = rig.heal_evidence("2-freeze");
    assert!(evidence.contains("still frozen"), "{evidence}");
    let mut stream = TcpStream::connect(rig.listens["n1"]).await.unwrap();
    stream.write_all(b"x").await.unwrap();
    let mut byte = [0];
    tokio::select! {
        biased;
        _ = stream.read_exact(&mut byte) => panic!("a frozen node answered"),
        () = rig.clock.sleep(Duration::from_millis(200)) => {}
    }
    rig.heal("1-freeze").await;
    with_timeout(stream.read_exact(&mut byte)).await.unwrap();
}

#[tokio::test]
async fn failed_restart_does_not_leave_host_dirty() {
    let rig = Rig::new("e21").await;
    rig.inject("1-kill", "kill: { node: n1 }").await;
    // Occupy the node's port so that it cannot start.
    let _occupied = TcpListener::bind(rig.listens["n1"]).unwrap();
    let heal_evidence = with_timeout(rig.engine.heal("1-kill")).await;
    assert!(
        matches!(heal_evidence, Err(FaultError::NotReady(_))),
        "{heal_evidence:?}"
    );
    assert_eq!(rig.changes("1-kill"), ["requested", "installed", "heal requested"]);
    assert!(
        rig.engine.active().is_empty() && rig.journal().is_empty(),
        "nothing is left to undo"
    );
}

#[tokio::test]
async fn power_loss_kills_all_nodes_and_heal_restarts_them() {
    let rig = Rig::new("e3").await;
    let lost = rig.inject("1-power_loss", "power_loss: all").await;
    assert_eq!(lost.targets, NODES);
    assert!(rig.backend.running().is_empty());
    with_timeout(rig.engine.heal_all()).await.unwrap();
    assert_eq!(rig.backend.running().len(), 3);
    assert_eq!(rig.changes("1-power_loss"), FULL_LIFECYCLE);
}

#[tokio::test]
async fn stop_needs_a_heal_but_restart_does_not() {
    let rig = Rig::new("e4").await;
    assert!(rig.inject("1-stop", "stop: { node: n1 }").await.lasts);
    assert_eq!(rig.backend.running().len(), 2);
    let restarted = rig.inject("2-restart", "restart: { node: n3 }").await;
    assert_eq!((restarted.outcome, restarted.lasts), ("installed", false));
    assert_eq!(rig.backend.running().len(), 2, "n3 is back, n1 is not");
    assert_eq!(rig.changes("2-restart"), ["requested", "installed", "healed"]);
    rig.heal("1-stop").await;
    assert_eq!(rig.changes("1-stop"), FULL_LIFECYCLE);
}

#[tokio::test]
async fn partition_blocks_both_directions_and_buffers_data() {
    let rig = Rig::new("e5").await;
    let link = LinkId::between("n1", "n2");
    let mut client = TcpStream::connect(rig.addresses[&link]).await.unwrap();
    let cut = rig
        .inject("1-partition", "partition: { groups: [{ node: n1 }, all] }")
        .await;
    assert_eq!(cut.outcome, "installed", "{cut:?}");
    let pairs = ["n1->n2/peer", "n1->n3/peer", "n2->n1/peer", "n3->n1/peer"];
    assert_eq!(cut.targets, pairs);
    client.write_all(b"x").await.unwrap();
    let mut byte = [0; 1];
    let held = tokio::select! {
        biased;
        _ = client.read(&mut byte) => false,
        () = rig.clock.sleep(Duration::from_millis(50)) => true,
    };
    assert!(held);
    assert_eq!(rig.open_directions(&LinkId::between("n2", "n3")).await, (true, true));
    assert_eq!(rig.open_directions(&LinkId::clients("all", "n1")).await, (true, true));
    rig.heal("1-partition").await;
    with_timeout(client.read_exact(&mut byte)).await.unwrap();
    assert_eq!(rig.changes("1-partition"), FULL_LIFECYCLE);
}

#[tokio::test]
async fn one_way_partition_applies_to_both_links() {
    let rig = Rig::new("e6").await;
    let cut = rig
        .inject("1-partition", "partition: { from: { node: n1 }, to: { node: n2 } }")
        .await;
    assert_eq!(cut.targets, ["n1->n2/peer"]);
    assert_eq!(rig.open_directions(&LinkId::between("n1", "n2")).await, (false, true));
    assert_eq!(rig.open_directions(&LinkId::between("n2", "n1")).await, (true, false));
    rig.heal("1-partition").await;
    assert_eq!(rig.changes("1-partition"), FULL_LIFECYCLE);
}

#[tokio::test]
async fn overlapping_faults_heal_independently() {
    let rig = Rig::new("e7").await;
    rig.inject("1-isolate", "isolate: { target: { node: n1 }, plane: all }")
        .await;
    rig.inject("2-partition", "partition: { all_nodes: true }").await;
    rig.heal("1-isolate").await;
    let between = LinkId::between("n1", "n2");
    assert_eq!(
        rig.open_directions(&between).await,
        (false, false),
        "the partition still blocks the link"
    );
    assert_eq!(rig.open_directions(&LinkId::clients("all", "n1")).await, (true, true));
    rig.heal("2-partition").await;
    assert_eq!(rig.open_directions(&between).await, (true, true));
    for id in ["1-isolate", "2-partition"] {
        assert_eq!(rig.changes(id), FULL_LIFECYCLE);
    }
}

/// A custom fault that stays on until it is healed, unless it is broken.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize, schemars::JsonSchema)]
struct Switch {
    node: String,
    broken: bool,
    #[serde(skip)]
    on: Arc<AtomicBool>,
}

impl FaultKind for Switch {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "switch",
        group: FaultGroup::Dependency,
        summary: "",
        evidence: "",
        example: "",
        needs: &[],
        heals: true,
    };

    fn resolve(&self, _: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        Ok(ResolvedFault::new(self.clone(), Footprint::of(vec![self.node.clone()])))
    }
}

#[async_trait]
impl Toggle for Switch {
    async fn set(&self, _: &FaultContext, active: bool) -> Result<String, BoxError> {
        self.on.store(active && !self.broken, Ordering::Relaxed);
        Ok("set".to_owned())
    }

    async fn verify(&self, _: &FaultContext, active: bool) -> Result<String, BoxError> {
        let as_set = self.on.load(Ordering::Relaxed) == active;
        Ok(as_set.then_some("seen").ok_or("no effect")?.to_owned())
    }
}

#[tokio::test]
async fn custom_fault_is_not_installed_without_effect_or_when_it_overlaps() {
    let rig = Rig::new("e7c").await;
    for (id, node, broken, outcome) in [
        ("1-switch", "n1", false, "installed"),
        ("2-switch", "n2", false, "installed"),
        ("3-switch", "n1", false, "skipped"),
        ("4-switch", "n3", true, "indeterminate"),
    ] {
        let (node, on) = (node.to_owned(), Arc::default());
        let injection = rig.inject_spec(id, &Switch { node, broken, on }.into()).await;
        assert_eq!(injection.outcome, outcome, "{id}");
    }
    rig.heal("2-switch").await;
    assert_eq!(rig.changes("2-switch"), FULL_LIFECYCLE);
}

#[tokio::test]
async fn delay_and_heal_are_verified_by_probes() {
    let rig = Rig::new("e8").await;
    let late = rig
        .inject(
            "1-delay",
            "delay: { from: { node: n1 }, to: all, delay: 25ms, jitter: 5ms }",
        )
        .await;
    assert_eq!(late.outcome, "installed", "{late:?}");
    assert_eq!(late.targets, ["n1->n2/peer", "n1->n3/peer"]);
    rig.heal("1-delay").await;
    assert_eq!(rig.changes("1-delay"), FULL_LIFECYCLE);
}

#[tokio::test]
async fn flap_records_one_fault_per_burst() {
    let rig = Rig::new("e9").await;
    let flap = "flap: { partition: { all_nodes: true }, on: 40ms, off: 30ms, times: 3 }";
    let flapped = rig.inject("1-flap", flap).await;
    assert_eq!((flapped.outcome, flapped.lasts), ("installed", false), "{flapped:?}");
    for burst in 1..=3 {
        assert_eq!(rig.changes(&format!("1-flap.{burst}")), FULL_LIFECYCLE);
    }
    assert_eq!(rig.changes("1-flap"), [""; 0]);
    assert_eq!(rig.journal(), []);
}

#[tokio::test]
async fn healing_flap_ends_current_and_future_bursts() {
    let rig = Rig::new("e10").await;
    let flap = spec("flap: { partition: { all_nodes: true }, on: 60s, off: 30s, times: 9 }");
    let engine = rig.engine.clone();
    let flapping = tokio::spawn(async move { engine.inject("1-flap", &flap).await });
    rig.wait_for_changes("1-flap.1", 2).await;
    with_timeout(rig.engine.heal_all()).await.unwrap();
    assert_eq!(with_timeout(flapping).await.unwrap().unwrap().outcome, "installed");
    assert_eq!(rig.changes("1-flap.1"), FULL_LIFECYCLE);
    assert!(rig.changes("1-flap.2").is_empty());
    assert_eq!(rig.open_directions(&LinkId::between("n1", "n2")).await, (true, true));
}

/// Returns an `until_repaired` partition with the given operator access mode and on-site delay.
fn outage(tools: &str, on_site_after: &str) -> String {
    format!(
        "until_repaired: {{ partition: {{ all_nodes: true }}, tools: {tools}, noticed_after: 10ms, try_every: 100ms, \
         on_site_after: {on_site_after} }}"
    )
}

#[tokio::test]
async fn until_repaired_falls_back_to_on_site_repair() {
    let rig = Rig::new("e19").await;
    let outage = rig.inject("1-until_repaired", &outage("in_band", "700ms")).await;
    assert_eq!((outage.outcome, outage.lasts), ("installed", false), "{outage:?}");
    assert_eq!(rig.changes("1-until_repaired"), FULL_LIFECYCLE);
    let evidence = rig.heal_evidence("1-until_repaired");
    assert!(
        evidence.contains("by an operator on site") && evidence.contains("no gateway is listed"),
        "{evidence}"
    );
    assert_eq!(rig.open_directions(&LinkId::between("n1", "n2")).await, (true, true));
    assert_eq!(rig.journal(), []);
}

#[tokio::test]
async fn until_repaired_ends_early_with_remote_access() {
    let rig = Rig::new("e20").await;
    *rig.system.tool_failures.lock().unwrap() = 2;
    rig.inject("1-until_repaired", &outage("in_band", "30m")).await;
    let evidence = rig.heal_evidence("1-until_repaired");
    assert!(
        evidence.contains("n1 as users do") && evidence.contains("; 2 attempts"),
        "{evidence}"
    );
    // Out-of-band access works on the first attempt.
    *rig.system.tool_failures.lock().unwrap() = usize::MAX;
    rig.inject("2-until_repaired", &outage("out_of_band", "30m")).await;
    let evidence = rig.heal_evidence("2-until_repaired");
    assert!(
        evidence.contains("n1 on its direct address") && !evidence.contains("attempts"),
        "{evidence}"
    );
    assert_eq!(rig.changes("2-until_repaired"), FULL_LIFECYCLE);
}

#[tokio::test]
async fn heal_all_ends_until_repaired() {
    let rig = Rig::new("e21").await;
    let outage = spec(&outage("in_band", "30m"));
    let engine = rig.engine.clone();
    let waiting = tokio::spawn(async move { engine.inject("1-until_repaired", &outage).await });
    rig.wait_for_changes("1-until_repaired", 2).await;
    with_timeout(rig.engine.heal_all()).await.unwrap();
    assert_eq!(with_timeout(waiting).await.unwrap().unwrap().outcome, "installed");
    assert_eq!(rig.changes("1-until_repaired"), FULL_LIFECYCLE);
    assert_eq!(rig.open_directions(&LinkId::between("n1", "n2")).await, (true, true));
}

#[tokio::test]
async fn leader_transfer_is_confirmed_by_new_leader() {
    let rig = Rig::new("e11").await;
    let moved = rig
        .inject("1-transfer_leader", "transfer_leader: { shard: 0, to: all }")
        .await;
    assert_eq!((moved.outcome, moved.lasts), ("installed", false), "{moved:?}");
    assert_eq!(moved.targets, ["n2", "n1"]);
    assert!(
        moved.evidence.contains("n1 reports that it leads shard:0 in term 2"),
        "{moved:?}"
    );
    let back = rig
        .inject("2-transfer_leader", "transfer_leader: { shard: 0, to: { node: n1 } }")
        .await;
    assert_eq!(back.outcome, "skipped", "n1 leads already");
}

/// Schedules a fault, applies `change` after its targets are first resolved, and waits for the injection. Returns the
/// result, the scheduled time and the recorded time of target resolution.
async fn inject_scheduled(rig: &Rig, id: &str, yaml: &str, change: Option<StatusChange>) -> (Injection, Nanos, Nanos) {
    let polls = *rig.system.polls.lock().unwrap();
    *rig.system.change.lock().unwrap() = change.map(|change| (polls + NODES.len(), change));
    let at = rig.clock.now().plus(Duration::from_secs(2));
    let injected = with_timeout(rig.engine.inject_at(id, &spec(yaml), at)).await.unwrap();
    let recorded = rig.faults().into_iter().find(|event| event.id == id);
    (
        injected,
        at,
        recorded.unwrap().resolved.expect("the leader was resolved"),
    )
}

#[tokio::test]
async fn targets_are_resolved_again_at_injection_time() {
    let rig = Rig::new("e21").await;
    let (killed, at, resolved) =
        inject_scheduled(&rig, "1-kill", "kill: leader", Some(StatusChange::Leader("n3"))).await;
    assert_eq!((killed.outcome, killed.targets), ("installed", vec!["n3".to_owned()]));
    assert!(!rig.backend.running().contains("n3") && rig.backend.running().contains("n2"));
    assert!(killed.effective.unwrap() >= at, "the fault did not fire early");
    assert!(
        resolved.plus(Duration::from_millis(300)) > at,
        "resolved at {resolved:?} for {at:?}"
    );
    assert_eq!(rig.engine.active(), ["1-kill"]);
    assert_eq!(rig.journal().len(), 1, "the first resolution left no journal entry");
    rig.heal("1-kill").await;
    assert_eq!(rig.changes("1-kill"), FULL_LIFECYCLE);
    assert_eq!(rig.journal(), []);
}

#[tokio::test]
async fn targets_are_kept_when_leader_is_unchanged() {
    let rig = Rig::new("e22").await;
    let (frozen, at, resolved) = inject_scheduled(&rig, "1-freeze", "freeze: leader", None).await;
    assert_eq!((frozen.outcome, frozen.targets), ("installed", vec!["n2".to_owned()]));
    assert!(
        resolved.plus(Duration::from_millis(300)) > at,
        "resolved at {resolved:?} for {at:?}"
    );
    rig.heal("1-freeze").await;
}

#[tokio::test]
async fn fault_is_skipped_without_leader_at_injection_time() {
    let rig = Rig::new("e23").await;
    let (skipped, _, _) = inject_scheduled(&rig, "1-kill", "kill: leader", Some(StatusChange::NoLeader)).await;
    assert_eq!((skipped.outcome, skipped.lasts), ("skipped", false), "{skipped:?}");
    assert!(
        skipped.evidence.contains("no node currently reports that it leads"),
        "{skipped:?}"
    );
    assert_eq!(rig.changes("1-kill"), ["requested", "skipped"]);
    assert_eq!(rig.backend.running().len(), 3);
    assert!(rig.journal().is_empty() && rig.engine.active().is_empty());
}

#[tokio::test]
async fn unresponsive_nodes_fall_back_to_earlier_resolution() {
    let rig = Rig::new("e24").await;
    let (killed, at, resolved) =
        inject_scheduled(&rig, "1-kill", "kill: leader", Some(StatusChange::Unresponsive)).await;
    assert_eq!((killed.outcome, killed.targets), ("installed", vec!["n2".to_owned()]));
    assert!(
        resolved.plus(Duration::from_millis(300)) < at,
        "resolved at {resolved:?} for {at:?}"
    );
    *rig.system.change.lock().unwrap() = None;
    rig.heal("1-kill").await;
}

#[tokio::test]
async fn target_that_is_down_is_reported_as_left_out() {
    let rig = Rig::new("e18").await;
    let recorded = || -> Vec<String> {
        let events = rig.recorder.recorded().events.into_iter();
        let left_out = events.filter_map(|event| match event {
            Event::Harness(event) if event.kind == HarnessKind::NotTriggered => Some(event.text),
            _ => None,
        });
        left_out.collect()
    };
    rig.inject("1-kill", "kill: { node: n1 }").await;
    assert_eq!(recorded(), Vec::<String>::new());
    let second = rig.inject("2-freeze", "freeze: all").await;
    assert_eq!(second.targets, ["n2", "n3"]);
    assert_eq!(
        recorded(),
        ["fault 2-freeze was applied to n2, n3 but not n1 (not running)"]
    );
    rig.heal("2-freeze").await;
    rig.heal("1-kill").await;
}

#[tokio::test]
async fn faults_heal_when_lease_expires() {
    let mut rig = Rig::new("e12").await;
    rig.engine = rig.engine.clone().with_lease(Duration::from_secs(3));
    rig.inject("1-freeze", "freeze: { node: n1 }").await;
    rig.inject("2-isolate", "isolate: { target: { node: n3 } }").await;
    for id in ["1-freeze", "2-isolate"] {
        rig.wait_for_changes(id, 4).await;
        assert_eq!(rig.changes(id), FULL_LIFECYCLE, "{id}");
    }
}

#[tokio::test]
async fn armed_but_unfired_fault_leaves_no_trace() {
    let rig = Rig::new("e13").await;
    let armed = rig.engine.arm("1-kill", &spec("kill: all")).await.unwrap();
    assert_eq!(rig.journal().len(), 1);
    drop(armed);
    assert_eq!(rig.journal(), []);
    let armed = rig.engine.arm("2-kill", &spec("kill: all")).await.unwrap();
    with_timeout(rig.engine.heal_all()).await.unwrap();
    assert_eq!(with_timeout(armed.fire()).await.unwrap().outcome, "skipped");
    assert_eq!(rig.backend.running().len(), 3);
    assert!(rig.faults().is_empty());
}

#[tokio::test]
async fn ineffective_network_fault_is_indeterminate() {
    let rig = Rig::new("e14").await;
    rig.backend.ignore_rules.store(true, Ordering::SeqCst);
    let cut = rig.inject("1-partition", "partition: { all_nodes: true }").await;
    assert_eq!(cut.outcome, "indeterminate", "{cut:?}");
    assert!(cut.evidence.contains("a probe byte arrived"), "{cut:?}");
    let late = rig.inject("2-delay", "delay: { from: all, to: all, delay: 10s }").await;
    assert_eq!(late.outcome, "indeterminate", "{late:?}");
}

#[tokio::test]
async fn ineffective_heal_fails_and_can_be_retried() {
    let rig = Rig::new("e15").await;
    rig.inject("1-partition", "partition: { all_nodes: true }").await;
    rig.backend.ignore_rules.store(true, Ordering::SeqCst);
    let error = with_timeout(rig.engine.heal_all()).await.unwrap_err();
    assert!(
        matches!(&error, FaultError::HealFailed(text) if text.contains("no probe passed")),
        "{error}"
    );
    assert_eq!(rig.changes("1-partition").last(), Some(&"heal failed"));
    assert_eq!(
        (rig.engine.active().len(), rig.journal().len()),
        (1, 1),
        "the fault is still tracked"
    );
    rig.backend.ignore_rules.store(false, Ordering::SeqCst);
    rig.heal("1-partition").await;
    assert_eq!(rig.changes("1-partition").last(), Some(&"healed"));
}

#[tokio::test]
async fn invalid_fault_is_rejected_without_side_effects() {
    let rig = Rig::new("e16").await;
    let error = rig
        .engine
        .inject("1-kill", &spec("kill: { node: n9 }"))
        .await
        .unwrap_err();
    assert!(error.to_string().contains("n9"), "{error}");
    assert!(rig.faults().is_empty() && rig.journal().is_empty());
    let empty = rig
        .inject("2-partition", "partition: { groups: [all, { node: n1 }] }")
        .await;
    assert_eq!(empty.outcome, "skipped");
}
