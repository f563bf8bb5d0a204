//! Tests the fault engine with real helper processes and links, and a fake system.

use std::{
    assert_matches,
    collections::{BTreeMap, BTreeSet},
    net::{SocketAddr, TcpListener},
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
        Backend, BackendError, Direction, LinkId, LinkRule, Links, NodeSignal, NodeSpec, ProbeResult, SignalEvidence,
        Started, TearDownReport, Traffic, journal::JournalAction,
    },
    base::{Nanos, RngStreams},
    fault::{Engine, EngineParts, FaultError, FaultSpec, Injection},
    history::{Event, FaultChange, FaultEvent, HarnessKind, Header, NodeStatus, ProcessEvent, Recorder, build},
    system::{OperatorTools, System, SystemError, Unsupported, WorkloadContext},
    target::{Topology, TopologyNode},
    workload::{LoadSpec, Workload},
};
use tokio::{io::AsyncReadExt as _, net::TcpStream, sync::broadcast};

use super::rig::{QUIET_PERIOD, Rig, assert_echo, assert_held, receive, with_timeout};

const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// Three echo servers with one shard, which n2 leads.
struct EchoSystem {
    roster: Topology,
    specs: BTreeMap<String, NodeSpec>,
    /// Number of operator access attempts that will fail.
    tool_failures: Mutex<usize>,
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
        Ok(self.specs[node].clone())
    }

    async fn observe(&self, node: &str) -> Option<NodeStatus> {
        Some(build::status(|it| (it.leader, it.term) = (node == "n2", 1)))
    }

    fn workload(&self, _: &[LoadSpec], _: WorkloadContext) -> Result<Box<dyn Workload>, SystemError> {
        Err(SystemError::other("it has no clients"))
    }

    fn operator_tools(&self) -> Result<&dyn OperatorTools, Unsupported> {
        Ok(self)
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
    real: Arc<dyn Backend>,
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
        self.real.links().unwrap().all()
    }

    async fn set_rules(&self, rules: &[(LinkId, Direction, LinkRule)]) -> Result<Nanos, BackendError> {
        let ignores = self.ignore_rules.load(Ordering::SeqCst);
        self.real.links()?.set_rules(if ignores { &[] } else { rules }).await
    }

    async fn traffic(&self, halves: &[(LinkId, Direction)]) -> Result<Traffic, BackendError> {
        self.real.links().unwrap().traffic(halves).await
    }

    async fn reset(&self, link: &LinkId) -> Result<usize, BackendError> {
        self.real.links().unwrap().reset(link).await
    }

    async fn probe_connections(&self, link: &LinkId, times: u32) -> Result<u32, BackendError> {
        self.real.links().unwrap().probe_connections(link, times).await
    }

    async fn probe(&self, links: &[LinkId], bytes: usize, within: Duration) -> Result<Vec<ProbeResult>, BackendError> {
        self.real.links().unwrap().probe(links, bytes, within).await
    }
}

struct Fixture {
    backend: Arc<IgnoringBackend>,
    system: Arc<EchoSystem>,
    engine: Engine,
    recorder: Recorder,
    addresses: BTreeMap<LinkId, SocketAddr>,
    rig: Rig,
}

impl Fixture {
    async fn new() -> Self {
        let rig = Rig::on("process").await;
        let (mut specs, mut addresses) = (BTreeMap::new(), BTreeMap::new());
        for to in NODES {
            let spec = rig.relay(to).await;
            let peers = NODES.into_iter().filter(|from| *from != to);
            for link in peers.map(|from| LinkId::between(from, to)).chain([clients(to)]) {
                addresses.insert(link.clone(), rig.open_link(&link, spec.listens[1]).await);
            }
            specs.insert(to.to_owned(), spec);
        }
        let node = |name: &str| TopologyNode {
            name: name.to_owned(),
            zone: String::new(),
        };
        let system = Arc::new(EchoSystem {
            roster: Topology {
                nodes: NODES.map(node).into(),
                groups: [("shard:0".to_owned(), specs.keys().cloned().collect())].into(),
                ..Topology::default()
            },
            specs,
            tool_failures: Mutex::new(usize::MAX),
        });
        let backend = Arc::new(IgnoringBackend {
            real: Arc::clone(&rig.backend),
            ignore_rules: AtomicBool::new(false),
        });
        let recorder = Recorder::in_memory(Header::default());
        let engine = Engine::new(EngineParts {
            backend: backend.clone(),
            system: system.clone(),
            recorder: recorder.clone(),
            journal: rig.journal.clone(),
            clock: rig.clock,
            streams: RngStreams::new(1),
        });
        Self {
            backend,
            system,
            engine,
            recorder,
            addresses,
            rig,
        }
    }

