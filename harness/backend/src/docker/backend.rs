//! The `docker` backend.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, SocketAddr},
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
use futures_util::future::join_all;
use tokio::{sync::broadcast, task::JoinSet};

use super::{
    addresses::{Addresses, Networks},
    collectors::Collectors,
    container::{Container, ContainerState},
    exec::Exec,
    guard::{self, Guard},
    launch::{Launch, Launched},
};
use crate::{
    Backend, BackendConfig, BackendError, Bypass, Commands, Direction, IsolationSpec, Limits, LinkId, LinkRule, Links,
    Network, NodeLimits, NodeSignal, NodeSpec, Plane, ProbeResult, SignalEvidence, Started, TearDownReport, Traffic,
    direct_links::find_connection,
    docker_api::{
        engine::{self, Owner, REQUEST_TIMEOUT, failed},
        image,
        managed::Containers,
    },
    exec::{ExecSpec, empty_directory},
    journal::JournalAction,
    link_net::LinkNet,
    otel_env,
    ready::StartFailure,
    shared::system_of,
};

/// Listen address of client links. Clients run inside the harness.
const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
/// Maximum wait for a container to exit after SIGKILL.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum wait for an exited node's last output to reach its log.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(2);
/// Process events that a slow subscriber may lag behind.
const EVENTS: usize = 1024;

/// Runs nodes as Docker containers.
pub(super) struct DockerBackend {
    config: BackendConfig,
    containers: Containers,
    net: LinkNet,
    networks: Networks,
    collectors: Collectors,
    /// Held while a node's addresses are created, so that this happens only once.
    addresses: tokio::sync::Mutex<BTreeMap<String, Addresses>>,
    /// Maps IP addresses to node names.
    node_by_ip: Arc<Mutex<BTreeMap<IpAddr, String>>>,
    nodes: Mutex<BTreeMap<String, Node>>,
    /// Requested resource limits, by node.
    limits: Mutex<BTreeMap<String, NodeLimits>>,
    events: broadcast::Sender<ProcessEvent>,
    /// Read-locked while creating Docker resources and write-locked by teardown, so that teardown misses nothing.
    creating: Arc<tokio::sync::RwLock<()>>,
    /// The journal sequence number, and the guard that cleans up if this process dies. `None` after cleanup.
    undo: Mutex<Option<(u64, Guard)>>,
    /// Whether the nodes are external programs, which may ignore the proxies.
    external: AtomicBool,
    closed: AtomicBool,
}

/// A node's container state.
#[derive(Clone, Debug)]
enum Node {
    Starting,
    Known {
        container: Arc<Container>,
        spec: Arc<NodeSpec>,
    },
}

impl DockerBackend {
    /// Creates the backend and its networks.
    ///
    /// # Errors
    /// Fails if the Docker engine is unreachable or rejects a request.
    pub(super) async fn start(config: BackendConfig) -> Result<Self, BackendError> {
        let docker = engine::connect(REQUEST_TIMEOUT).await;
        let docker = docker.map_err(failed("reach the Docker engine"))?;
        let owner = Owner {
            run: config.journal.run().to_owned(),
            system: config.system.clone(),
        };
        let system = config.system.clone();
        let seq = guard::journal_action(&config.journal, JournalAction::Containers { system }).await?;
        // Start the guard before creating anything that it may have to remove.
        let guard = Guard::remove(&owner).map_err(BackendError::os("start the container cleanup guard"))?;
        let networks = Networks::create(&docker, &owner).await?;
        Ok(Self {
            net: LinkNet::start(config.clock, config.streams).await?,
            collectors: Collectors::relay(otel_env::inherited(), networks.host(), config.clock).await,
            networks,
            addresses: tokio::sync::Mutex::default(),
            node_by_ip: Arc::default(),
            nodes: Mutex::default(),
            limits: Mutex::default(),
            events: broadcast::Sender::new(EVENTS),
            creating: Arc::default(),
            undo: Mutex::new(Some((seq, guard))),
            external: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            config,
            containers: Containers::new(docker, owner),
        })
    }

