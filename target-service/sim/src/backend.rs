//! Starts and signals simulated processes, and sets and probes their links.

use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
    fs::File,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use async_trait::async_trait;
use firedrill_backend::LogScanner;
use firedrill_backend::{
    Backend, BackendConfig, BackendError, Direction, HalfProbe, LinkId, LinkRule, Links, Network, NodeSignal, NodeSpec,
    PROBE_BYTES_MAX, Pids, Plane, ProbeResult, SignalEvidence, Started, TearDownReport, Traffic, clock::WallClocks,
};
use firedrill_core::history::Recorder;
use firedrill_core::{
    base::{Nanos, RunClock, lock, virtual_time},
    history::{ProcessChange, ProcessEvent},
};
use target_service::host::{self, Host as _};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    sync::{broadcast, oneshot, watch},
    time::Instant,
};
use tracing::Dispatch;
use tracing_subscriber::fmt::{format::Writer, time::FormatTime};

use crate::{
    INFO,
    clocks::{NodeClock, SimClocks},
    connection::{Connection, LATENCY, Link, Side, SimSocket, SocketOwner as _},
    invariants::{Clusters, InvariantChecker},
    network,
    process::Process,
};

/// Process events that a subscriber may fall behind by.
const EVENTS_MAX: usize = 1024;
/// How long a killed process may take to end.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);

thread_local! {
    /// The harness as a process, and the start of the simulation. The systems of a run share them.
    static HARNESS: OnceCell<(Arc<Process>, Instant)> = const { OnceCell::new() };
}

pub(crate) struct SimBackend {
    config: BackendConfig,
    harness: Arc<Process>,
    clocks: SimClocks,
    clusters: Arc<Clusters>,
    nodes: Mutex<BTreeMap<String, Arc<Node>>>,
    links: Mutex<BTreeMap<LinkId, Arc<Link>>>,
    events: broadcast::Sender<ProcessEvent>,
    is_closed: AtomicBool,
    recorder: std::sync::OnceLock<Recorder>,
}

/// One start of a node.
struct Node {
    spec: NodeSpec,
    system: String,
    pid: u32,
    process: Arc<Process>,
    stop: watch::Sender<bool>,
    /// Whether the run has asked it to end.
    is_ending: AtomicBool,
    /// When and how it ended.
    ended: watch::Sender<Option<(Nanos, String)>>,
    events: broadcast::Sender<ProcessEvent>,
    clock: RunClock,
}

impl Node {
    fn report(&self, change: ProcessChange) {
        let _ = self.events.send(ProcessEvent {
            at: self.clock.now(),
            system: self.system.clone(),
            node: self.spec.name.clone(),
            pid: self.pid,
            change,
        });
    }

    fn resume(&self) {
        if self.process.is_frozen() {
            self.process.resume();
            self.report(ProcessChange::Continued);
        }
    }

    fn send(&self, signal: NodeSignal) {
        let ends = !matches!(signal, NodeSignal::Stop | NodeSignal::Cont);
        self.is_ending.fetch_or(ends, Relaxed);
        match signal {
            NodeSignal::Kill | NodeSignal::PowerLoss => self.process.end(),
            NodeSignal::Term => {
                self.stop.send_replace(true);
                self.resume();
            }
            NodeSignal::Stop if self.process.is_frozen() => {}
            NodeSignal::Stop => {
                self.process.freeze();
                self.report(ProcessChange::Stopped { asked_for: true });
            }
            NodeSignal::Cont => self.resume(),
        }
    }

    /// Returns when and how the node ended, or `None` if it still runs after `timeout`.
    async fn exit(&self, timeout: Duration) -> Option<(Nanos, String)> {
        let mut ended = self.ended.subscribe();
        let ended = tokio::time::timeout(timeout, ended.wait_for(Option::is_some)).await;
        ended.ok()?.ok()?.clone()
    }

    /// Waits for the effect of `signal`, and returns its time and description.
    async fn evidence(&self, signal: NodeSignal) -> Result<(Nanos, String), BackendError> {
        let (name, pid, tasks) = (&self.spec.name, self.pid, self.process.tasks());
        let timeout = match signal {
            NodeSignal::Stop => {
                return Ok((
                    self.clock.now(),
                    format!("the {tasks} tasks of process {pid} are paused"),
                ));
            }
            NodeSignal::Cont => {
                return Ok((
                    self.clock.now(),
                    format!("the {tasks} tasks of process {pid} run again"),
                ));
            }
            NodeSignal::Term => self.spec.stop.timeout,
            NodeSignal::Kill | NodeSignal::PowerLoss => KILL_TIMEOUT,
        };
        let ended = self.exit(timeout).await;
        let (at, how) = ended.ok_or_else(|| self.spec.stop.timed_out(name, "the signal"))?;
        Ok((
            at,
            format!("process {pid} ended ({how}), and its tasks and sockets are gone"),
        ))
    }