    /// Injects a fault, which must end with `outcome` and have `evidence`.
    async fn expect(&self, id: &str, yaml: &str, outcome: &str, evidence: &str) -> Injection {
        let injection = with_timeout(self.engine.inject(id, &spec(yaml))).await.unwrap();
        let is_expected = injection.outcome == outcome && injection.evidence.contains(evidence);
        assert!(is_expected, "{id}: {injection:?}");
        injection
    }

    /// Installs a fault that lasts until it is healed, and returns its targets.
    async fn install(&self, id: &str, yaml: &str) -> Vec<String> {
        let injection = self.expect(id, yaml, "installed", "").await;
        assert!(injection.lasts, "{id}: {injection:?}");
        injection.targets
    }

    /// Heals a fault, which must then have gone through all states. Returns the evidence.
    async fn heal(&self, id: &str) -> String {
        with_timeout(self.engine.heal(id)).await.unwrap();
        self.healed(id)
    }

    /// Asserts that a fault has gone through all states. Returns the evidence for its heal.
    #[track_caller]
    fn healed(&self, id: &str) -> String {
        assert_eq!(self.changes(id), "requested, installed, heal requested, healed", "{id}");
        let evidence = self.faults().into_iter().find_map(|event| match event.change {
            FaultChange::Healed { evidence, .. } if event.id == id => Some(evidence),
            _ => None,
        });
        evidence.unwrap()
    }

    /// Returns the state changes of fault `id`.
    fn changes(&self, id: &str) -> String {
        let of = self.faults().into_iter().filter(|event| event.id == id);
        Vec::from_iter(of.map(|event| event.change.label())).join(", ")
    }

    async fn wait_until(&self, id: &str, change: &str) {
        let mut events = self.recorder.subscribe(0);
        while !self.changes(id).contains(change) {
            with_timeout(events.next()).await;
        }
    }

    fn faults(&self) -> Vec<FaultEvent> {
        let events = self.recorder.recorded().events.into_iter();
        let faults = events.filter_map(|event| match event {
            Event::Fault(fault) => Some(fault),
            _ => None,
        });
        faults.collect()
    }

    /// Counts the faults that are active, and those that the journal would undo.
    fn outstanding(&self) -> [usize; 2] {
        let actions = self.rig.journal.on_disk().unwrap().outstanding.into_iter();
        let journalled = actions.filter(|action| matches!(action, JournalAction::Fault { .. }));
        [self.engine.active().len(), journalled.count()]
    }

    fn running(&self) -> Vec<String> {
        Vec::from_iter(self.backend.running())
    }

    fn ignore_rules(&self, ignores: bool) {
        self.backend.ignore_rules.store(ignores, Ordering::SeqCst);
    }

    /// Returns whether a probe passes in the forward and backward directions.
    async fn open_directions(&self, from: &str, to: &str) -> [bool; 2] {
        self.rig.probe(&LinkId::between(from, to), QUIET_PERIOD * 3).await
    }

    async fn connect(&self, link: &LinkId) -> TcpStream {
        let mut stream = TcpStream::connect(self.addresses[link]).await.unwrap();
        assert_echo(&mut stream).await;
        stream
    }
}

fn spec(yaml: &str) -> FaultSpec {
    serde_saphyr::from_str(yaml).unwrap()
}

fn clients(node: &str) -> LinkId {
    LinkId::clients("all", node)
}

