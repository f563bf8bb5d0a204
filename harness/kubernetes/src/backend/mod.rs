//! The backend of one system. It runs in the controller's pod.
//!
//! - `deploy`: the run's namespace and its StatefulSets.
//! - `assignment`, `tracker`, `node`: which pod is which node, and what its containers do.
//! - `lifecycle`: starts and signals. `network`: links. `operations`: what Kubernetes carries out.

mod assignment;
mod deploy;
mod lifecycle;
mod network;
mod node;
mod operations;
mod tracker;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use firedrill_backend::{
    Backend, BackendConfig, BackendError, Bypass, Direction, LinkId, LinkRule, Links, MixedLinks, Network, NodeSignal,
    NodeSpec, Orchestrator, Plane, ProbeResult, SignalEvidence, Started, TearDownReport, Traffic,
    direct_links::PeerLinks,
    journal::{Journal, JournalAction},
    link_net::LinkNet,
};
use firedrill_core::{
    base::{RunClock, lock},
    history::{ProcessEvent, Recorder},
};
use futures_util::future::join_all;
use serde_json::Value;
use tokio::{
    sync::{OnceCell, broadcast, watch},
    task::JoinSet,
};

pub use self::deploy::copy_files;
use self::{assignment::Assignment, node::Node};
use crate::{
    agent::client::Agents,
    api::{Api, Error},
    cleanup,
    events::Events,
    installation::{Installation, run_key},
    pod::Pod,
};

/// Where a system's pods are.
#[derive(Clone, Debug)]
struct Scope {
    namespace: String,
    selector: String,
    /// The container that faults act on.
    container: String,
    /// Whether the pods existed before the run.
    is_attached: bool,
}

pub(crate) struct KubernetesBackend(Arc<Shared>);

/// The state that the backend shares with its background tasks.
struct Shared {
    api: Api,
    installation: Installation,
    /// Labels what this system of this run creates.
    key: String,
    clock: RunClock,
    logs: PathBuf,
    journal: Journal,
    /// The journal entry, until the teardown has undone it.
    entry: Mutex<Option<u64>>,
    events: Arc<Events>,
    agents: Arc<Agents>,
    /// The agents at the start of the run. Deployed pods stay on their hosts.
    hosts: OnceCell<Vec<Pod>>,
    scope: OnceCell<Scope>,
    assignment: Mutex<Assignment>,
    /// In the order of their pods' names.
    nodes: Mutex<Vec<Arc<Node>>>,
    clients: LinkNet,
    /// The node's port behind each client link.
    client_ports: Mutex<BTreeMap<LinkId, u16>>,
    /// Like `clients` and `client_ports`, for the other ports of attached pods. No fault acts on them.
    exposed: LinkNet,
    exposed_ports: Mutex<BTreeMap<LinkId, u16>>,
    peer_links: tokio::sync::Mutex<PeerLinks>,
    /// The name of the attached StatefulSet.
    stateful_set: OnceLock<String>,
    /// Its `metadata.generation` at the start, or after this run's latest change. 0 if it could not be read.
    generation: AtomicU64,
    /// The annotation of an update whose response has not arrived.
    unanswered_update: Mutex<Option<String>>,
    /// The patches that undo this run's rolling updates, oldest first.
    revisions: Mutex<Vec<Value>>,
    is_updating: AtomicBool,
    is_undoing: AtomicBool,
    is_scaled: AtomicBool,
    /// Whether a pod that is no node has been reported.
    has_foreign_pod: AtomicBool,
    /// Each generator's task holds a receiver until it has ended.
    stop_load: watch::Sender<bool>,
    /// `None` after the teardown.
    tasks: Mutex<Option<JoinSet<()>>>,
}