    fn nodes(&self) -> MutexGuard<'_, BTreeMap<String, Node>> {
        lock(&self.nodes)
    }

    /// Describes a connection that goes straight to the dialled container of `link`, instead of through its proxy.
    fn direct_connection(&self, link: &LinkId) -> Option<String> {
        let (container, _) = self.running(&link.from.to_string()).ok()?;
        let node_by_ip = lock(&self.node_by_ip).clone();
        let connection = find_connection(container.pid, |remote| node_by_ip.get(&remote.ip()) == Some(&link.to))?;
        Some(format!(
            "{} and {} use the direct connection {connection}",
            link.from, link.to
        ))
    }

    /// Marks the node as starting, so that it cannot be started twice. Returns the spec of its last start, if any.
    fn claim(&self, name: &str) -> Result<Option<Arc<NodeSpec>>, BackendError> {
        let mut nodes = self.nodes();
        let last = match nodes.get(name) {
            None => None,
            Some(Node::Known { container, spec }) if container.has_ended() => Some(Arc::clone(spec)),
            Some(_) => return Err(BackendError::AlreadyRunning(name.to_owned())),
        };
        nodes.insert(name.to_owned(), Node::Starting);
        Ok(last)
    }

    fn running(&self, name: &str) -> Result<(Arc<Container>, Vec<SocketAddr>), BackendError> {
        let not_running = |how: &str| BackendError::NotRunning {
            node: name.to_owned(),
            how: how.to_owned(),
        };
        match self.nodes().get(name) {
            None => Err(BackendError::UnknownNode(name.to_owned())),
            Some(Node::Starting) => Err(not_running("it is still starting")),
            Some(Node::Known { container, spec }) => match &*container.state().borrow() {
                ContainerState::Ended { how, .. } => Err(not_running(how)),
                _ => Ok((Arc::clone(container), spec.listens.clone())),
            },
        }
    }

    fn alive(&self) -> BTreeMap<String, Arc<Container>> {
        let nodes = self.nodes();
        let alive = nodes.iter().filter_map(|(name, node)| match node {
            Node::Known { container, .. } if !container.has_ended() => Some((name.clone(), Arc::clone(container))),
            _ => None,
        });
        alive.collect()
    }

    /// Runs `work`, which creates Docker resources, to completion even if the caller is cancelled. Teardown waits for
    /// it.
    async fn run_uncancelled<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, BackendError>> + Send + 'static,
    ) -> Result<T, BackendError> {
        let creating = Arc::clone(&self.creating).read_owned().await;
        if self.closed.load(Ordering::Acquire) {
            return Err(BackendError::Closed);
        }
        let result = tokio::spawn(async move {
            let result = work.await;
            drop(creating);
            result
        });
        result.await.map_err(|_| BackendError::Closed)?
    }

    /// Allocates one new address per entry of `planes`. Returns them and the id of the container that holds them.
    async fn addresses(&self, node: &str, planes: &[Plane]) -> Result<(Vec<SocketAddr>, String), BackendError> {
        let mut all = self.addresses.lock().await;
        if !all.contains_key(node) {
            let (containers, networks, name) = (self.containers.clone(), self.networks.clone(), node.to_owned());
            // The name of a system leads to its first node.
            let system = system_of(node).filter(|it| all.keys().all(|other| system_of(other) != Some(it)));
            let aliases = [Some(node), system].into_iter().flatten().map(str::to_owned).collect();
            let clock = self.config.clock;
            let create_holder =
                async move { Addresses::create_holder(&containers, &networks, &name, aliases, clock).await };
            let holder = self.run_uncancelled(create_holder).await?;
            let mut node_by_ip = lock(&self.node_by_ip);
            for address in [holder.on_clients, holder.on_nodes] {
                node_by_ip.insert(address, node.to_owned());
            }
            all.insert(node.to_owned(), holder);
        }
        let own = all
            .get_mut(node)
            .ok_or_else(|| BackendError::UnknownNode(node.to_owned()))?;
        let allocated: Result<_, _> = planes.iter().map(|plane| own.allocate(node, *plane)).collect();
        Ok((allocated?, own.container.clone()))
    }

    fn limits_of(&self, node: &str) -> Option<NodeLimits> {
        lock(&self.limits).get(node).copied()
    }

    /// Starts a node's container, without waiting for readiness. `last` is the spec of its last start.
    async fn launch(&self, spec: &NodeSpec, last: Option<&NodeSpec>) -> Result<Launched, BackendError> {
        let image_name = spec.image.as_ref().map_or_else(image::base, |image| image.name.clone());
        let runs = if spec.runs_image_command() {
            image_name.clone()
        } else {
            spec.program.display().to_string()
        };
        let what = format!("start node `{}` ({runs}) in a container", spec.name);
        let (_, addresses) = self.addresses(&spec.name, &[]).await?;
        std::fs::create_dir_all(&spec.dir).map_err(BackendError::os(&what))?;
        let mut local = self.containers.image(&image_name).await?;
        local.env.extend(spec.template().into_iter().flat_map(|it| it.env()));
        let (limits, restarts) = (
            self.limits_of(&spec.name),
            spec.runs_image_command() && last == Some(spec),
        );
        let launch = Launch {
            containers: self.containers.clone(),
            spec: self.collectors.add_to(spec, local.env, &self.config),
            image: local.image,
            addresses,
            limits,
            stopped: self.containers.get(&spec.name).filter(|_| restarts),
            log: self.config.log(&spec.name).map_err(BackendError::os(&what))?,
            events: self.events.clone(),
            config: self.config.clone(),
        };
        let launched = self.run_uncancelled(launch.run(what)).await?;
        let known = Node::Known {
            container: Arc::clone(&launched.container),
            spec: Arc::new(spec.clone()),
        };
        self.nodes().insert(spec.name.clone(), known);
        // If the limits changed during the start, there was no container yet to apply them to.
        let (limits, wanted) = (
            limits.unwrap_or_default(),
            self.limits_of(&spec.name).unwrap_or_default(),
        );
        if wanted != limits
            && let Err(error) = launched.container.limit(limits, wanted).await
        {
            if launched.created.is_some() {
                self.containers.remove(&spec.name).await;
            }
            return Err(error);
        }
        Ok(launched)
    }

    /// Sends `signal` to all `containers` concurrently and waits for them to exit. Returns those still running after
    /// `timeout`.
    async fn signal_and_wait(
        &self,
        containers: &BTreeMap<String, Arc<Container>>,
        signal: NodeSignal,
        timeout: Duration,
    ) -> BTreeSet<String> {
        let mut sends = JoinSet::new();
        for container in containers.values() {
            let container = Arc::clone(container);
            // An error is ignored, because the container may already have exited.
            sends.spawn(async move { drop(container.send(signal).await) });
        }
        let deadline = self.config.clock.now().plus(timeout);
        let mut left = BTreeSet::new();
        for (name, container) in containers {
            tokio::select! {
                biased;
                _ = container.until_ended() => {}
                () = self.config.clock.sleep_until(deadline) => {
                    left.insert(name.clone());
                }
            }
        }
        left
    }
}

