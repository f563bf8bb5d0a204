//! An external system: an arbitrary command, started once per node.
//!
//! The program only has to take its addresses from its command line or environment. Any fault that needs no cooperation
//! applies: kill, stop, freeze, partition, delay. Leadership is known only if the client can query it.
//!
//! - `driver`: starts the driver, if the system has one.
//! - `layout`, `placeholders`: ports, links and command templates.
//! - `members`: the current members and their releases, and the commands that run on them.
//! - `network`: namespaces or proxies, and access to outside services.
//! - `program`: reports missing programs.
//! - `terms`: numbers the leaders of a system without terms.

mod driver;
mod layout;
mod members;
mod network;
mod placeholders;
mod program;
mod terms;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use firedrill_backend::{Backend, Capability, NodeSpec};
use firedrill_core::{
    base::{RunClock, lock},
    history::{Class, Event, HarnessEvent, HarnessKind, NodeStatus, Recorder},
    target::{ExternalNodes, NodeName, Topology, TopologyNode},
};
use firedrill_workload::{
    LoadSpec, RequestSpec, Workload,
    client::OpClient,
    items::{ItemConfig, ItemWorkload},
    messaging::{Broker, MessagingWorkload},
};

use self::{layout::Layout, members::Members, placeholders::OtherSystem, terms::InferredTerms};
use crate::capability;
use crate::{
    ClientLinks, CommandSpec, Endpoints, Lifecycle, Operator, Releases, Sampler, Scaling, System, SystemError,
    Unsupported, WorkloadContext,
    clients::{ClientInfo, ClientNode, StatusProbe},
    driver::Driver,
};

pub use driver::start_driver_alone;
pub use network::{ambiguous_port, loopback_isolation, needs_namespaces, prepare_network, why_not_isolated};
pub use program::{missing, missing_driver, missing_for_clock_faults};

/// Timeout for a node status query.
const OBSERVE_TIMEOUT: Duration = Duration::from_millis(300);

/// A system made of external programs.
pub struct Command {
    name: String,
    spec: CommandSpec,
    /// `None` if a test provides its own.
    client: Option<&'static ClientInfo>,
    topology: Topology,
    lifecycle: Lifecycle,
    /// The systems that start before it, until it is laid out.
    earlier: BTreeMap<String, OtherSystem>,
    layout_state: Option<Layout>,
    members: Mutex<Members>,
    /// Queries node status directly, bypassing the links.
    status_probe: Option<Box<dyn StatusProbe>>,
    /// Set once a system with a driver is laid out.
    driver: Option<Arc<Driver>>,
    /// By group.
    terms: Mutex<BTreeMap<String, InferredTerms>>,
}

impl Command {
    /// Creates the system from `spec`, without allocating or starting anything.
    ///
    /// # Errors
    /// Fails if `spec` has no nodes, or names an unknown client, placeholder or port.
    pub fn new(name: &str, spec: &CommandSpec) -> Result<Self, SystemError> {
        let client = spec.client.map(layout::find_client).transpose();
        let client = client.map_err(|error| error.in_system(name))?;
        layout::check(name, spec)?;
        Ok(Self {
            name: name.to_owned(),
            topology: topology(spec, client),
            spec: spec.clone(),
            client,
            lifecycle: Lifecycle::default(),
            earlier: BTreeMap::new(),
            layout_state: None,
            members: Mutex::new(Members::new(spec)),
            status_probe: client.and_then(|client| client.status_probe).map(|create| create()),
            driver: None,
            terms: Mutex::default(),
        })
    }

    /// Sets how nodes are started and stopped.
    #[must_use]
    pub const fn with_lifecycle(mut self, lifecycle: Lifecycle) -> Self {
        self.lifecycle = lifecycle;
        self
    }

    fn layout_state(&self) -> Result<&Layout, SystemError> {
        let missing = || SystemError::NotLaidOut(self.name.clone());
        self.layout_state.as_ref().ok_or_else(missing)
    }

