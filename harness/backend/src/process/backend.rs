//! Implements the backend trait for child processes.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use firedrill_core::{
    base::{Nanos, lock},
    history::ProcessEvent,
};
use nix::sys::signal::Signal;
use tokio::sync::broadcast;

use super::{
    bypass,
    child::{Process, ProcessState},
    disks::Disks,
    open_files,
    ports::Ports,
    sweep::clean_up_run,
};
use crate::{
    Backend, BackendConfig, BackendError, Capability, Direction, IsolationSpec, LinkId, LinkRule, NodeSignal, NodeSpec,
    Plane, ProbeResult, SignalEvidence, Started, TearDownReport, Traffic,
    clock::{FakeTime, WallClocks},
    disk::DiskFaults,
    exec::{ExecSpec, empty_directory},
    journal::{Journal, JournalError},
    link_net::LinkNet,
    namespace::Network,
    pidfd,
    ready::StartFailure,
    socket_owner::find_dialling_node,
};

/// Maximum wait for the kernel to kill, stop or resume a process.
pub(super) const SIGNAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum wait for a node to exit during teardown, after which it is killed.
const TEAR_DOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// Listen address of all nodes and links.
const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
/// Process events that a slow subscriber may lag behind.
const EVENTS: usize = 1024;

/// Runs nodes as child processes.
#[derive(Debug)]
pub struct ProcessBackend {
    pub(super) config: BackendConfig,
    pub(super) net: LinkNet,
    /// Set if nodes have their own namespaces. It then carries the links between them.
    network: Mutex<Option<Arc<Network>>>,
    /// Whether the nodes are external programs.
    external: AtomicBool,
    pub(super) ports: Mutex<Ports>,
    pub(super) nodes: Arc<Mutex<BTreeMap<String, Node>>>,
    pub(super) commands: Commands,
    pub(super) disks: Arc<Disks>,
    clocks: FakeTime,
    pub(super) events: broadcast::Sender<ProcessEvent>,
    pub(super) closed: AtomicBool,
}

/// The commands that run beside the nodes, each with its node's name.
type Commands = Arc<Mutex<Vec<(String, Arc<Process>)>>>;

/// A node's process state.
#[derive(Clone, Debug)]
pub(super) enum Node {
    Starting,
    Known {
        process: Arc<Process>,
        listens: Vec<SocketAddr>,
    },
}

impl ProcessBackend {
    /// Creates a backend without nodes.
    ///
    /// # Errors
    /// Fails if its threads or sockets cannot be created.
    pub async fn start(config: BackendConfig) -> Result<Self, BackendError> {
        Ok(Self {
            net: LinkNet::start(config.clock, config.streams).await?,
            network: Mutex::default(),
            external: AtomicBool::new(false),
            ports: Mutex::default(),
            nodes: Arc::default(),
            commands: Arc::default(),
            disks: Arc::default(),
            clocks: FakeTime::default(),
            events: broadcast::Sender::new(EVENTS),
            closed: AtomicBool::new(false),
            config,
        })
    }