    /// Runs the node's program until it exits or is killed.
    async fn supervise(self: Arc<Self>, ready: oneshot::Sender<()>, clusters: Arc<Clusters>) {
        let process = Arc::clone(&self.process);
        let checker = Arc::new(InvariantChecker::new(clusters, move || process.end()));
        let (exit, exited) = oneshot::channel();
        let program = target_service::process::run_simulated(
            self.spec.args.clone(),
            ready,
            self.stop.subscribe(),
            checker.clone(),
        );
        let main = Arc::clone(&self.process).adopt(Box::pin(async {
            let result = program.await.inspect_err(|(_, why)| tracing::error!("{why}"));
            let _ = exit.send(result.map_or_else(|(code, _)| code, |()| 0));
        }));
        let how = match (tokio::spawn(main).await, exited.await) {
            (Err(_), _) => "exit 101".to_owned(),
            (_, Ok(code)) => format!("exit {code}"),
            (_, Err(_)) => "signal 9".to_owned(),
        };
        self.process.end();
        // Time advances only when no task can run, so by then its tasks have released the data directory.
        self.clock.sleep(LATENCY).await;
        let asked_for = self.is_ending.load(Relaxed) && checker.violation().is_none();
        let how = checker.violation().cloned().unwrap_or(how);
        self.ended.send_replace(Some((self.clock.now(), how.clone())));
        self.report(ProcessChange::Ended { how, asked_for });
    }
}

/// Writes a node's log to its file, and records its lines in virtual time.
struct NodeLog {
    file: File,
    scanner: Option<LogScanner>,
    clock: RunClock,
}

impl std::io::Write for NodeLog {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        if let Some(scanner) = &mut self.scanner {
            scanner.scan(bytes, self.clock.now(), self.clock.now());
        }
        self.file.write_all(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.file.flush()
    }
}

/// Dates log lines on the run clock.
struct RunTime(RunClock);

impl FormatTime for RunTime {
    fn format_time(&self, out: &mut Writer<'_>) -> std::fmt::Result {
        write!(out, "{:.3}s", self.0.now().as_millis_f64() / 1e3)
    }
}

impl SimBackend {
    pub(crate) fn new(config: BackendConfig) -> Result<Self, BackendError> {
        if !virtual_time::is_active() {
            let text = "the backend `sim` needs virtual time, so it runs only whole scenarios";
            return Err(BackendError::Limit(text.to_owned()));
        }
        let (harness, origin) = HARNESS.with(|harness| {
            let start = || {
                let (network, origin) = (Arc::new(network::Network::default()), Instant::now());
                (Process::new(network, NodeClock::new(origin), Dispatch::none()), origin)
            };
            harness.get_or_init(start).clone()
        });
        host::replace(Some(Arc::clone(&harness) as _));
        Ok(Self {
            config,
            harness,
            clocks: SimClocks::new(origin),
            clusters: Arc::default(),
            nodes: Mutex::default(),
            links: Mutex::default(),
            events: broadcast::Sender::new(EVENTS_MAX),
            is_closed: AtomicBool::new(false),
            recorder: std::sync::OnceLock::new(),
        })
    }

    fn link(&self, id: &LinkId) -> Result<Arc<Link>, BackendError> {
        let link = lock(&self.links).get(id).cloned();
        link.ok_or_else(|| BackendError::UnknownLink(id.clone()))
    }

    fn running_node(&self, name: &str) -> Result<Arc<Node>, BackendError> {
        let node = lock(&self.nodes).get(name).cloned();
        let node = node.ok_or_else(|| BackendError::UnknownNode(name.to_owned()))?;
        let ended = node.ended.borrow().clone();
        ended.map_or(Ok(node), |(_, how)| {
            let node = name.to_owned();
            Err(BackendError::NotRunning { node, how })
        })
    }