    fn built_in_client(&self, loads: &[LoadSpec]) -> Result<Arc<dyn OpClient>, SystemError> {
        let layout_state = self.layout_state()?;
        let no_client = || SystemError::Invalid(format!("system {} has no client; set `client`", self.name));
        let client = self.client.ok_or_else(no_client)?;
        let tls = layout::tls(&self.spec)?;
        let nodes: Vec<ClientNode> = self
            .topology
            .nodes
            .iter()
            .filter_map(|node| {
                let name: NodeName = node.name.clone();
                Some(ClientNode {
                    address: *layout_state.client_links.get(&name)?,
                    peer_address: Some(layout_state.nodes.get(&name)?.client_address),
                    tls: tls.clone(),
                    name,
                })
            })
            .collect();
        let requested: Vec<RequestSpec> = loads.iter().filter_map(|load| load.request.clone()).collect();
        if requested.array_windows().any(|[a, b]| !a.is_same_request(b)) {
            return Err(SystemError::Invalid(format!(
                "the loads on system {} define different requests, but its client supports only one; make them \
                 equal",
                self.name
            )));
        }
        let options = requested.into_iter().next().unwrap_or_default();
        Ok((client.open)(nodes, &options))
    }
}

/// Builds the topology: nodes in numeric order and, if the system reports leadership, each group on all nodes.
fn topology(spec: &CommandSpec, client: Option<&ClientInfo>) -> Topology {
    let mut nodes: Vec<TopologyNode> = spec
        .nodes
        .iter()
        .map(|(name, zone)| TopologyNode {
            name: name.clone(),
            zone: zone.clone(),
        })
        .collect();
    nodes.sort_by_key(|node| (spec.spares.contains(&node.name), node.name.len(), node.name.clone()));
    let groups = if let Some(client) = client.filter(|client| client.status_probe.is_some()) {
        BTreeMap::from([(client.name.to_owned(), spec.nodes.keys().cloned().collect())])
    } else if spec.driver.is_some() {
        // Removed again if the driver turns out to report no roles.
        let groups = crate::driver::groups(spec.shards).into_iter();
        groups
            .map(|group| (group, spec.nodes.keys().cloned().collect()))
            .collect()
    } else {
        BTreeMap::new()
    };
    Topology {
        nodes,
        groups,
        releases: spec.release_names(),
        external: Some(ExternalNodes {
            spares: spec.spares.clone(),
            ..ExternalNodes::default()
        }),
        ..Topology::default()
    }
}

#[async_trait]
impl System for Command {
    fn name(&self) -> &str {
        &self.name
    }

