//! Runs several systems on one backend, so that their nodes share a network.
//!
//! The backend knows each node by its qualified name, such as `n1.db`. Each system gets a view of the backend in which its own
//! nodes have their short names, so that faults and systems need not know whether they are alone.
//!
//! One link joins each node to each node of every system that starts earlier. For an application `app` on a database `db`:
//!
//! | Seen by | The link | So it is cut by |
//! |---|---|---|
//! | The backend | `n1.app->n1.db/peer` | `partition: { from: app, to: db }` |
//! | `app` | `n1->n1.db/peer` | `isolate` with `plane: peer` on `app` |
//! | `db` | `clients:n1.app->n1/client` | `isolate` with `plane: client` on `db` |

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv6Addr, SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use firedrill_core::{
    base::Nanos,
    history::ProcessEvent,
    target::{qualified, split_qualified},
};
use tokio::sync::broadcast;

use crate::{
    Backend, BackendError, ClientNamespace, Commands, Direction, Endpoint, ExecSpec, ExistingContainers, FuseDisks,
    Limits, LinkId, LinkRule, Links, Network, NodeLimits, NodeSignal, NodeSpec, Pids, Plane, ProbeResult, Ready,
    SignalEvidence, Started, TearDownReport, Traffic,
    clock::{ProcessClocks, WallClocks},
    disk::{DetachedDisk, DiskFaults},
    dns::NameServer,
};

/// Returns the name by which a shared backend knows a group of the harness's clients of `system`, such as `all@db`.
#[must_use]
pub fn client_group(group: &str, system: &str) -> String {
    match system_of(group) {
        Some(_) => group.to_owned(),
        None => format!("{group}@{system}"),
    }
}

/// Returns the system of a node or a group of clients, if its name includes one.
pub(crate) fn system_of(name: &str) -> Option<&str> {
    split_qualified(name).or(name.split_once('@')).map(|(_, system)| system)
}

/// A backend that runs the nodes of several systems. Its owner prepares the network and any Compose project, for all of them.
#[derive(Clone)]
pub struct SharedBackend {
    backend: Arc<dyn Backend>,
    /// In the order in which they start.
    systems: Arc<[String]>,
}

impl SharedBackend {
    /// Shares `backend` among `systems`, which are in the order in which they start.
    #[must_use]
    pub fn new(backend: Arc<dyn Backend>, systems: Vec<String>) -> Self {
        let systems = systems.into();
        Self { backend, systems }
    }

    /// Returns the backend as `system` sees it, or `None` if that system is not on it. Tearing one view down ends the nodes of
    /// all systems.
    #[must_use]
    pub fn view(&self, system: &str) -> Option<Arc<dyn Backend>> {
        self.systems.iter().any(|it| it == system).then(|| {
            Arc::new(SystemView {
                shared: self.clone(),
                system: system.to_owned(),
                clocks: ProcessClocks::default(),
            }) as _
        })
    }

    /// Returns all open links, with qualified names. A link between two systems leads to the one that starts first.
    #[must_use]
    pub fn links(&self) -> Vec<LinkId> {
        let place = |node: &str| self.systems.iter().position(|it| system_of(node) == Some(it));
        let oriented = |link: LinkId| match &link.from {
            Endpoint::Node(from) if place(from) < place(&link.to) => LinkId::between(&link.to, from),
            _ => link,
        };
        let links = self.backend.links().map(Links::all).unwrap_or_default();
        links.into_iter().map(oriented).collect()
    }

    /// Returns the qualified form of a link as `system` sees it. A link that is qualified already stays as it is.
    #[must_use]
    pub fn qualified_link(link: &LinkId, system: &str) -> LinkId {
        let to = qualified(&link.to, system);
        match &link.from {
            Endpoint::Node(from) => LinkId::between(&qualified(from, system), &to),
            Endpoint::Clients(from) if split_qualified(from).is_some() => LinkId::between(from, &to),
            Endpoint::Clients(group) => LinkId::clients(&client_group(group, system), &to),
        }
    }
}

/// A shared backend as one system sees it.
struct SystemView {
    shared: SharedBackend,
    system: String,
    /// Its own, because the clock library must not be loaded into the nodes of other systems.
    clocks: ProcessClocks,
}

impl SystemView {
    fn inner(&self) -> &dyn Backend {
        self.shared.backend.as_ref()
    }

    fn node(&self, name: &str) -> String {
        qualified(name, &self.system)
    }