pub(super) async fn stop_all_and_power_loss_end_every_node_until_healed() {
    let it = Fixture::new().await;
    assert_eq!(it.install("1-stop", "stop_all: {}").await, NODES);
    assert!(it.running().is_empty());
    assert_eq!(it.faults()[0].shards, ["shard:0"]);
    let evidence = it.heal("1-stop").await;
    let expected = "healthy after starting n1, n2, n3";
    assert!(
        evidence.contains("n1: process") && evidence.ends_with(expected),
        "{evidence}"
    );
    assert_eq!((it.running().len(), it.outstanding()), (3, [0, 0]));

    assert_eq!(it.install("2-power_loss", "power_loss: all").await, NODES);
    assert!(it.running().is_empty());
    with_timeout(it.engine.heal_all()).await.unwrap();
    assert_eq!(it.running(), NODES);
    it.healed("2-power_loss");
}

pub(super) async fn bandwidth_limit_and_delay_are_verified_by_probes() {
    let it = Fixture::new().await;
    let limit = "bandwidth: { from: { node: n1 }, to: { node: n1 }, bytes_per_second: 20000, plane: client }";
    let limited = it.expect("1-bandwidth", limit, "installed", "4000 bytes").await;
    assert_eq!(limited.targets, ["clients:all->n1/client", "n1->clients:all/client"]);
    // Overlap a second, longer limit on the same link, which stays throttled after the first heal.
    it.install("2-bandwidth", &limit.replace("20000", "10000")).await;
    it.heal("1-bandwidth").await;
    it.heal("2-bandwidth").await;

    let delay = "delay: { from: { node: n1 }, to: all, delay: 25ms, jitter: 5ms }";
    assert_eq!(it.install("3-delay", delay).await, ["n1->n2/peer", "n1->n3/peer"]);
    it.heal("3-delay").await;
}

pub(super) async fn connection_limit_rejects_clients_until_healed() {
    let (it, link) = (Fixture::new().await, clients("n1"));
    let admitted = async || it.rig.links().probe_connections(&link, 9).await.unwrap();
    let mut existing = it.connect(&link).await;
    let limit = "connections: { to: { node: n1 }, max: 2 }";
    assert_eq!(it.install("1-connections", limit).await, ["clients:all->n1/client"]);
    assert!(with_timeout(existing.read_u8()).await.is_err(), "it was closed");
    // The engine's probe connections may still be closing.
    with_timeout(async { while admitted().await != 2 {} }).await;
    it.heal("1-connections").await;
    assert_eq!(with_timeout(admitted()).await, 9);
}

pub(super) async fn killed_leader_stays_down_until_healed() {
    let it = Fixture::new().await;
    assert_eq!(it.install("1-kill", "kill: leader").await, ["n2"]);
    assert_eq!(it.running(), ["n1", "n3"]);
    assert_eq!(it.engine.active(), ["1-kill"]);
    assert_eq!(it.outstanding(), [1, 1]);
    let event = it.faults().remove(0);
    assert!(event.kind == "kill" && event.shards == ["shard:0"], "{event:?}");

    assert!(
        !it.expect("2-kill", "kill: { node: n2 }", "skipped", "is running")
            .await
            .lasts
    );
    assert_eq!(it.changes("2-kill"), "requested, skipped");

    // A target that is down is reported as left out.
    assert_eq!(it.install("3-freeze", "freeze: all").await, ["n1", "n3"]);
    let events = it.recorder.recorded().events.into_iter();
    let left_out = events.filter_map(|event| match event {
        Event::Harness(event) if event.kind == HarnessKind::NotTriggered => Some(event.text),
        _ => None,
    });
    let expected = "fault 3-freeze was applied to n1, n3 but not n2 (not running)";
    assert_eq!(Vec::from_iter(left_out), [expected]);
    it.heal("3-freeze").await;

    // Healing is idempotent.
    it.heal("1-kill").await;
    it.heal("1-kill").await;
    assert_eq!((it.running().len(), it.outstanding()), (3, [0, 0]));
}