    fn kind(&self) -> &'static str {
        "command"
    }

    fn topology(&self) -> &Topology {
        &self.topology
    }

    fn link_to(&mut self, other: &dyn System) {
        let Some(other) = other.downcast_ref::<Self>() else {
            return;
        };
        let names = other.current_topology().nodes.into_iter().map(|node| node.name);
        let system = OtherSystem {
            nodes: other
                .layout_state()
                .map(|it| it.placeholders.clone())
                .unwrap_or_default(),
            entries: names.filter(|name| other.spec.is_entry(name)).collect(),
        };
        self.earlier.insert(other.name.clone(), system);
    }

    async fn layout(&mut self, backend: &dyn Backend, dir: &Path) -> Result<(), SystemError> {
        if let Some(pods) = &self.spec.pods {
            backend.orchestrator()?.attach(pods).await?;
        }
        // The owner of a shared network prepares it for all systems at once.
        if !backend.network()?.is_shared() {
            self.earlier.clear();
            let timeout = self.lifecycle.start_timeout();
            let prepared = prepare_network(backend, &[(&self.name, &self.spec)], timeout).await;
            prepared.map_err(|error| SystemError::context(format!("system `{}`", self.name), error))?;
        }
        let earlier = std::mem::take(&mut self.earlier);
        let layout_state = layout::lay_out(&self.name, &self.spec, &self.topology, backend, dir, earlier).await?;
        self.layout_state = Some(layout_state);
        self.start_driver(backend, dir).await
    }

    fn port_names(&self) -> Vec<String> {
        let mut names = self.spec.port_names();
        names.sort();
        names
    }

    fn node_spec(&self, node: &str) -> Result<NodeSpec, SystemError> {
        self.start_spec(node)
    }

    fn current_topology(&self) -> Topology {
        lock(&self.members).restrict(self.topology.clone())
    }

    fn operator(&self) -> Result<&dyn Operator, Unsupported> {
        match !self.spec.is_attached() {
            true => Ok(self),
            false => Err(Unsupported::new(&self.name, "commands in existing containers")),
        }
    }

    fn releases(&self) -> Result<&dyn Releases, Unsupported> {
        match self.spec.releases.is_empty() {
            true => Err(Unsupported::new(&self.name, "releases")),
            false => Ok(self),
        }
    }

    async fn observe(&self, node: &str) -> Option<NodeStatus> {
        let request = async {
            match &self.driver {
                Some(driver) => driver.status(node).await,
                None => self.status_probe.as_ref()?.status(self.direct_address(node)?).await,
            }
        };
        let mut status = tokio::time::timeout(OBSERVE_TIMEOUT, request).await.ok()??;
        for group in &mut status.groups {
            lock(&self.terms)
                .entry(group.group.clone())
                .or_default()
                .fill(node, group);
        }
        Some(status)
    }

    fn workload(&self, loads: &[LoadSpec], context: WorkloadContext) -> Result<Box<dyn Workload>, SystemError> {
        let client = match self.driver_client(loads) {
            Some(client) => client,
            None => self.built_in_client(loads)?,
        };
        lock(&self.members).set_client(&client);
        let classes = Vec::from_iter(loads.iter().map(|load| load.class));
        if let Some(text) = self.driver.as_ref().and_then(|it| it.unused_features(&classes)) {
            let (at, kind) = (context.clock.now(), HarnessKind::Unconfirmed);
            context.recorder.record(Event::Harness(HarnessEvent { at, kind, text }));
        }
        let config = ItemConfig {
            system: self.name.clone(),
            number: context.number,
            loads: loads.to_vec(),
            client,
            labels: BTreeMap::new(),
            recorder: context.recorder,
            clock: context.clock,
            streams: context.streams,
        };
        Ok(match loads.iter().any(|load| load.class == Class::Send) {
            true => Box::new(MessagingWorkload::new(Broker::new(config)?)?),
            false => Box::new(ItemWorkload::new(config)?),
        })
    }

    fn endpoints(&self) -> &dyn Endpoints {
        self
    }

    fn sampler(self: Arc<Self>) -> Option<Arc<dyn Sampler>> {
        Some(self)
    }

    fn scaling(&self) -> Result<&dyn Scaling, Unsupported> {
        Ok(self)
    }

    fn driver(&self) -> Option<&Driver> {
        self.driver.as_deref()
    }

    fn extra_capabilities(&self) -> Vec<Capability> {
        let observe = (!self.topology.groups.is_empty()).then_some(capability::OBSERVE);
        let operations = &self.spec.operations;
        observe
            .into_iter()
            .chain(self.spec.driver.as_ref().map(|_| capability::SESSIONS))
            .chain(operations.switchover.as_ref().map(|_| capability::LEADER_TRANSFER))
            .chain(operations.remove_member.as_ref().map(|_| capability::REMOVE_MEMBERS))
            .chain(self.spec.disk.map(|_| Capability::VOLATILE_DISK))
            .chain(self.spec.disk.map(|_| Capability::FUSE_DISK))
            // Whether the host has namespaces is checked with the other requirements of a plan.
            .chain([Capability::PACKETS])
            .collect()
    }
}

impl Endpoints for Command {
    fn direct_address(&self, node: &str) -> Option<SocketAddr> {
        Some(self.layout_state.as_ref()?.nodes.get(node)?.client_listen)
    }

    fn client_links(&self) -> ClientLinks {
        let addresses = self.layout_state.as_ref().map(|it| it.client_links.clone());
        ClientLinks {
            addresses: addresses.unwrap_or_default(),
            labels: BTreeMap::new(),
        }
    }
}

impl Sampler for Command {
    fn spawn_samplers(
        self: Arc<Self>,
        recorder: &Recorder,
        clock: RunClock,
        _interval: std::time::Duration,
        stop: &tokio::sync::watch::Receiver<bool>,
        tasks: &mut tokio::task::JoinSet<()>,
    ) {
        let Some(driver) = self.driver.clone() else { return };
        let (recorder, mut stop) = (recorder.clone(), stop.clone());
        tasks.spawn(async move {
            tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => {}
                () = driver.record_delays(&self.name, &recorder, clock) => {}
            }
            driver.stop();
        });
    }
}

impl Scaling for Command {
    fn set_member(&self, node: &str, is_member: bool) -> Result<(), SystemError> {
        match is_member {
            true => self.join(node, node, ""),
            false => self.leave(node),
        }
    }
}
