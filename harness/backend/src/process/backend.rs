//! Implements the backend trait for child processes.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use firedrill_core::{
    base::lock,
    history::{ProcessEvent, Recorder},
};
use nix::sys::signal::Signal;
use tokio::sync::broadcast;

use super::{
    assertions::Assertions,
    bypass,
    child::{Process, ProcessState},
    disks::Disks,
    open_files,
    ports::Ports,
    sweep::clean_up_run,
};
use crate::{
    Backend, BackendConfig, BackendError, Capability, ClientNamespace, Commands, Direction, FuseDisks, IsolationSpec,
    LinkId, LinkRule, Links, MixedLinks, Network, NodeSignal, NodeSpec, Pids, Plane, ProbeResult, SignalEvidence,
    Started, TearDownReport, Traffic,
    clock::{ProcessClocks, WallClocks},
    disk::{DetachedDisk, DiskFaults},
    dns::NameServer,
    exec::{ExecSpec, empty_directory},
    journal::{Journal, JournalError},
    link_net::LinkNet,
    namespace, pidfd,
    ready::StartFailure,
    socket_owner::find_dialling_node,
};

/// Maximum wait for the kernel to kill, stop or resume a process.
pub(super) const SIGNAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Listen address of all nodes and links.
const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
/// Process events that a slow subscriber may lag behind.
const EVENTS: usize = 1024;

/// Runs nodes as child processes.
#[derive(Debug)]
pub struct ProcessBackend {
    pub(super) config: BackendConfig,
    pub(super) net: LinkNet,
    /// Set if nodes have their own namespaces. It then carries all links.
    network: Mutex<Option<Arc<namespace::Network>>>,
    /// Whether the nodes are external programs.
    external: AtomicBool,
    pub(super) ports: Mutex<Ports>,
    pub(super) nodes: Arc<Mutex<BTreeMap<String, Node>>>,
    pub(super) commands: RunningCommands,
    pub(super) disks: Arc<Disks>,
    clocks: ProcessClocks,
    names: Arc<NameServer>,
    pub(super) assertions: Assertions,
    pub(super) events: broadcast::Sender<ProcessEvent>,
    pub(super) closed: AtomicBool,
}

/// The commands that run beside the nodes, each with its node's name.
type RunningCommands = Arc<Mutex<Vec<(String, Arc<Process>)>>>;

/// A node's process state.
#[derive(Clone, Debug)]
pub(super) enum Node {
    Starting,
    Known {
        process: Arc<Process>,
        listens: Vec<SocketAddr>,
    },
}