#[async_trait]
impl Backend for DockerBackend {
    fn record_to(&self, recorder: &firedrill_core::history::Recorder) {
        self.net.connections.record_to(recorder);
    }

    fn name(&self) -> &'static str {
        super::INFO.name
    }

    async fn start(&self, node: &NodeSpec) -> Result<Started, BackendError> {
        if self.closed.load(Ordering::Acquire) {
            return Err(BackendError::Closed);
        }
        if node.disk.is_some() {
            return Err(BackendError::Limit(format!(
                "node `{}` needs a volatile disk, which backend `docker` does not support",
                node.name
            )));
        }
        let before = self.nodes().get(&node.name).cloned();
        let last = self.claim(&node.name)?;
        let mut launched = match self.launch(node, last.as_deref()).await {
            Ok(launched) => launched,
            Err(error) => {
                // The next start must still find the container that holds the node's data.
                match before {
                    Some(before) => self.nodes().insert(node.name.clone(), before),
                    None => self.nodes().remove(&node.name),
                };
                return Err(error);
            }
        };
        self.net.is_up(&node.name).send_replace(true);
        let container = Arc::clone(&launched.container);
        // A concurrent teardown would have missed this node.
        let ready = if self.closed.load(Ordering::Acquire) {
            Err(StartFailure::Ended(
                "the backend was torn down during the start".to_owned(),
            ))
        } else {
            launched.until_ready(node, &self.net.dialer(&node.name), self).await
        };
        match ready {
            Ok((ready, line)) => Ok(Started {
                pid: container.pid,
                at: launched.at,
                ready,
                line,
            }),
            Err(failure) => {
                let one = BTreeMap::from([(node.name.clone(), Arc::clone(&container))]);
                self.signal_and_wait(&one, NodeSignal::Kill, KILL_TIMEOUT).await;
                // Wait for the last output, which usually explains the failure.
                tokio::select! {
                    biased;
                    _ = &mut launched.output.task => {}
                    () = self.config.clock.sleep(OUTPUT_TIMEOUT) => {}
                }
                // A container that was ready before holds the node's data.
                if launched.created.take().map(drop).is_some() {
                    self.containers.remove(&node.name).await;
                }
                let log = launched.log.printable_tail(launched.log_from);
                let own = node.image.as_ref().map(|image| image.name.as_str());
                let remedy = image::remedy(&log, own).filter(|_| matches!(failure, StartFailure::Ended(_)));
                Err(failure.into_error(node, log, remedy))
            }
        }
    }

    fn running(&self) -> BTreeSet<String> {
        self.alive().into_keys().collect()
    }

    async fn signal(&self, nodes: &[String], signal: NodeSignal) -> Result<Vec<SignalEvidence>, BackendError> {
        let found: Vec<_> = nodes.iter().map(|node| self.running(node)).collect::<Result<_, _>>()?;
        let sent = self.config.clock.now();
        if matches!(signal, NodeSignal::Kill | NodeSignal::PowerLoss) {
            // The Docker engine takes tens of milliseconds per container, but a power loss must hit all at once.
            for (container, _) in &found {
                container.kill_directly();
            }
        }
        let signals = found
            .iter()
            .map(|(container, listens)| container.signal(listens, signal, sent));
        let results = join_all(signals).await;
        for (node, evidence) in nodes.iter().zip(&results) {
            if evidence.is_ok() && !matches!(signal, NodeSignal::Stop | NodeSignal::Cont) {
                self.net.is_up(node).send_replace(false);
            }
        }
        results.into_iter().collect()
    }

    fn process_events(&self) -> broadcast::Receiver<ProcessEvent> {
        self.events.subscribe()
    }

    async fn tear_down(&self) -> Result<TearDownReport, BackendError> {
        self.closed.store(true, Ordering::Release);
        // Wait for resources that are still being created.
        let _exclusive = self.creating.write().await;
        let running = self.alive();
        let timeout = running.values().map(|it| it.stop_policy().tear_down_timeout).max();
        let killed = self
            .signal_and_wait(&running, NodeSignal::Term, timeout.unwrap_or_default())
            .await;
        let mut survivors = running.clone();
        survivors.retain(|name, _| killed.contains(name));
        let unkilled = self.signal_and_wait(&survivors, NodeSignal::Kill, KILL_TIMEOUT).await;
        self.containers.remove_all().await;
        // This removes the networks, and verifies that nothing else is left.
        let Owner { run, system } = &self.containers.owner;
        let removed = engine::remove_run(run, Some(system), self.config.clock).await;
        let left = removed.unwrap_or_else(|error| vec![format!("containers of system `{system}`: {error}")]);
        self.net.close().await;
        if left.is_empty()
            && let Some(undo) = { lock(&self.undo).take() }
        {
            guard::settle(&self.config.journal, undo).await;
        }
        Ok(TearDownReport {
            stopped: running.keys().filter(|name| !killed.contains(*name)).cloned().collect(),
            killed: killed.difference(&unkilled).cloned().collect(),
            left,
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

    fn resource_limits(&self) -> Result<&dyn Limits, BackendError> {
        Ok(self)
    }
}

#[async_trait]
impl Network for DockerBackend {
    async fn prepare_network(&self, _: Option<&IsolationSpec>) -> Result<(), BackendError> {
        self.external.store(true, Ordering::Release);
        Ok(())
    }

    fn host_name(&self, node: &str) -> Option<String> {
        Some(node.to_owned())
    }

    async fn reserve(&self, node: &str, planes: &[Plane]) -> Result<Vec<SocketAddr>, BackendError> {
        Ok(self.addresses(node, planes).await?.0)
    }

    async fn open_link(&self, link: LinkId, upstream: SocketAddr) -> Result<SocketAddr, BackendError> {
        let on = match link.from {
            crate::Endpoint::Node(_) => self.networks.host(),
            crate::Endpoint::Clients(_) => LOOPBACK,
        };
        self.net.open(link, on, upstream).await
    }

    async fn open_shared_proxy(&self, to: &str, upstream: SocketAddr) -> Result<SocketAddr, BackendError> {
        let node_by_ip = Arc::clone(&self.node_by_ip);
        // Each node has its own IP addresses, so the source address identifies it.
        let node_by_ip = move |far: SocketAddr, _| lock(&node_by_ip).get(&far.ip()).cloned();
        let on = self.networks.host();
        self.net
            .open_shared_proxy(to, on, upstream, Some(Arc::new(node_by_ip)))
            .await
    }
}

#[async_trait]
impl Links for DockerBackend {
    fn all(&self) -> Vec<LinkId> {
        self.net.names()
    }

    async fn set_rules(&self, rules: &[(LinkId, Direction, LinkRule)]) -> Result<Nanos, BackendError> {
        self.net.set_rules(rules).await
    }

    async fn traffic(&self, halves: &[(LinkId, Direction)]) -> Result<Traffic, BackendError> {
        let mut traffic = self.net.traffic(halves)?;
        if self.external.load(Ordering::Acquire) {
            let mut peer_links = halves.iter().filter(|(link, _)| link.plane == Plane::Peer);
            let direct = peer_links.find_map(|(link, _)| self.direct_connection(link));
            let seen = self.config.clock.now();
            traffic.bypass = direct.map(|text| Bypass { seen, text }).or(traffic.bypass);
        }
        Ok(traffic)
    }

    async fn reset(&self, link: &LinkId) -> Result<usize, BackendError> {
        self.net.reset(link).await
    }

    async fn probe_connections(&self, link: &LinkId, times: u32) -> Result<u32, BackendError> {
        self.net.probe_connections(link, times).await
    }

    async fn probe(&self, links: &[LinkId], bytes: usize, timeout: Duration) -> Result<Vec<ProbeResult>, BackendError> {
        self.net.probe(links, bytes, timeout).await
    }
}

#[async_trait]
impl Commands for DockerBackend {
    async fn exec(&self, command: &ExecSpec) -> Result<String, BackendError> {
        let log = command.log(&self.config);
        let exec = Exec {
            containers: self.containers.clone(),
            command: command.clone(),
            addresses: self.addresses(&command.process.name, &[]).await?.1,
            log: log.map_err(BackendError::os(&command.action()))?,
            clock: self.config.clock,
        };
        let (_cancel_on_drop, cancel) = tokio::sync::oneshot::channel();
        self.run_uncancelled(exec.run(cancel)).await
    }

    async fn erase(&self, node: &NodeSpec) -> Result<(), BackendError> {
        if self.running(&node.name).is_ok() {
            return Err(BackendError::AlreadyRunning(node.name.clone()));
        }
        self.containers.remove(&node.name).await;
        empty_directory(node).await
    }
}

#[async_trait]
impl Limits for DockerBackend {
    async fn limit(&self, node: &str, limits: NodeLimits) -> Result<SignalEvidence, BackendError> {
        let sent = self.config.clock.now();
        // Store the limits first: a concurrent start rechecks them once it has a container.
        let before = lock(&self.limits).insert(node.to_owned(), limits).unwrap_or_default();
        let limited = match self.running(node) {
            Ok((container, _)) => container.limit(before, limits).await,
            Err(BackendError::NotRunning { how, .. }) => {
                Ok(format!("it is not running ({how}) and will start with {limits}"))
            }
            Err(error) => Err(error),
        };
        let text = limited.inspect_err(|_| {
            lock(&self.limits).insert(node.to_owned(), before);
        })?;
        Ok(SignalEvidence::new(node, sent, self.config.clock.now(), text))
    }
}