    /// Returns the short name of a node or a group of clients, if it belongs to this system.
    fn own<'a>(&self, name: &'a str) -> Option<&'a str> {
        (system_of(name)? == self.system).then(|| &name[..name.len() - self.system.len() - 1])
    }

    fn spec(&self, spec: &NodeSpec) -> NodeSpec {
        NodeSpec {
            name: self.node(&spec.name),
            ready: match &spec.ready {
                Ready::Command(command) => Ready::Command(Box::new(self.spec(command))),
                other => other.clone(),
            },
            ..spec.clone()
        }
    }

    fn link(&self, link: &LinkId) -> LinkId {
        SharedBackend::qualified_link(link, &self.system)
    }

    fn evidence(&self, evidence: SignalEvidence) -> SignalEvidence {
        let node = self.own(&evidence.node).unwrap_or(&evidence.node).to_owned();
        SignalEvidence { node, ..evidence }
    }
}

#[async_trait]
impl Backend for SystemView {
    fn name(&self) -> &'static str {
        self.inner().name()
    }

    async fn start(&self, node: &NodeSpec) -> Result<Started, BackendError> {
        self.inner().start(&self.spec(&self.clocks.preload(node)?)).await
    }

    fn running(&self) -> BTreeSet<String> {
        let all = self.inner().running();
        all.iter().filter_map(|it| self.own(it)).map(str::to_owned).collect()
    }

    async fn signal(&self, nodes: &[String], signal: NodeSignal) -> Result<Vec<SignalEvidence>, BackendError> {
        let nodes = Vec::from_iter(nodes.iter().map(|it| self.node(it)));
        let evidence = self.inner().signal(&nodes, signal).await?;
        Ok(evidence.into_iter().map(|it| self.evidence(it)).collect())
    }

    /// The events of all systems. Each names its own.
    fn process_events(&self) -> broadcast::Receiver<ProcessEvent> {
        self.inner().process_events()
    }

    async fn tear_down(&self) -> Result<TearDownReport, BackendError> {
        self.inner().tear_down().await
    }

    fn network(&self) -> Result<&dyn Network, BackendError> {
        self.inner().network().map(|_| self as _)
    }

    fn links(&self) -> Result<&dyn Links, BackendError> {
        self.inner().links().map(|_| self as _)
    }

    fn existing_containers(&self) -> Result<&dyn ExistingContainers, BackendError> {
        self.inner().existing_containers().map(|_| self as _)
    }

    fn commands(&self) -> Result<&dyn Commands, BackendError> {
        self.inner().commands().map(|_| self as _)
    }

    fn resource_limits(&self) -> Result<&dyn Limits, BackendError> {
        self.inner().resource_limits().map(|_| self as _)
    }

    fn fuse_disks(&self) -> Result<&dyn FuseDisks, BackendError> {
        self.inner().fuse_disks().map(|_| self as _)
    }

    fn pids(&self) -> Result<&dyn Pids, BackendError> {
        self.inner().pids().map(|_| self as _)
    }

    fn wall_clocks(&self) -> Result<&dyn WallClocks, BackendError> {
        self.inner().wall_clocks().map(|_| &self.clocks as _)
    }

    /// The name server of all systems, which takes qualified names.
    fn name_server(&self) -> Result<&NameServer, BackendError> {
        self.inner().name_server()
    }
}

#[async_trait]
impl Network for SystemView {
    fn is_shared(&self) -> bool {
        true
    }

    fn node_ip(&self, node: &str) -> Option<IpAddr> {
        self.inner().network().ok()?.node_ip(&self.node(node))
    }

    fn node_ipv6(&self, node: &str) -> Option<Ipv6Addr> {
        self.inner().network().ok()?.node_ipv6(&self.node(node))
    }

    fn host_name(&self, node: &str) -> Option<String> {
        self.inner().network().ok()?.host_name(&self.node(node))
    }

    fn client_namespace(&self, group: &str, hosts: &Path) -> Result<Option<ClientNamespace>, BackendError> {
        let group = client_group(group, &self.system);
        self.inner().network()?.client_namespace(&group, hosts)
    }

    async fn expose(&self, node: &str, address: SocketAddr) -> Result<SocketAddr, BackendError> {
        self.inner().network()?.expose(&self.node(node), address).await
    }

    async fn reserve(&self, node: &str, planes: &[Plane]) -> Result<Vec<SocketAddr>, BackendError> {
        self.inner().network()?.reserve(&self.node(node), planes).await
    }

