//! The `existing` backend: nodes are containers that are already running, and are restored afterwards.
//!
//! If the scenario names a compose file, its project is started first and removed at the end.
//!
//! Clients connect through links, as on other backends. Peer traffic is direct, and faults on it are applied by the
//! kernel ([`crate::direct_links`]).

use std::{
    collections::{BTreeMap, BTreeSet},
    io::Write as _,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::Path,
    sync::{Arc, Mutex, atomic::Ordering},
    time::Duration,
};

use async_trait::async_trait;
use firedrill_core::{
    base::{RunClock, lock},
    history::ProcessEvent,
};
use futures_util::future::join_all;
use tokio::{
    sync::{broadcast, oneshot},
    task::JoinSet,
};

use super::{
    attached_project::{AttachedProject, refuse_own},
    compose::{self, Project},
    external::{EventSource, ExternalContainer, NetworkState},
    external_limits,
    external_node::ExternalNode,
};
use crate::{
    Backend, BackendConfig, BackendError, Bypass, Direction, ExistingContainers, Limits, LinkId, LinkRule, Links,
    MixedLinks, Network, NodeLimits, NodeSignal, NodeSpec, Plane, ProbeResult, Ready, ReadyCheck, SignalEvidence,
    Started, TearDownReport, Traffic,
    connect::Dialer,
    direct_links::PeerLinks,
    docker_api::engine,
    info::CleanupReport,
    journal::JournalAction,
    link_net::LinkNet,
    node_log::NodeLog,
    ready::{Probes, until_ready},
};

/// Listen address of client links.
const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
/// Client group of the links behind [`Network::expose`]. They are not listed, so no fault acts on them.
const DIRECT: &str = "direct";
/// Process events that a slow subscriber may lag behind.
const EVENTS: usize = 1024;
/// Interval between checks whether a container has restarted by itself.
const RESTART_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between two searches of a container's output for its readiness line.
const LOG_INTERVAL: Duration = Duration::from_millis(100);

/// The current network state of each node, by name.
type NodeNetworks = BTreeMap<String, NetworkState>;

/// Uses running containers as nodes.
pub(super) struct ExistingBackend {
    config: BackendConfig,
    net: LinkNet,
    peer_links: tokio::sync::Mutex<PeerLinks>,
    nodes: Mutex<BTreeMap<String, Arc<ExternalNode>>>,
    /// Container ids of the nodes that are not found by name.
    selected: Mutex<BTreeMap<String, String>>,
    /// One task per node, which follows its container through restarts that the run did not request.
    trackers: Mutex<JoinSet<()>>,
    /// For each node, the task that copies its output to its log. Dropping a set ends its task.
    outputs: Mutex<BTreeMap<String, JoinSet<()>>>,
    events: broadcast::Sender<ProcessEvent>,
    /// The Compose project started for the run, if any.
    project: tokio::sync::Mutex<Option<Project>>,
    /// The running Compose project that all nodes must belong to, if any.
    attached: Mutex<Option<AttachedProject>>,
}

impl ExistingBackend {
    /// Creates a backend without nodes.
    ///
    /// # Errors
    /// Fails if the link thread or its sockets cannot be created.
    pub(super) async fn start(config: BackendConfig) -> Result<Self, BackendError> {
        Ok(Self {
            net: LinkNet::start(config.clock, config.streams).await?,
            peer_links: tokio::sync::Mutex::default(),
            nodes: Mutex::default(),
            selected: Mutex::default(),
            trackers: Mutex::default(),
            outputs: Mutex::default(),
            events: broadcast::Sender::new(EVENTS),
            project: tokio::sync::Mutex::default(),
            attached: Mutex::default(),
            config,
        })
    }

    fn node(&self, name: &str) -> Result<Arc<ExternalNode>, BackendError> {
        let unknown = || BackendError::UnknownNode(name.to_owned());
        lock(&self.nodes).get(name).cloned().ok_or_else(unknown)
    }

    /// Returns the id or name of the running container for a service, replica or container name. Node names use dashes
    /// in place of underscores.
    async fn container_of(&self, name: &str) -> Result<String, BackendError> {
        if let Some(id) = lock(&self.selected).get(name) {
            return Ok(id.clone());
        }
        let name = self.config.locate(name).1;
        let underscored = name.replace('-', "_");
        let project = self.project.lock().await;
        let attached = lock(&self.attached).as_ref().map(|it| it.name.clone());
        let own = project.as_ref().map(Project::name).or(attached.as_deref());
        let mut candidates = vec![(name, None), (&underscored, None)];
        if let Some((service, number)) = compose::replica(name) {
            candidates.extend([(service, Some(number)), (&underscored[..service.len()], Some(number))]);
        }
        candidates.dedup();
        for (service, replica) in candidates {
            if let Some(id) = engine::service_container(service, replica, own).await? {
                return Ok(id);
            }
        }
        let how = match (project.as_ref(), attached) {
            (Some(project), _) => format!(
                "its service has exited; the end of its log:\n{}",
                project.log(name).await
            ),
            (_, Some(it)) => {
                format!("the Compose project `{it}` has no such running service; start it, or correct `project`")
            }
            (None, None) => return Ok(name.to_owned()),
        };
        let node = name.to_owned();
        Err(BackendError::NotRunning { node, how })
    }