impl KubernetesBackend {
    pub(crate) async fn start(config: BackendConfig) -> Result<Self, BackendError> {
        let (api, installation, clock) = (Api::in_cluster()?, Installation::current()?, config.clock);
        let events = Arc::new(Events::new(config.system.clone(), clock));
        let key = run_key(config.journal.run(), &config.system);
        let entry = config
            .journal
            .begin(JournalAction::Kubernetes { system: config.system });
        Ok(Self(Arc::new(Shared {
            entry: Mutex::new(Some(entry.map_err(Error::of("write the undo journal"))?)),
            agents: Agents::new(api.clone(), installation.namespace.clone(), Arc::clone(&events), clock),
            clients: LinkNet::start(clock, config.streams).await?,
            exposed: LinkNet::start(clock, config.streams).await?,
            tasks: Mutex::new(Some(JoinSet::new())),
            logs: config.logs,
            journal: config.journal,
            api,
            installation,
            key,
            clock,
            events,
            hosts: OnceCell::new(),
            scope: OnceCell::new(),
            assignment: Mutex::default(),
            nodes: Mutex::default(),
            client_ports: Mutex::default(),
            exposed_ports: Mutex::default(),
            peer_links: tokio::sync::Mutex::default(),
            stateful_set: OnceLock::new(),
            generation: AtomicU64::new(0),
            unanswered_update: Mutex::default(),
            revisions: Mutex::default(),
            is_updating: AtomicBool::new(false),
            is_undoing: AtomicBool::new(false),
            is_scaled: AtomicBool::new(false),
            has_foreign_pod: AtomicBool::new(false),
            stop_load: watch::Sender::new(false),
        })))
    }

    /// Returns where other pods and the controller reach a node's listen `address`.
    fn service_address(&self, node: &str, address: SocketAddr) -> Result<SocketAddr, BackendError> {
        let ip = self.0.node(node)?.read(|state| state.service_ips.first().copied());
        let ip = ip.filter(|_| address.ip().is_unspecified());
        Ok(ip.map_or(address, |ip| SocketAddr::new(ip, address.port())))
    }
}

impl Drop for KubernetesBackend {
    /// The tasks hold the shared state, so they would otherwise keep renewing the leases.
    fn drop(&mut self) {
        lock(&self.0.tasks).take();
    }
}

impl Shared {
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        if let Some(tasks) = &mut *lock(&self.tasks) {
            while tasks.try_join_next().is_some() {}
            tasks.spawn(task);
        }
    }

    fn scope(&self) -> Result<&Scope, BackendError> {
        let is_open = lock(&self.tasks).is_some();
        self.scope.get().filter(|_| is_open).ok_or(BackendError::Closed)
    }

    fn all_nodes(&self) -> Vec<Arc<Node>> {
        lock(&self.nodes).clone()
    }

    fn node(&self, name: &str) -> Result<Arc<Node>, BackendError> {
        let found = lock(&self.nodes).iter().find(|node| node.name == name).cloned();
        found.ok_or_else(|| BackendError::UnknownNode(name.to_owned()))
    }
}

#[async_trait]
impl Backend for KubernetesBackend {
    fn name(&self) -> &'static str {
        crate::NAME
    }

    fn orchestrator(&self) -> Result<&dyn Orchestrator, BackendError> {
        Ok(self)
    }

    fn record_to(&self, recorder: &Recorder) {
        self.0.events.recorder.get_or_init(|| recorder.clone());
    }

    async fn start(&self, node: &NodeSpec) -> Result<Started, BackendError> {
        self.0.start(node).await
    }

    fn running(&self) -> BTreeSet<String> {
        let running = self
            .0
            .all_nodes()
            .into_iter()
            .filter(|it| it.read(|state| state.container.is_some()));
        running.map(|it| it.name.clone()).collect()
    }

    async fn signal(&self, nodes: &[String], signal: NodeSignal) -> Result<Vec<SignalEvidence>, BackendError> {
        let found: Vec<_> = nodes
            .iter()
            .map(|name| self.0.running(name))
            .collect::<Result<_, _>>()?;
        join_all(found.into_iter().map(|it| self.0.signal(it, signal)))
            .await
            .into_iter()
            .collect()
    }

    fn process_events(&self) -> broadcast::Receiver<ProcessEvent> {
        self.0.events.processes.subscribe()
    }

    /// Deletes the run's namespace. Attached pods keep running.
    async fn tear_down(&self) -> Result<TearDownReport, BackendError> {
        let (shared, mut left) = (&self.0, Vec::new());
        self.stop_load().await;
        if lock(&shared.tasks).is_some() {
            left.extend(self.finish_updates().await.err().map(|error| error.to_string()));
        }
        lock(&shared.tasks).take();
        left.extend(shared.agents.release().await);
        shared.clients.close().await;
        shared.exposed.close().await;
        match cleanup::remove_run(&shared.api, &shared.key, shared.clock).await {
            // If this record is lost, a sweep repeats the cleanup, which is harmless.
            Ok(()) => drop(lock(&shared.entry).take().map(|entry| shared.journal.done(entry))),
            Err(error) => left.push(error.to_string()),
        }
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
}