    async fn open_link(&self, link: LinkId, upstream: SocketAddr) -> Result<SocketAddr, BackendError> {
        self.inner().network()?.open_link(self.link(&link), upstream).await
    }

    async fn open_shared_proxy(&self, to: &str, upstream: SocketAddr) -> Result<SocketAddr, BackendError> {
        self.inner()
            .network()?
            .open_shared_proxy(&self.node(to), upstream)
            .await
    }
}

#[async_trait]
impl Links for SystemView {
    fn all(&self) -> Vec<LinkId> {
        let as_seen = |link: LinkId| {
            let to = self.own(&link.to);
            Some(match &link.from {
                Endpoint::Clients(group) => LinkId::clients(self.own(group)?, to?),
                Endpoint::Node(from) => match self.own(from) {
                    Some(from) => LinkId::between(from, to.unwrap_or(&link.to)),
                    None => LinkId::clients(from, to?),
                },
            })
        };
        self.shared.links().into_iter().filter_map(as_seen).collect()
    }

    async fn set_rules(&self, rules: &[(LinkId, Direction, LinkRule)]) -> Result<Nanos, BackendError> {
        let rules = Vec::from_iter(rules.iter().map(|(link, half, rule)| (self.link(link), *half, *rule)));
        self.inner().links()?.set_rules(&rules).await
    }

    fn acts_on_packets(&self, link: &LinkId) -> bool {
        self.inner()
            .links()
            .is_ok_and(|it| it.acts_on_packets(&self.link(link)))
    }

    async fn traffic(&self, halves: &[(LinkId, Direction)]) -> Result<Traffic, BackendError> {
        let halves = Vec::from_iter(halves.iter().map(|(link, half)| (self.link(link), *half)));
        self.inner().links()?.traffic(&halves).await
    }

    async fn reset(&self, link: &LinkId) -> Result<usize, BackendError> {
        self.inner().links()?.reset(&self.link(link)).await
    }

    async fn probe_connections(&self, link: &LinkId, times: u32) -> Result<u32, BackendError> {
        self.inner().links()?.probe_connections(&self.link(link), times).await
    }

    async fn probe(&self, links: &[LinkId], bytes: usize, timeout: Duration) -> Result<Vec<ProbeResult>, BackendError> {
        let links = Vec::from_iter(links.iter().map(|link| self.link(link)));
        self.inner().links()?.probe(&links, bytes, timeout).await
    }
}

/// The owner of the shared backend has started or claimed the project already.
#[async_trait]
impl ExistingContainers for SystemView {
    async fn compose(&self, _: &Path, _: &[&str], _: &[String], _: Duration) -> Result<(), BackendError> {
        Ok(())
    }

    fn select_container(&self, node: &str, id: &str) {
        if let Ok(containers) = self.inner().existing_containers() {
            containers.select_container(&self.node(node), id);
        }
    }

    fn attach_project(&self, _: &str) -> Result<(), BackendError> {
        Ok(())
    }
}

#[async_trait]
impl Commands for SystemView {
    async fn exec(&self, command: &ExecSpec) -> Result<String, BackendError> {
        let process = self.spec(&self.clocks.share(&command.process));
        self.inner().commands()?.exec(&ExecSpec { process, ..*command }).await
    }

    async fn erase(&self, node: &NodeSpec) -> Result<(), BackendError> {
        self.inner().commands()?.erase(&self.spec(node)).await
    }

    fn file_written_outside(&self, node: &NodeSpec) -> Option<PathBuf> {
        self.inner().commands().ok()?.file_written_outside(&self.spec(node))
    }
}

#[async_trait]
impl Limits for SystemView {
    async fn limit(&self, node: &str, limits: NodeLimits) -> Result<SignalEvidence, BackendError> {
        let evidence = self.inner().resource_limits()?.limit(&self.node(node), limits).await?;
        Ok(self.evidence(evidence))
    }
}

#[async_trait]
impl FuseDisks for SystemView {
    fn disk_faults(&self, node: &str) -> Result<Arc<DiskFaults>, BackendError> {
        self.inner().fuse_disks()?.disk_faults(&self.node(node))
    }

    async fn detach(&self, node: &str) -> Result<DetachedDisk, BackendError> {
        self.inner().fuse_disks()?.detach(&self.node(node)).await
    }
}

impl Pids for SystemView {
    fn pids(&self, node: &str) -> Result<Vec<u32>, BackendError> {
        self.inner().pids()?.pids(&self.node(node))
    }
}