    pub(super) fn nodes(&self) -> MutexGuard<'_, BTreeMap<String, Node>> {
        lock(&self.nodes)
    }

    pub(super) fn network(&self) -> Option<Arc<Network>> {
        lock(&self.network).clone()
    }

    /// Splits `items` into those whose link acts on packets and those whose link is a proxy.
    fn by_mechanism<T: Clone>(&self, items: &[T], link: fn(&T) -> &LinkId) -> (Vec<T>, Vec<T>) {
        items.iter().cloned().partition(|item| self.acts_on_packets(link(item)))
    }

    /// Marks the node as starting, so that it cannot be started twice.
    fn claim(&self, name: &str) -> Result<(), BackendError> {
        let mut nodes = self.nodes();
        let running = match nodes.get(name) {
            None => false,
            Some(Node::Starting) => true,
            // Check whether it was reaped, because a subscriber may restart the node as soon as it sees the exit event.
            Some(Node::Known { process, .. }) => !process.has_ended(),
        };
        if running {
            return Err(BackendError::AlreadyRunning(name.to_owned()));
        }
        nodes.insert(name.to_owned(), Node::Starting);
        Ok(())
    }

    fn running(&self, name: &str) -> Result<(Arc<Process>, Vec<SocketAddr>), BackendError> {
        let nodes = self.nodes();
        match nodes.get(name) {
            None => Err(BackendError::UnknownNode(name.to_owned())),
            Some(Node::Starting) => Err(BackendError::NotRunning {
                node: name.to_owned(),
                how: "it is still starting".to_owned(),
            }),
            Some(Node::Known { process, listens }) => match &*process.state().borrow() {
                ProcessState::Ended { how, .. } => Err(BackendError::NotRunning {
                    node: name.to_owned(),
                    how: how.clone(),
                }),
                _ => Ok((Arc::clone(process), listens.clone())),
            },
        }
    }

    pub(super) async fn journal<T: Send + 'static>(
        &self,
        write: impl FnOnce(&Journal) -> Result<T, JournalError> + Send + 'static,
    ) -> Result<T, BackendError> {
        let journal = self.config.journal.clone();
        let written = tokio::task::spawn_blocking(move || write(&journal)).await;
        written
            .map_err(|_| BackendError::Closed)?
            .map_err(|error| BackendError::Os {
                what: format!("{} {}", error.what, error.path.display()),
                source: error.source,
            })
    }

    /// Runs a blocking disk operation off the async runtime.
    pub(super) async fn disks<T: Send + 'static>(
        &self,
        operation: impl FnOnce(&Disks, &Journal) -> T + Send + 'static,
    ) -> Result<T, BackendError> {
        let (disks, journal) = (Arc::clone(&self.disks), self.config.journal.clone());
        let done = tokio::task::spawn_blocking(move || operation(&disks, &journal)).await;
        done.map_err(|_| BackendError::Closed)
    }

    pub(super) fn run(&self) -> &str {
        self.config.journal.run()
    }

    /// Waits for `processes` to exit. Returns those still running after `timeout`.
    async fn wait_for_exits(&self, processes: &BTreeMap<String, Arc<Process>>, timeout: Duration) -> BTreeSet<String> {
        let deadline = self.config.clock.now().plus(timeout);
        let mut left = BTreeSet::new();
        for (name, process) in processes {
            let mut state = process.state();
            tokio::select! {
                biased;
                _ = state.wait_for(|state| matches!(state, ProcessState::Ended { .. })) => {}
                () = self.config.clock.sleep_until(deadline) => {
                    left.insert(name.clone());
                }
            }
        }
        left
    }
}

impl Drop for ProcessBackend {
    fn drop(&mut self) {
        for node in self.nodes().values() {
            if let Node::Known { process, .. } = node {
                process.abandon();
            }
        }
    }
}

/// Returns whether any thread of the node sleeps, which a frozen one does only after something resumed it.
fn has_sleeping_thread(process: &Process) -> bool {
    let mut pids = process.pids().into_iter();
    pids.any(|pid| crate::procfs::thread_states(pid).contains('S'))
}