/// Returns the nodes whose exit has not been announced.
fn alive(nodes: &Mutex<BTreeMap<String, Node>>) -> BTreeMap<String, Arc<Process>> {
    let nodes = lock(nodes);
    let running = nodes.iter().filter_map(|(name, node)| match node {
        Node::Known { process, .. } if !matches!(*process.state().borrow(), ProcessState::Ended { .. }) => {
            Some((name.clone(), Arc::clone(process)))
        }
        _ => None,
    });
    running.collect()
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
            clocks: ProcessClocks::default(),
            names: Arc::default(),
            assertions: Assertions::default(),
            events: broadcast::Sender::new(EVENTS),
            closed: AtomicBool::new(false),
            config,
        })
    }

    pub(super) fn nodes(&self) -> MutexGuard<'_, BTreeMap<String, Node>> {
        lock(&self.nodes)
    }

    pub(super) fn namespaces(&self) -> Option<Arc<namespace::Network>> {
        lock(&self.network).clone()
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
        Ok(self.disks(|_, journal| write(journal)).await??)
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
            tokio::select! {
                biased;
                _ = process.until_ended() => {}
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
        super::INFO.name
    }

    fn record_to(&self, recorder: &Recorder) {
        *lock(&self.assertions.recorder) = Some(recorder.clone());
        self.net.connections.record_to(recorder);
    }

    async fn start(&self, node: &NodeSpec) -> Result<Started, BackendError> {
        if self.closed.load(Ordering::Acquire) {
            return Err(BackendError::Closed);
        }
        let node = &self.clocks.preload(node)?;
        self.claim(&node.name)?;
        if let Ok(disk) = self.disks.faults(&node.name) {
            // Pid files, configuration and recovery say nothing about where the node keeps new data.
            disk.count_writes(None);
        }
        let mut launched = self.launch(node).await.inspect_err(|_| {
            let mut nodes = self.nodes();
            // If a process was spawned despite the error, keep it so that teardown stops it.
            if matches!(nodes.get(&node.name), Some(Node::Starting)) {
                nodes.remove(&node.name);
            }
        })?;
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
                let hint = self.namespaces().and_then(|it| it.start_hint(&node.name, timed_out));
                Err(why.into_error(node, launched.log.printable_tail(launched.log_from), hint))
            }
        }
    }

    fn running(&self) -> BTreeSet<String> {
        alive(&self.nodes).into_keys().collect()
    }

    async fn signal(&self, nodes: &[String], signal: NodeSignal) -> Result<Vec<SignalEvidence>, BackendError> {
        let found: Vec<_> = nodes.iter().map(|node| self.running(node)).collect::<Result<_, _>>()?;
        let mut mapped = BTreeMap::new();
        if signal == NodeSignal::PowerLoss {
            for (node, (process, _)) in nodes.iter().zip(&found) {
                self.disks
                    .watch_outside(node, process, &self.config.logs_of(node))
                    .await;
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
        let processes = || found.iter().map(|(process, _)| process);
        processes().for_each(|it| it.signal_first(number(it)));
        processes().for_each(|it| it.signal_rest(number(it)));
        if let Some(outage) = &mut outage {
            outage.killed();
        }
        self.disks.after_signal(nodes, signal);
        let mut observed = Vec::with_capacity(nodes.len());
        for (node, (process, listens)) in nodes.iter().zip(&found) {
            observed.push(self.evidence(node, process, listens, signal, sent).await?);
        }
        for (observed, woke_early) in observed.iter_mut().zip(woke_early) {
            observed.resumed_early = woke_early;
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

    fn wall_clocks(&self) -> Result<&dyn WallClocks, BackendError> {
        Ok(&self.clocks)
    }

    fn name_server(&self) -> Result<&NameServer, BackendError> {
        Ok(&self.names)
    }

    fn process_events(&self) -> broadcast::Receiver<ProcessEvent> {
        self.events.subscribe()
    }

    async fn tear_down(&self) -> Result<TearDownReport, BackendError> {
        self.closed.store(true, Ordering::Release);
        for (_, command) in lock(&self.commands).drain(..) {
            command.signal(Signal::SIGKILL);
        }
        let running = alive(&self.nodes);
        for process in running.values() {
            process.signal_first(process.stop_signal());
        }
        for process in running.values() {
            process.signal_rest(process.stop_signal());
            // A frozen node must be resumed before it can exit.
            process.signal(Signal::SIGCONT);
        }
        let timeout = running.values().map(|it| it.stop.tear_down_timeout).max();
        let killed = self.wait_for_exits(&running, timeout.unwrap_or_default()).await;
        for name in &killed {
            running[name].signal(Signal::SIGKILL);
        }
        let left = self.wait_for_exits(&running, SIGNAL_TIMEOUT).await;
        // Without a PID namespace, processes outlive a supervisor that was killed.
        let (_, outlived) = clean_up_run(self.run(), Some(&self.config.system), self.config.clock).await;
        self.assertions.record(&self.config);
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

    fn network(&self) -> Result<&dyn Network, BackendError> {
        Ok(self)
    }

    fn links(&self) -> Result<&dyn Links, BackendError> {
        Ok(self)
    }

    fn commands(&self) -> Result<&dyn Commands, BackendError> {
        Ok(self)
    }

    fn fuse_disks(&self) -> Result<&dyn FuseDisks, BackendError> {
        Ok(self)
    }

    fn pids(&self) -> Result<&dyn Pids, BackendError> {
        Ok(self)
    }
}

#[async_trait]
impl Network for ProcessBackend {
    async fn prepare_network(&self, isolation: Option<&IsolationSpec>) -> Result<(), BackendError> {
        self.external.store(true, Ordering::Release);
        let Some(spec) = isolation else {
            let nodes = Arc::clone(&self.nodes);
            self.net.watch_for_bypasses(move || bypass::scan(&supervisors(&nodes)));
            return Ok(());
        };
        let network = namespace::Network::start(
            spec,
            &self.names,
            &self.net.connections,
            self.config.clock,
            self.config.streams,
        )
        .await;
        let network = network.map_err(BackendError::os("create the nodes' namespaces"))?;
        for node in &spec.nodes {
            self.net.set_dialer(node, network.dialer(node)?);
        }
        *lock(&self.network) = Some(Arc::new(network));
        Ok(())
    }

    fn node_ip(&self, node: &str) -> Option<IpAddr> {
        self.namespaces()?.ip(node).ok()
    }

    fn node_ipv6(&self, node: &str) -> Option<Ipv6Addr> {
        self.namespaces()?.ipv6(node)
    }

    fn host_name(&self, node: &str) -> Option<String> {
        self.namespaces().map(|_| node.to_owned())
    }

    fn client_namespace(&self, group: &str, hosts: &Path) -> Result<Option<ClientNamespace>, BackendError> {
        let namespace = self.namespaces().map(|network| network.client_namespace(group, hosts));
        namespace
            .transpose()
            .map_err(BackendError::os("prepare the clients' namespace"))
    }

    async fn expose(&self, node: &str, address: SocketAddr) -> Result<SocketAddr, BackendError> {
        if self.namespaces().is_none() {
            return Ok(address);
        }
        self.net
            .open_relay(node, LOOPBACK, (address, self.net.dialer(node)))
            .await
    }

    async fn reserve(&self, node: &str, planes: &[Plane]) -> Result<Vec<SocketAddr>, BackendError> {
        // Also with namespaces, ports are unique on the host, because programs name files in /tmp after them.
        let ports = lock(&self.ports).reserve(planes.len())?;
        if let Some(network) = self.namespaces() {
            network.assign_ports(node, &ports)?;
        }
        if !self.nodes().contains_key(node) {
            self.net.is_up(node).send_replace(false);
        }
        Ok(ports.into_iter().map(|port| (LOOPBACK, port).into()).collect())
    }

    async fn open_link(&self, link: LinkId, upstream: SocketAddr) -> Result<SocketAddr, BackendError> {
        if let Some(network) = self.namespaces() {
            if link.plane == Plane::Peer {
                return network.open_link(link).map(|()| upstream);
            }
            let dialer = network.open_client_link(&link, upstream)?;
            return self.net.open_relay(&link.to, LOOPBACK, (upstream, dialer)).await;
        }
        let address = self.net.open(link.clone(), LOOPBACK, upstream).await?;
        if link.plane == Plane::Client && self.external.load(Ordering::Acquire) {
            // A refusal tells the client that its request had no effect, whereas a reset leaves that open.
            return self.net.listen_on(&link, LOOPBACK).await;
        }
        Ok(address)
    }

    async fn open_shared_proxy(&self, to: &str, upstream: SocketAddr) -> Result<SocketAddr, BackendError> {
        if self.namespaces().is_some() {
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
}

#[async_trait]
impl MixedLinks for ProcessBackend {
    const ACTS_ON_PACKETS: bool = true;

    fn proxies(&self) -> &LinkNet {
        &self.net
    }

    fn open_links(&self) -> Vec<LinkId> {
        let direct = self.namespaces().map(|it| it.links());
        [direct.unwrap_or_default(), self.net.names()].concat()
    }

    fn is_direct(&self, link: &LinkId) -> bool {
        self.namespaces().is_some_and(|network| network.has_link(link))
    }

    async fn set_direct(&self, rules: &[(LinkId, Direction, LinkRule)]) -> Result<(), BackendError> {
        self.namespaces().ok_or(BackendError::Closed)?.set_rules(rules)
    }

    async fn direct_traffic(&self, halves: &[(LinkId, Direction)]) -> Result<Traffic, BackendError> {
        self.namespaces()
            .map_or(Ok(Traffic::default()), |it| it.traffic(halves))
    }

    async fn probe_direct(
        &self,
        links: &[LinkId],
        _: usize,
        timeout: Duration,
    ) -> Result<Vec<ProbeResult>, BackendError> {
        let network = self.namespaces().ok_or(BackendError::Closed)?;
        network.probe(links, timeout).await
    }

    async fn reset_link(&self, link: &LinkId) -> Result<usize, BackendError> {
        match self.namespaces() {
            Some(network) => {
                network
                    .reset(link, Pids::pids(self, &link.from.to_string()).unwrap_or_default())
                    .await
            }
            None => self.net.reset(link).await,
        }
    }

    async fn count_admitted(&self, link: &LinkId, times: u32) -> Result<u32, BackendError> {
        match self.namespaces() {
            Some(network) => network.probe_connections(link, times).await,
            None => self.net.probe_connections(link, times).await,
        }
    }
}

#[async_trait]
impl Commands for ProcessBackend {
    async fn exec(&self, command: &ExecSpec) -> Result<String, BackendError> {
        let process = self.clocks.share(&command.process);
        self.run_command(&ExecSpec { process, ..*command }).await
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
        let own =
            [&node.dir, &self.config.logs_of(&node.name)].map(|dir| dir.canonicalize().unwrap_or_else(|_| dir.clone()));
        let mut pids = self.running(&node.name).ok()?.0.pids().into_iter();
        pids.find_map(|pid| open_files::writable(pid, &own).next())
    }
}

#[async_trait]
impl FuseDisks for ProcessBackend {
    fn disk_faults(&self, node: &str) -> Result<Arc<DiskFaults>, BackendError> {
        self.disks.faults(node)
    }

    async fn detach(&self, node: &str) -> Result<DetachedDisk, BackendError> {
        let node = node.to_owned();
        if self.running(&node).is_ok() {
            return Err(BackendError::AlreadyRunning(node));
        }
        self.disks(move |disks, journal| disks.detach(&node, journal)).await?
    }
}

impl Pids for ProcessBackend {
    fn pids(&self, node: &str) -> Result<Vec<u32>, BackendError> {
        Ok(self.running(node)?.0.pids())
    }
}

/// The capabilities of this backend on Linux.
pub(super) const CAPABILITIES: &[Capability] = &[
    Capability::PROCESSES,
    Capability::FREEZE,
    Capability::LINKS,
    Capability::SHAPED_LINKS,
    Capability::CLIENT_LINKS,
    Capability::DELAY,
    Capability::BANDWIDTH,
    Capability::CONNECTIONS,
    Capability::DROP_REPLY,
    Capability::WALL_CLOCK,
    Capability::DNS,
];

/// Returns the pids of the running nodes' supervisors, by node name.
fn supervisors(nodes: &Mutex<BTreeMap<String, Node>>) -> BTreeMap<String, u32> {
    let running = alive(nodes).into_iter();
    running.map(|(name, process)| (name, process.supervisor)).collect()
}