pub(super) async fn overlapping_node_faults_all_heal() {
    let it = Fixture::new().await;
    let mut stream = it.connect(&clients("n1")).await;
    it.install("1-freeze", "freeze: { node: n1 }").await;
    it.install("2-freeze", "freeze: { node: n1 }").await;
    let evidence = it.heal("2-freeze").await;
    assert!(evidence.contains("still frozen"), "{evidence}");
    assert_held(&mut stream).await;
    it.heal("1-freeze").await;
    receive(&mut stream).await;

    it.install("3-freeze", "freeze: { node: n1 }").await;
    it.install("4-kill", "kill: { node: n1 }").await;
    let duplicate = with_timeout(it.engine.inject("4-kill", &spec("kill: { node: n3 }"))).await;
    assert_matches!(duplicate, Err(FaultError::AlreadyActive(_)));
    it.heal("3-freeze").await;
    it.heal("4-kill").await;
    assert_eq!(it.running(), NODES);
}

pub(super) async fn stop_needs_a_heal_and_a_failed_restart_leaves_nothing_to_undo() {
    let it = Fixture::new().await;
    it.install("1-stop", "stop: { node: n1 }").await;
    assert!(
        !it.expect("2-restart", "restart: { node: n3 }", "installed", "")
            .await
            .lasts
    );
    assert_eq!(it.running(), ["n2", "n3"]);
    assert_eq!(it.changes("2-restart"), "requested, installed, healed");
    it.heal("1-stop").await;

    it.install("3-kill", "kill: { node: n1 }").await;
    // Occupy the node's port so that it cannot start.
    let _occupied = TcpListener::bind(it.system.specs["n1"].listens[0]).unwrap();
    let healed = with_timeout(it.engine.heal("3-kill")).await;
    assert_matches!(healed, Err(FaultError::NotReady(_)));
    assert_eq!(it.changes("3-kill"), "requested, installed, heal requested");
    assert_eq!(it.outstanding(), [0, 0]);
}

const PARTITION: &str = "partition: { all_nodes: true }";

pub(super) async fn partitions_block_only_their_links_and_heal_independently() {
    let it = Fixture::new().await;
    let mut stream = it.connect(&LinkId::between("n1", "n2")).await;
    let cut = it
        .install("1-partition", "partition: { groups: [{ node: n1 }, all] }")
        .await;
    assert_eq!(cut, ["n1->n2/peer", "n1->n3/peer", "n2->n1/peer", "n3->n1/peer"]);
    assert_held(&mut stream).await;
    assert_eq!(it.open_directions("n2", "n3").await, [true, true]);
    it.connect(&clients("n1")).await;
    it.heal("1-partition").await;
    receive(&mut stream).await;

    let one_way = "partition: { from: { node: n1 }, to: { node: n2 } }";
    assert_eq!(it.install("2-partition", one_way).await, ["n1->n2/peer"]);
    assert_eq!(it.open_directions("n1", "n2").await, [false, true]);
    assert_eq!(it.open_directions("n2", "n1").await, [true, false]);
    it.heal("2-partition").await;

    it.install("3-isolate", "isolate: { target: { node: n1 }, plane: all }")
        .await;
    it.install("4-partition", PARTITION).await;
    it.heal("3-isolate").await;
    assert_eq!(it.open_directions("n1", "n2").await, [false, false]);
    it.connect(&clients("n1")).await;
    it.heal("4-partition").await;
    assert_eq!(it.open_directions("n1", "n2").await, [true, true]);
}

/// Injects a fault that goes on for long, and heals all faults once `part` of it is installed.
async fn cut_short(id: &str, part: &str, yaml: &str) -> Fixture {
    let it = Fixture::new().await;
    let heal = async {
        it.wait_until(part, "installed").await;
        with_timeout(it.engine.heal_all()).await.unwrap();
    };
    tokio::join!(it.expect(id, yaml, "installed", ""), heal);
    it.healed(part);
    assert_eq!(it.open_directions("n1", "n2").await, [true, true]);
    it
}

pub(super) async fn flap_records_one_fault_per_burst_until_healed() {
    let it = Fixture::new().await;
    let flap = format!("flap: {{ {PARTITION}, on: 40ms, off: 30ms, times: 3 }}");
    assert!(!it.expect("1-flap", &flap, "installed", "").await.lasts);
    for burst in 1..=3 {
        it.healed(&format!("1-flap.{burst}"));
    }
    assert_eq!((&*it.changes("1-flap"), it.outstanding()), ("", [0, 0]));

    let it = cut_short("1-flap", "1-flap.1", &flap.replace("ms", "s")).await;
    assert_eq!(it.changes("1-flap.2"), "");
}