    async fn find(&self, name: &str) -> Result<Arc<ExternalNode>, BackendError> {
        let (system, node) = self.config.locate(name);
        let names = EventSource {
            system: system.to_owned(),
            node: node.to_owned(),
            events: self.events.clone(),
        };
        let id = self.container_of(name).await?;
        let external = ExternalContainer::find_as(&id, self.config.clock, names).await?;
        if lock(&self.attached).is_some() {
            refuse_own(&*external.current().await?)?;
        }
        Ok(Arc::new(ExternalNode::new(external, &self.config)))
    }

    fn node_networks(&self) -> NodeNetworks {
        let nodes = lock(&self.nodes);
        nodes
            .iter()
            .map(|(name, node)| (name.clone(), node.external.network_state()))
            .collect()
    }

    /// Like [`Self::node_networks`], but first notices containers that have restarted by themselves.
    async fn current_networks(&self) -> NodeNetworks {
        let nodes: Vec<Arc<ExternalNode>> = lock(&self.nodes).values().cloned().collect();
        for node in nodes {
            node.refresh().await;
        }
        self.node_networks()
    }

    /// Copies the output of a node that has just started to its log. What a container wrote before the run is left out.
    async fn follow_output(&self, name: &str, container: ExternalContainer) {
        let earlier = lock(&self.outputs).remove(name);
        if let Some(mut earlier) = earlier {
            earlier.shutdown().await;
        }
        let (log, is_own, mut task) = (
            self.config.log(name),
            self.project.lock().await.is_some(),
            JoinSet::new(),
        );
        task.spawn(async move {
            if let Err(error) = async { container.copy_output(&log?, is_own).await }.await {
                tracing::warn!("failed to keep the output of a container: {error}");
            }
        });
        lock(&self.outputs).insert(name.to_owned(), task);
    }

    /// Returns the end of a node's log if its project is about to be removed, and otherwise a hint on where to find it.
    async fn log(&self, name: &str, container: &str) -> String {
        match self.project.lock().await.as_ref() {
            Some(project) => project.log(self.config.locate(name).1).await,
            None => format!("see `docker logs {container}`"),
        }
    }

    fn track(&self, node: Arc<ExternalNode>) {
        let clock = self.config.clock;
        lock(&self.trackers).spawn(async move {
            loop {
                clock.sleep(RESTART_INTERVAL).await;
                node.refresh().await;
            }
        });
    }
}

#[async_trait]
impl Backend for ExistingBackend {
    fn record_to(&self, recorder: &firedrill_core::history::Recorder) {
        self.net.connections.record_to(recorder);
    }