    /// Sends `bytes` from `side` over a connection of its own, and reports when the last one arrives.
    fn probe_half(
        &self,
        link: &Arc<Link>,
        side: Side,
        bytes: usize,
        timeout: Duration,
    ) -> impl Future<Output = HalfProbe> + use<> {
        let connection = Connection::open_unlimited(self.harness.network.next_id(), link, true);
        let mut ends = Side::BOTH.map(|it| SimSocket::new(Arc::clone(&connection), it, self.harness.clone()));
        ends.rotate_left(side as usize);
        let ([mut writer, mut reader], clock) = (ends, self.config.clock);
        async move {
            let (sent, mut data) = (clock.now(), vec![0; bytes]);
            let transfer = async {
                writer.write_all(&data).await?;
                reader.read_exact(&mut data).await
            };
            let arrived = matches!(tokio::time::timeout(timeout + LATENCY, transfer).await, Ok(Ok(_)));
            let arrived = arrived.then(|| clock.now());
            HalfProbe { sent, arrived }
        }
    }
}

const fn writer(direction: Direction) -> Side {
    match direction {
        Direction::Forward => Side::Client,
        Direction::Backward => Side::Server,
    }
}

fn no_address() -> BackendError {
    BackendError::Limit("the simulated network has no address left; use fewer nodes or gateways".to_owned())
}

#[async_trait]
impl Backend for SimBackend {
    fn record_to(&self, recorder: &Recorder) {
        self.recorder.get_or_init(|| recorder.clone());
    }

    fn name(&self) -> &'static str {
        INFO.name
    }

    async fn start(&self, spec: &NodeSpec) -> Result<Started, BackendError> {
        if self.is_closed.load(Relaxed) {
            return Err(BackendError::Closed);
        }
        if self.running_node(&spec.name).is_ok() {
            return Err(BackendError::AlreadyRunning(spec.name.clone()));
        }
        let (clock, network) = (self.config.clock, &self.harness.network);
        let path = self.config.logs.join(format!("{}.log", spec.name));
        let log = File::options().create(true).append(true).open(&path);
        let log = log.map_err(BackendError::os(&format!("open {}", path.display())))?;
        let scanner = self
            .recorder
            .get()
            .map(|it| LogScanner::of_run(&self.config.system, &spec.name, it));
        let log = tracing_subscriber::fmt()
            .with_writer(Mutex::new(NodeLog {
                file: log,
                scanner,
                clock,
            }))
            .with_ansi(false)
            .with_timer(RunTime(clock));
        let node = Arc::new(Node {
            spec: spec.clone(),
            system: self.config.system.clone(),
            pid: u32::try_from(network.next_id()).unwrap_or(u32::MAX),
            process: Process::new(Arc::clone(network), self.clocks.of(&spec.name), log.into()),
            stop: watch::Sender::new(false),
            is_ending: AtomicBool::new(false),
            ended: watch::Sender::new(None),
            events: self.events.clone(),
            clock,
        });
        lock(&self.nodes).insert(spec.name.clone(), Arc::clone(&node));
        let (at, (ready, is_ready)) = (clock.now(), oneshot::channel());
        node.report(ProcessChange::Started);
        tokio::spawn(Arc::clone(&node).supervise(ready, Arc::clone(&self.clusters)));
        let result = tokio::time::timeout(spec.start_timeout, is_ready).await;
        if result.is_err() {
            node.send(NodeSignal::Kill);
        }
        if !matches!(result, Ok(Ok(()))) {
            let how = node.exit(KILL_TIMEOUT).await.map(|(_, how)| how).unwrap_or_default();
            let log = std::fs::read_to_string(&path).unwrap_or_default();
            return Err(BackendError::NotReady {
                node: spec.name.clone(),
                why: format!("it ended with {how}"),
                log: log.lines().last().unwrap_or_default().to_owned(),
            });
        }
        Ok(Started {
            pid: node.pid,
            at,
            ready: clock.now(),
            line: None,
        })
    }

    fn running(&self) -> BTreeSet<String> {
        let nodes = lock(&self.nodes);
        let running = nodes.iter().filter(|(_, node)| node.ended.borrow().is_none());
        running.map(|(name, _)| name.clone()).collect()
    }

    async fn signal(&self, names: &[String], signal: NodeSignal) -> Result<Vec<SignalEvidence>, BackendError> {
        let nodes = names.iter().map(|name| self.running_node(name));
        let nodes: Vec<_> = nodes.collect::<Result<_, _>>()?;
        let sent = self.config.clock.now();
        nodes.iter().for_each(|node| node.send(signal));
        let mut all = Vec::new();
        for node in nodes {
            let (effective, text) = node.evidence(signal).await?;
            let node = node.spec.name.clone();
            all.push(SignalEvidence {
                node,
                sent,
                effective,
                text,
                resumed_early: false,
            });
        }
        Ok(all)
    }

    fn wall_clocks(&self) -> Result<&dyn WallClocks, BackendError> {
        Ok(&self.clocks)
    }

    fn process_events(&self) -> broadcast::Receiver<ProcessEvent> {
        self.events.subscribe()
    }

    async fn tear_down(&self) -> Result<TearDownReport, BackendError> {
        self.is_closed.store(true, Relaxed);
        let nodes: Vec<_> = self.running().iter().flat_map(|it| self.running_node(it)).collect();
        nodes.iter().for_each(|node| node.send(NodeSignal::Term));
        let mut report = TearDownReport::default();
        for node in nodes {
            let name = node.spec.name.clone();
            if node.exit(node.spec.stop.tear_down_timeout).await.is_some() {
                report.stopped.push(name);
            } else {
                node.send(NodeSignal::Kill);
                node.exit(KILL_TIMEOUT).await;
                report.killed.push(name);
            }
        }
        Ok(report)
    }

    fn network(&self) -> Result<&dyn Network, BackendError> {
        Ok(self)
    }

    fn links(&self) -> Result<&dyn Links, BackendError> {
        Ok(self)
    }

    fn pids(&self) -> Result<&dyn Pids, BackendError> {
        Ok(self)
    }
}