#[async_trait]
impl Backend for ProcessBackend {
    fn name(&self) -> &'static str {
        "process"
    }

    fn capabilities(&self) -> BTreeSet<Capability> {
        CAPABILITIES.iter().copied().collect()
    }

    async fn prepare_network(&self, isolation: Option<&IsolationSpec>) -> Result<(), BackendError> {
        self.external.store(true, Ordering::Release);
        let Some(spec) = isolation else {
            let nodes = Arc::clone(&self.nodes);
            self.net.watch_for_bypasses(move || bypass::scan(&supervisors(&nodes)));
            return Ok(());
        };
        let network = Network::start(spec, self.config.clock, self.config.streams).await;
        let network = network.map_err(BackendError::os("create the nodes' namespaces"))?;
        for node in &spec.nodes {
            self.net.set_dialer(node, network.dialer(node)?);
        }
        *lock(&self.network) = Some(Arc::new(network));
        Ok(())
    }

    fn node_ip(&self, node: &str) -> Option<IpAddr> {
        self.network()?.ip(node).ok()
    }

    async fn expose(&self, node: &str, address: SocketAddr) -> Result<SocketAddr, BackendError> {
        if self.network().is_none() {
            return Ok(address);
        }
        self.net.open_shared_proxy(node, LOOPBACK, address, None).await
    }

    async fn reserve(&self, node: &str, planes: &[Plane]) -> Result<Vec<SocketAddr>, BackendError> {
        // Also with namespaces, ports are unique on the host, because programs name files in /tmp after them.
        let ports = lock(&self.ports).reserve(planes.len())?;
        if let Some(network) = self.network() {
            network.assign_ports(node, &ports)?;
        }
        if !self.nodes().contains_key(node) {
            self.net.is_up(node).send_replace(false);
        }
        Ok(ports.into_iter().map(|port| (LOOPBACK, port).into()).collect())
    }

    async fn open_link(&self, link: LinkId, upstream: SocketAddr) -> Result<SocketAddr, BackendError> {
        if let Some(network) = self.network().filter(|_| link.plane == Plane::Peer) {
            return network.open_link(link).map(|()| upstream);
        }
        let address = self.net.open(link.clone(), LOOPBACK, upstream).await?;
        if link.plane == Plane::Client && self.external.load(Ordering::Acquire) {
            // A refusal tells the client that its request had no effect, whereas a reset leaves that open.
            return self.net.listen_on(&link, LOOPBACK).await;
        }
        Ok(address)
    }

    async fn open_shared_proxy(&self, to: &str, upstream: SocketAddr) -> Result<SocketAddr, BackendError> {
        if self.network().is_some() {
            return Ok(upstream);
        }
        let (nodes, commands) = (Arc::clone(&self.nodes), Arc::clone(&self.commands));
        let resolver = Arc::new(move |far, near| {
            find_dialling_node(&supervisors(&nodes), far, near).or_else(|| {
                let commands = lock(&commands).clone();
                let mut running = commands.into_iter().filter(|(_, process)| !process.has_ended());
                running.find_map(|(node, process)| find_dialling_node(&[(node, process.supervisor)].into(), far, near))
            })
        });
        self.net.open_shared_proxy(to, LOOPBACK, upstream, Some(resolver)).await
    }

    fn links(&self) -> Vec<LinkId> {
        [
            self.network().map(|it| it.links()).unwrap_or_default(),
            self.net.names(),
        ]
        .concat()
    }

    async fn start(&self, node: &NodeSpec) -> Result<Started, BackendError> {
        if self.closed.load(Ordering::Acquire) {
            return Err(BackendError::Closed);
        }
        let node = &self.clocks.preload(node)?;
        self.claim(&node.name)?;
        let launched = self.launch(node).await;
        let mut launched = match launched {
            Ok(launched) => launched,
            Err(error) => {
                let mut nodes = self.nodes();
                // If a process was spawned despite the error, keep it so that teardown stops it.
                if matches!(nodes.get(&node.name), Some(Node::Starting)) {
                    nodes.remove(&node.name);
                }
                return Err(error);
            }
        };
        // A concurrent teardown would have missed this node.
        let ready = if self.closed.load(Ordering::Acquire) {
            Err(StartFailure::Ended(
                "the backend was torn down during the start".to_owned(),
            ))
        } else {
            self.ready(node, &mut launched).await
        };
        if ready.is_ok() {
            self.watch_for_crash(node, Arc::clone(&launched.process));
            let mapped = self.disks.dirty_mapped_bytes(&node.name, &launched.process).await;
            self.disks.ready(&node.name, mapped, self.config.clock);
        }
        match ready {
            Ok((ready, line)) => Ok(Started {
                pid: launched.process.pid,
                at: launched.at,
                ready,
                line,
            }),
            Err(why) => {
                launched.process.signal(Signal::SIGKILL);
                let one = BTreeMap::from([(node.name.clone(), Arc::clone(&launched.process))]);
                self.wait_for_exits(&one, SIGNAL_TIMEOUT).await;
                let timed_out = matches!(why, StartFailure::TimedOut(_));
                let hint = self.network().and_then(|it| it.start_hint(&node.name, timed_out));
                Err(why.into_error(node, launched.log.tail(launched.log_from), hint))
            }
        }
    }

    async fn exec(&self, command: &ExecSpec) -> Result<String, BackendError> {
        self.run_command(command).await
    }

    async fn erase(&self, node: &NodeSpec) -> Result<(), BackendError> {
        if self.running(&node.name).is_ok() {
            return Err(BackendError::AlreadyRunning(node.name.clone()));
        }
        let name = node.name.clone();
        self.disks(move |disks, journal| disks.unmount(&name, journal))
            .await??;
        empty_directory(node).await
    }

    fn file_written_outside(&self, node: &NodeSpec) -> Option<PathBuf> {
        let own = [&node.dir, &self.config.logs].map(|dir| dir.canonicalize().unwrap_or_else(|_| dir.clone()));
        let mut pids = self.pids(&node.name).ok()?.into_iter();
        pids.find_map(|pid| open_files::writable(pid, &own).next())
    }

    fn running(&self) -> BTreeSet<String> {
        let alive = |node: &Node| match node {
            Node::Known { process, .. } => !matches!(*process.state().borrow(), ProcessState::Ended { .. }),
            Node::Starting => false,
        };
        let nodes = self.nodes();
        let running = nodes.iter().filter(|(_, node)| alive(node));
        running.map(|(name, _)| name.clone()).collect()
    }

    async fn signal(&self, nodes: &[String], signal: NodeSignal) -> Result<Vec<SignalEvidence>, BackendError> {
        let found: Vec<_> = nodes.iter().map(|node| self.running(node)).collect::<Result<_, _>>()?;
        let mut mapped = BTreeMap::new();
        if signal == NodeSignal::PowerLoss {
            for (node, (process, _)) in nodes.iter().zip(&found) {
                self.disks.watch_outside(node, process, &self.config.logs).await;
                mapped.insert(node.clone(), self.disks.dirty_mapped_bytes(node, process).await);
            }
        }
        if signal == NodeSignal::PowerLoss && self.external.load(Ordering::Acquire) {
            let pids = found.iter().flat_map(|(process, _)| process.pids());
            pids.for_each(pidfd::discard_unsent_data_on_exit);
        }
        let woke_early = |(process, _): &(Arc<Process>, _)| {
            let was_frozen = process.replace_frozen(signal == NodeSignal::Stop);
            was_frozen && signal == NodeSignal::Cont && has_sleeping_thread(process)
        };
        let woke_early: Vec<bool> = found.iter().map(woke_early).collect();
        let sent = self.config.clock.now();
        let mut outage = (signal == NodeSignal::PowerLoss).then(|| self.disks.power_loss(nodes, mapped));
        let number = |process: &Process| match signal {
            NodeSignal::Kill | NodeSignal::PowerLoss => Signal::SIGKILL,
            NodeSignal::Term => process.stop_signal(),
            NodeSignal::Stop => Signal::SIGSTOP,
            NodeSignal::Cont => Signal::SIGCONT,
        };
        found
            .iter()
            .for_each(|(process, _)| process.signal_first(number(process)));
        found
            .iter()
            .for_each(|(process, _)| process.signal_rest(number(process)));
        if let Some(outage) = &mut outage {
            outage.killed();
        }
        self.disks.after_signal(nodes, signal);
        let mut observed = Vec::with_capacity(nodes.len());
        for (node, (process, listens)) in nodes.iter().zip(&found) {
            observed.push(self.evidence(node, process, listens, signal, sent).await?);
        }
        for (observed, _) in observed.iter_mut().zip(woke_early).filter(|it| it.1) {
            observed.text.push_str(crate::RESUMED_EARLY);
        }
        if let Some(outage) = outage {
            for observed in &mut observed {
                let Some(loss) = outage.describe_loss(&observed.node) else {
                    continue;
                };
                observed.text.push_str(&loss);
                let node = observed.node.clone();
                self.disks(move |disks, journal| disks.unmount(&node, journal))
                    .await??;
            }
        }
        Ok(observed)
    }

    fn disk_faults(&self, node: &str) -> Result<Arc<DiskFaults>, BackendError> {
        self.disks.faults(node)
    }

    fn wall_clocks(&self) -> Result<&dyn WallClocks, BackendError> {
        Ok(&self.clocks)
    }

    fn pids(&self, node: &str) -> Result<Vec<u32>, BackendError> {
        Ok(self.running(node)?.0.pids())
    }

    async fn set_rules(&self, rules: &[(LinkId, Direction, LinkRule)]) -> Result<Nanos, BackendError> {
        let (packets, proxied) = self.by_mechanism(rules, |(link, ..)| link);
        self.net.set_rules(&proxied).await?;
        self.network().map_or(Ok(()), |network| network.set_rules(&packets))?;
        Ok(self.config.clock.now())
    }

    fn acts_on_packets(&self, link: &LinkId) -> bool {
        self.network().is_some_and(|network| network.has_link(link))
    }

    async fn traffic(&self, halves: &[(LinkId, Direction)]) -> Result<Traffic, BackendError> {
        let (packets, proxied) = self.by_mechanism(halves, |(link, _)| link);
        let mut traffic = self.net.traffic(&proxied)?;
        if let Some(network) = self.network() {
            traffic.merge(&network.traffic(&packets)?);
        }
        Ok(traffic)
    }

    async fn reset_link(&self, link: &LinkId) -> Result<usize, BackendError> {
        self.net.reset(link).await
    }

    async fn probe_connections(&self, link: &LinkId, times: u32) -> Result<u32, BackendError> {
        self.net.probe_connections(link, times).await
    }

    async fn probe_links(
        &self,
        links: &[LinkId],
        bytes: usize,
        timeout: Duration,
    ) -> Result<Vec<ProbeResult>, BackendError> {
        let Some(network) = self.network() else {
            return self.net.probe(links, bytes, timeout).await;
        };
        let (packets, proxied) = self.by_mechanism(links, |link| link);
        let (of_packets, of_proxies) = tokio::try_join!(
            network.probe(&packets, timeout),
            self.net.probe(&proxied, bytes, timeout)
        )?;
        let results: BTreeMap<_, _> = packets
            .iter()
            .zip(of_packets)
            .chain(proxied.iter().zip(of_proxies))
            .collect();
        Ok(links.iter().map(|link| results[link]).collect())
    }

    fn process_events(&self) -> broadcast::Receiver<ProcessEvent> {
        self.events.subscribe()
    }

    async fn tear_down(&self) -> Result<TearDownReport, BackendError> {
        self.closed.store(true, Ordering::Release);
        for (_, command) in lock(&self.commands).drain(..) {
            command.signal(Signal::SIGKILL);
        }
        let running: BTreeMap<String, Arc<Process>> = self
            .nodes()
            .iter()
            .filter_map(|(name, node)| match node {
                Node::Known { process, .. } => Some((name.clone(), Arc::clone(process))),
                Node::Starting => None,
            })
            .filter(|(_, process)| !matches!(*process.state().borrow(), ProcessState::Ended { .. }))
            .collect();
        for process in running.values() {
            process.signal_first(process.stop_signal());
        }
        for process in running.values() {
            process.signal_rest(process.stop_signal());
            // A frozen node must be resumed before it can exit.
            process.signal(Signal::SIGCONT);
        }
        let killed = self.wait_for_exits(&running, TEAR_DOWN_TIMEOUT).await;
        for name in &killed {
            running[name].signal(Signal::SIGKILL);
        }
        let left = self.wait_for_exits(&running, SIGNAL_TIMEOUT).await;
        // Without a PID namespace, processes outlive a supervisor that was killed.
        let (_, outlived) = clean_up_run(self.run(), Some(&self.config.system), self.config.clock).await;
        let mounted = self.disks(Disks::unmount_all).await?;
        self.net.close().await;
        lock(&self.ports).release();
        lock(&self.network).take();
        let left_of = |name| format!("node `{name}` did not exit");
        Ok(TearDownReport {
            stopped: running.keys().filter(|name| !killed.contains(*name)).cloned().collect(),
            killed: killed.difference(&left).cloned().collect(),
            left: left.iter().map(left_of).chain(outlived).chain(mounted).collect(),
        })
    }
}

/// The capabilities of this backend on Linux.
pub(super) const CAPABILITIES: &[Capability] = &[
    Capability::Processes,
    Capability::Freeze,
    Capability::Links,
    Capability::ShapedLinks,
    Capability::ClientLinks,
    Capability::Delay,
    Capability::Bandwidth,
    Capability::Connections,
    Capability::WallClock,
];

/// Returns the pids of the running nodes' supervisors, by node name.
fn supervisors(nodes: &Mutex<BTreeMap<String, Node>>) -> BTreeMap<String, u32> {
    let nodes = lock(nodes);
    let running = nodes.iter().filter_map(|(name, node)| match node {
        Node::Known { process, .. } if !matches!(*process.state().borrow(), ProcessState::Ended { .. }) => {
            Some((name.clone(), process.supervisor))
        }
        _ => None,
    });
    running.collect()
}