    fn name(&self) -> &'static str {
        super::EXISTING.name
    }

    /// The first call adopts the running container. Later calls start it again.
    async fn start(&self, spec: &NodeSpec) -> Result<Started, BackendError> {
        let node = self.node(&spec.name)?;
        let at = self.config.clock.now();
        let begun = node.adopted.swap(true, Ordering::AcqRel);
        if begun && !node.external.has_ended() {
            return Err(BackendError::AlreadyRunning(spec.name.clone()));
        }
        if !begun {
            self.track(Arc::clone(&node));
        }
        node.external.set_stop_policy(spec.stop);
        let spec = &match &spec.ready {
            Ready::Log(text) => {
                let earlier = if begun { node.external.output().await.len() } else { 0 };
                let ready = log_check(node.external.clone(), text, earlier, self.config.clock);
                NodeSpec { ready, ..spec.clone() }
            }
            _ => spec.clone(),
        };
        let restarted_early = node.is_fault_undone().await;
        node.undo_fault().await?;
        if begun && node.external.has_ended() {
            node.external.start().await?;
        }
        let container = node.external.current().await?;
        self.follow_output(&spec.name, node.external.clone()).await;
        let mut peer_links = self.peer_links.lock().await;
        peer_links.enforce(&self.node_networks(), self.config.clock).await?;
        drop(peer_links);
        node.apply_deferred_limits().await?;
        // The output of an external container is not searched, so no readiness line ever arrives.
        let (_silent, mut line) = oneshot::channel();
        let probes = Probes {
            dialer: &Dialer::default(),
            log: None,
            commands: None,
        };
        let ready = until_ready(spec, probes, self.config.clock, &mut line, container.until_ended()).await;
        let (ready, line) = match ready {
            Ok(ready) => ready,
            Err(failure) => return Err(failure.into_error(spec, self.log(&spec.name, &container.id).await, None)),
        };
        if restarted_early {
            return Err(BackendError::RestartedEarly(spec.name.clone()));
        }
        Ok(Started {
            pid: container.pid,
            at,
            ready,
            line,
        })
    }

    fn running(&self) -> BTreeSet<String> {
        let nodes = lock(&self.nodes);
        let running = nodes
            .iter()
            .filter(|(_, node)| node.adopted.load(Ordering::Acquire) && !node.external.has_ended());
        running.map(|(name, _)| name.clone()).collect()
    }

    async fn signal(&self, nodes: &[String], signal: NodeSignal) -> Result<Vec<SignalEvidence>, BackendError> {
        let mut found = Vec::new();
        for name in nodes {
            let node = self.node(name)?;
            if node.external.has_ended() {
                return Err(BackendError::NotRunning {
                    node: name.clone(),
                    how: "its container has exited".to_owned(),
                });
            }
            found.push(node);
        }
        let results = join_all(found.iter().map(|node| node.signal(signal))).await;
        results.into_iter().collect()
    }

    fn process_events(&self) -> broadcast::Receiver<ProcessEvent> {
        self.events.subscribe()
    }

    /// Restores the containers. Only those that were started for the run are removed.
    async fn tear_down(&self) -> Result<TearDownReport, BackendError> {
        lock(&self.trackers).abort_all();
        let nodes = std::mem::take(&mut *lock(&self.nodes));
        *self.peer_links.lock().await = PeerLinks::default();
        let project = self.project.lock().await.take();
        let (mut left, outputs) = (Vec::new(), std::mem::take(&mut *lock(&self.outputs)));
        for mut task in outputs.into_values() {
            task.shutdown().await;
        }
        for (name, node) in nodes {
            // A container that restarted by itself has output that was not followed.
            if project.is_some() {
                let output = node.external.output().await;
                let rest = |log: NodeLog| {
                    log.append()?
                        .write_all(output.get(log.len() as usize..).unwrap_or_default())
                };
                if let Err(error) = self.config.log(&name).and_then(rest) {
                    tracing::warn!("failed to keep the output of {name}: {error}");
                }
            }
            // A container that is about to be removed need not be restored.
            if let Err(error) = node.release().await
                && project.is_none()
            {
                left.push(format!("failed to restore the container of node `{name}`: {error}"));
            }
        }
        if let Some(project) = project {
            left.extend(project.down().await);
        }
        self.net.close().await;
        *lock(&self.attached) = None;
        Ok(TearDownReport {
            left,
            ..TearDownReport::default()
        })
    }

    fn network(&self) -> Result<&dyn Network, BackendError> {
        Ok(self)
    }

    fn links(&self) -> Result<&dyn Links, BackendError> {
        Ok(self)
    }

    fn existing_containers(&self) -> Result<&dyn ExistingContainers, BackendError> {
        Ok(self)
    }

    fn resource_limits(&self) -> Result<&dyn Limits, BackendError> {
        Ok(self)
    }
}

#[async_trait]
impl Network for ExistingBackend {
    /// Opens a link, because the container's own address may change when it restarts.
    async fn expose(&self, node: &str, address: SocketAddr) -> Result<SocketAddr, BackendError> {
        let current = self.node(node)?.external.at(address.port());
        self.open_link(LinkId::clients(DIRECT, node), current).await
    }

    /// Returns the container's address with port 0, since the container chooses its own ports.
    async fn reserve(&self, node: &str, planes: &[Plane]) -> Result<Vec<SocketAddr>, BackendError> {
        let found = self.find(node).await?;
        let at = found.external.at(0);
        found.external.route(&self.net, node, false);
        lock(&self.nodes).insert(node.to_owned(), found);
        Ok(vec![at; planes.len()])
    }

    async fn open_link(&self, link: LinkId, upstream: SocketAddr) -> Result<SocketAddr, BackendError> {
        self.net.open(link, LOOPBACK, upstream).await
    }

    /// Containers dial each other directly.
    async fn open_shared_proxy(&self, _: &str, upstream: SocketAddr) -> Result<SocketAddr, BackendError> {
        Ok(upstream)
    }
}