#[async_trait]
impl Network for SimBackend {
    async fn reserve(&self, _: &str, planes: &[Plane]) -> Result<Vec<SocketAddr>, BackendError> {
        let reserve = |_| self.harness.network.reserve().ok_or_else(no_address);
        planes.iter().map(reserve).collect()
    }

    async fn open_link(&self, id: LinkId, upstream: SocketAddr) -> Result<SocketAddr, BackendError> {
        let stream = |side| format!("link:{}:{id}:{side:?}", self.config.system);
        let link = Arc::new(Link::new(Side::BOTH.map(|it| self.config.streams.stream(&stream(it)))));
        lock(&self.links).insert(id, Arc::clone(&link));
        self.harness.network.route(link, upstream).ok_or_else(no_address)
    }

    async fn open_shared_proxy(&self, to: &str, _: SocketAddr) -> Result<SocketAddr, BackendError> {
        Err(BackendError::Limit(format!(
            "simulated peers cannot share one address for node `{to}`"
        )))
    }
}

#[async_trait]
impl Links for SimBackend {
    fn all(&self) -> Vec<LinkId> {
        lock(&self.links).keys().cloned().collect()
    }

    async fn set_rules(&self, rules: &[(LinkId, Direction, LinkRule)]) -> Result<Nanos, BackendError> {
        let links: Vec<_> = rules.iter().map(|it| self.link(&it.0)).collect::<Result<_, _>>()?;
        for (link, (_, direction, rule)) in links.iter().zip(rules) {
            link.set(writer(*direction), *rule, self.config.clock);
        }
        Ok(self.config.clock.now())
    }

    async fn traffic(&self, halves: &[(LinkId, Direction)]) -> Result<Traffic, BackendError> {
        let mut total = Traffic::default();
        for (id, direction) in halves {
            total.merge(&self.link(id)?.half(writer(*direction)).traffic);
        }
        Ok(total)
    }

    async fn reset(&self, link: &LinkId) -> Result<usize, BackendError> {
        Ok(self.link(link)?.reset())
    }

    async fn probe_connections(&self, link: &LinkId, times: u32) -> Result<u32, BackendError> {
        let link = self.link(link)?;
        let open = |_| Connection::open(self.harness.network.next_id(), &link, true);
        let admitted: Vec<_> = (0..times).filter_map(open).collect();
        Ok(u32::try_from(admitted.len()).unwrap_or(times))
    }

    async fn probe(&self, links: &[LinkId], bytes: usize, timeout: Duration) -> Result<Vec<ProbeResult>, BackendError> {
        let mut probes = Vec::new();
        for id in links {
            let (link, bytes) = (self.link(id)?, bytes.clamp(1, PROBE_BYTES_MAX));
            probes.push(Side::BOTH.map(|side| tokio::spawn(self.probe_half(&link, side, bytes, timeout))));
        }
        let mut results = Vec::new();
        for [forward, backward] in probes {
            let (forward, backward) = tokio::try_join!(forward, backward).map_err(|_| BackendError::Closed)?;
            results.push(ProbeResult {
                forward,
                backward,
                tried: true,
            });
        }
        Ok(results)
    }
}

impl Pids for SimBackend {
    fn pids(&self, node: &str) -> Result<Vec<u32>, BackendError> {
        Ok(vec![self.running_node(node)?.pid])
    }
}