#[async_trait]
impl Network for KubernetesBackend {
    async fn expose(&self, node: &str, address: SocketAddr) -> Result<SocketAddr, BackendError> {
        if !self.0.scope()?.is_attached {
            return self.service_address(node, address);
        }
        let link = LinkId::clients(&address.port().to_string(), node);
        lock(&self.0.exposed_ports).insert(link.clone(), address.port());
        self.0.exposed.open(link, Ipv4Addr::LOCALHOST.into(), address).await
    }

    /// Returns wildcard addresses for a deployed node, and an attached pod's current address with port 0.
    async fn reserve(&self, name: &str, planes: &[Plane]) -> Result<Vec<SocketAddr>, BackendError> {
        let shared = &self.0;
        let scope = shared.scope.get_or_try_init(|| shared.create_namespace()).await?;
        let node = Arc::new(Node {
            name: name.to_owned(),
            state: watch::Sender::default(),
        });
        lock(&shared.nodes).push(Arc::clone(&node));
        lock(&shared.assignment).add(name, (!scope.is_attached).then(|| format!("{name}-0")));
        shared.assign_pods();
        if !scope.is_attached {
            let ports: Vec<u16> = (deploy::FIRST_PORT..).take(planes.len()).collect();
            let ip = shared.apply_service(scope, name, &ports).await?;
            node.state.send_modify(|state| state.service_ips = vec![ip]);
            return Ok(ports
                .into_iter()
                .map(|port| (Ipv4Addr::UNSPECIFIED, port).into())
                .collect());
        }
        if let Some(pod) = node.read(|state| state.pod.clone()) {
            let ips = shared.own_services(&scope.namespace, &pod).await?;
            node.state.send_modify(|state| state.service_ips = ips);
            if let Some(name) = pod.stateful_set()
                && shared.stateful_set.set(name.to_owned()).is_ok()
                && let Ok(set) = shared.api.get(&shared.stateful_set()?.0, name).await
            {
                shared.generation.store(operations::generation(&set), Ordering::Release);
            }
        }
        Ok(vec![shared.address(name, 0); planes.len()])
    }

    async fn open_link(&self, link: LinkId, upstream: SocketAddr) -> Result<SocketAddr, BackendError> {
        if self.is_direct(&link) {
            return self.service_address(&link.to, upstream);
        }
        let dial = self
            .0
            .clients
            .open(link.clone(), Ipv4Addr::LOCALHOST.into(), upstream)
            .await?;
        lock(&self.0.client_ports).insert(link, upstream.port());
        self.0.retarget_links();
        Ok(dial)
    }

    async fn open_shared_proxy(&self, to: &str, upstream: SocketAddr) -> Result<SocketAddr, BackendError> {
        self.service_address(to, upstream)
    }
}

#[async_trait]
impl MixedLinks for KubernetesBackend {
    fn proxies(&self) -> &LinkNet {
        &self.0.clients
    }

    fn open_links(&self) -> Vec<LinkId> {
        [self.0.clients.names(), PeerLinks::links(&self.0.networks())].concat()
    }

    async fn set_direct(&self, rules: &[(LinkId, Direction, LinkRule)]) -> Result<(), BackendError> {
        let (shared, mut links) = (&self.0, self.0.peer_links.lock().await);
        if links.set_rules(&shared.networks(), rules, shared.clock).await.is_ok() {
            return Ok(());
        }
        // A pod or an agent may have been replaced since the snapshot.
        shared.clock.sleep(Duration::from_millis(500)).await;
        links.set_rules(&shared.networks(), rules, shared.clock).await
    }

    async fn direct_traffic(&self, halves: &[(LinkId, Direction)]) -> Result<Traffic, BackendError> {
        let mut links = self.0.peer_links.lock().await;
        let mut traffic = links.traffic(&self.0.networks(), halves, self.0.clock.now()).await?;
        let ends = halves
            .iter()
            .flat_map(|(link, _)| [link.from.to_string(), link.to.clone()]);
        for name in ends {
            let seen = self.0.node(&name)?.read(|state| state.ips_since);
            let text = format!("{name} got a new pod, which ran unfiltered until Kubernetes reported its address");
            traffic.merge(&Traffic {
                bypass: Some(Bypass { seen, text }),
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
        let (shared, mut peers) = (&self.0, self.0.peer_links.lock().await);
        peers
            .probe(&shared.networks(), links, bytes, timeout, shared.clock)
            .await
    }
}