#[async_trait]
impl MixedLinks for ExistingBackend {
    fn proxies(&self) -> &LinkNet {
        &self.net
    }

    fn open_links(&self) -> Vec<LinkId> {
        let mut clients = self.net.names();
        clients.retain(|link| *link != LinkId::clients(DIRECT, &link.to));
        [clients, PeerLinks::links(&self.node_networks())].concat()
    }

    async fn set_direct(&self, rules: &[(LinkId, Direction, LinkRule)]) -> Result<(), BackendError> {
        let nodes = self.current_networks().await;
        let mut peer_links = self.peer_links.lock().await;
        peer_links.set_rules(&nodes, rules, self.config.clock).await
    }

    async fn direct_traffic(&self, halves: &[(LinkId, Direction)]) -> Result<Traffic, BackendError> {
        let (nodes, now) = (self.current_networks().await, self.config.clock.now());
        let mut traffic = self.peer_links.lock().await.traffic(&nodes, halves, now).await?;
        let ends = halves
            .iter()
            .flat_map(|(link, _)| [link.from.to_string(), link.to.clone()]);
        for name in BTreeSet::from_iter(ends) {
            let text = format!("the container of {name} restarted by itself, which removed its packet filter");
            let restarted = self.node(&name)?.refresh().await;
            traffic.merge(&Traffic {
                bypass: restarted.map(|seen| Bypass { seen, text }),
                ..Traffic::default()
            });
        }
        Ok(traffic)
    }

    async fn probe_direct(
        &self,
        links: &[LinkId],
        bytes: usize,
        timeout: Duration,
    ) -> Result<Vec<ProbeResult>, BackendError> {
        let mut peer_links = self.peer_links.lock().await;
        let (nodes, clock) = (self.node_networks(), self.config.clock);
        peer_links.probe(&nodes, links, bytes, timeout, clock).await
    }
}

#[async_trait]
impl ExistingContainers for ExistingBackend {
    async fn compose(
        &self,
        file: &Path,
        nodes: &[&str],
        use_existing: &[String],
        start_timeout: Duration,
    ) -> Result<(), BackendError> {
        let services = Vec::from_iter(nodes.iter().map(|node| self.config.locate(node).1));
        let project = Project::up(&self.config, file, &services, use_existing, start_timeout).await?;
        *self.project.lock().await = Some(project);
        Ok(())
    }

    fn select_container(&self, node: &str, id: &str) {
        lock(&self.selected).insert(node.to_owned(), id.to_owned());
    }

    fn attach_project(&self, name: &str) -> Result<(), BackendError> {
        *lock(&self.attached) = Some(AttachedProject::claim(name)?);
        Ok(())
    }
}

#[async_trait]
impl Limits for ExistingBackend {
    async fn limit(&self, node: &str, limits: NodeLimits) -> Result<SignalEvidence, BackendError> {
        let sent = self.config.clock.now();
        let observed = self.node(node)?.limit(limits).await?;
        Ok(observed.unwrap_or_else(|| SignalEvidence::new(node, sent, sent, "it was not limited".to_owned())))
    }
}

/// Returns a readiness check for `text` in the output of `container`, after its first `earlier` bytes.
fn log_check(container: ExternalContainer, text: &str, earlier: usize, clock: RunClock) -> Ready {
    let text = text.to_owned();
    Ready::Check(ReadyCheck::new(format!("log:{text}"), move || {
        let (container, text) = (container.clone(), text.clone());
        async move {
            let output = container.output().await;
            if memchr::memmem::find(output.get(earlier..).unwrap_or_default(), text.as_bytes()).is_some() {
                return Ok(());
            }
            clock.sleep(LOG_INTERVAL).await;
            Err(format!("its output lacks `{text}`").into())
        }
    }))
}

/// Undoes the container changes of a harness that has died, unless its guard already did. A project precedes the faults
/// on its containers in the journal, so those are already removed when their turn comes.
pub(super) async fn undo(acts: Vec<JournalAction>, clock: RunClock) -> CleanupReport {
    let mut left = Vec::new();
    for act in acts {
        match act {
            JournalAction::Compose { project, file } => left.extend(compose::take_down(&project, &file, clock).await),
            JournalAction::Disturb {
                container,
                frozen,
                since,
                limits,
            } => {
                let undone = match limits {
                    Some(limits) => external_limits::undo(&container, limits).await,
                    None => engine::restore_container(&container, frozen, since.as_deref()).await,
                };
                if let Err(error) = undone {
                    left.push(format!("failed to restore container {container}: {error}"));
                }
            }
            _ => {}
        }
    }
    CleanupReport {
        killed: Vec::new(),
        left,
    }
}