pub(super) async fn until_repaired_ends_on_site_with_remote_access_or_when_healed() {
    let outage = |tools: &str, on_site_after: &str| {
        let timing = format!("noticed_after: 10ms, try_every: 100ms, on_site_after: {on_site_after}");
        format!("until_repaired: {{ {PARTITION}, tools: {tools}, {timing} }}")
    };
    let it = Fixture::new().await;
    // Out-of-band access works on the first attempt.
    for (id, failures, tools, on_site_after, repair, attempts) in [
        (
            "1",
            99,
            "in_band",
            "700ms",
            "an operator on site",
            "no gateway is listed",
        ),
        ("2", 2, "in_band", "30m", "n1 as users do", "; 2 attempts"),
        ("3", 99, "out_of_band", "30m", "n1 on its direct address", ""),
    ] {
        *it.system.tool_failures.lock().unwrap() = failures;
        assert!(
            !it.expect(id, &outage(tools, on_site_after), "installed", "")
                .await
                .lasts
        );
        let evidence = it.healed(id);
        assert!(evidence.contains(repair) && evidence.contains(attempts), "{evidence}");
        assert!(!attempts.is_empty() || !evidence.contains("attempts"), "{evidence}");
        assert_eq!(it.open_directions("n1", "n2").await, [true, true]);
        assert_eq!(it.outstanding(), [0, 0]);
    }
    cut_short("4", "4", &outage("in_band", "30m")).await;
}

pub(super) async fn invalid_and_unfired_faults_leave_no_trace() {
    let it = Fixture::new().await;
    let error = it.engine.inject("1-kill", &spec("kill: { node: n9 }")).await;
    assert!(error.unwrap_err().to_string().contains("n9"));
    let armed = it.engine.arm("2-kill", &spec("kill: all")).await.unwrap();
    assert_eq!(it.outstanding()[1], 1);
    drop(armed);
    assert_eq!(it.outstanding(), [0, 0]);
    let empty = "partition: { groups: [all, { node: n1 }] }";
    it.expect("3-partition", empty, "skipped", "").await;
    let armed = it.engine.arm("4-kill", &spec("kill: all")).await.unwrap();
    with_timeout(it.engine.heal_all()).await.unwrap();
    assert_eq!(with_timeout(armed.fire()).await.unwrap().outcome, "skipped");
    assert_eq!(it.running(), NODES);
    assert!(it.faults().iter().all(|event| event.id == "3-partition"));
}

pub(super) async fn ineffective_network_faults_are_indeterminate() {
    let it = Fixture::new().await;
    it.ignore_rules(true);
    let bandwidth = "bandwidth: { from: { node: n1 }, to: { node: n1 }, bytes_per_second: 2000, plane: client }";
    for (id, fault, evidence) in [
        ("1", bandwidth, "less than"),
        ("2", "connections: { to: { node: n2 }, max: 2 }", ""),
        ("3", PARTITION, "a probe byte arrived"),
        ("4", "delay: { from: all, to: all, delay: 10s }", ""),
    ] {
        it.expect(id, fault, "indeterminate", evidence).await;
    }
}

pub(super) async fn ineffective_heal_fails_and_can_be_retried() {
    let it = Fixture::new().await;
    it.install("1-partition", PARTITION).await;
    it.ignore_rules(true);
    let error = with_timeout(it.engine.heal_all()).await.unwrap_err();
    let has_failed = matches!(&error, FaultError::HealFailed(text) if text.contains("no probe passed"));
    assert!(has_failed, "{error}");
    assert!(it.changes("1-partition").ends_with("heal failed"));
    assert_eq!(it.outstanding(), [1, 1], "the fault is still tracked");
    it.ignore_rules(false);
    with_timeout(it.engine.heal("1-partition")).await.unwrap();
    assert!(it.changes("1-partition").ends_with("healed"));
}
