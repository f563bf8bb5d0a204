//! The bundled messaging service. Each node is a child process of this binary, and clients connect through links.
//!
//! - `settings`: scenario keys and the plan.
//! - `layout`: ports, links and node configuration files.
//! - `attach`: uses a cluster that is already running.
//! - `discovery`: faults of the discovery service.
//! - `gateways`: gateway status and health.
//! - `edge`: layout of the gateways and the discovery service.
//! - `status_page`: layout and polling of the status page.
//! - `samplers`: records the status of the edge throughout a run.
//! - `client`: the workload's client; `cohorts`: its protocol versions; `wire`: its conversions; `grpc`: its transport.
//! - `operations`: starts and aborts admin operations; `progress`: polls them.
//! - `nodes`: requests to all nodes, and their configuration files.
//! - `logins`: the login rate limit fault.
//! - `backups`: backup and restore.
//! - `releases`: the release that a node runs.
//! - `wipe`: wipes a node's data directory.
//! - `verification`: faults of the verification code provider.
//! - `shard_map`: the current shard of each conversation; `zones`: zone affinity of shards.
//! - `status`: converts node status to history types; `digests`: the replicas' final state.
//! - `tools`: in-band operator access.

mod attach;
mod backups;
pub(crate) mod client;
mod cohorts;
mod digests;
mod discovery;
mod edge;
mod gateways;
pub(crate) mod grpc;
mod layout;
mod logins;
mod nodes;
mod operations;
mod progress;
mod releases;
mod samplers;
mod settings;
pub(crate) mod shard_map;
mod status;
mod status_page;
mod tools;
mod verification;
mod wipe;
pub(crate) mod wire;
mod zones;

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use firedrill::scenario::SystemInfo;
use firedrill_backend::{Backend, Capability, Endpoint, LinkId, NodeSpec};
use firedrill_core::{
    base::RunClock,
    history::NodeStatus,
    target::{NodeName, Topology},
};
use firedrill_fault::{BoxError, FaultContext};
use firedrill_system::{
    AcceptedOperation, AdminOperation, BackupApi, Backups, ClientLinks, Endpoints, Leadership, Lifecycle, Membership,
    OperationProgress, OperatorTools, Releases, Sampler, Startup, System, SystemError, SystemSpec, Unsupported,
    WipeOutcome, WorkloadContext, capability,
};
use firedrill_workload::{LoadSpec, Workload, messaging::MessagingWorkload};
use target_service::client::{ChannelOptions, Channels, Client, DiscoveryServiceClient, EdgeClient};

use self::{
    attach::Attachment,
    backups::MessagingBackups,
    client::ServiceClient,
    gateways::GatewayStatusClient,
    grpc::{EntryPoint, Grpc},
    layout::Layout,
    shard_map::ConversationShards,
};
use crate::workload::{ChatConfig, ChatService, ClientGroup, client::ChatClient};

pub use self::settings::*;

/// The hidden subcommand that makes this binary run a node.
pub const NODE_COMMAND: &str = "__node";

/// The port on which a node in a container of the image `firedrill:local` serves clients.
pub const CLIENT_PORT: u16 = 7420;

/// The value of `kind` in scenarios.
pub const KIND: &str = "messaging";

firedrill::register_system!(
    MessagingEntry,
    SystemInfo {
        name: KIND,
        description: "the replicated messaging service bundled with firedrill",
        loads: crate::workload::LOADS,
        build,
        describe: |spec| spec
            .kind
            .settings()
            .map_or_else(|| KIND.to_owned(), |spec: MessagingSpec| spec.to_string()),
        node_main: Some(run_node),
    }
);

fn build(spec: &SystemSpec, seed: u64, program: Option<PathBuf>) -> Result<Box<dyn System>, SystemError> {
    let invalid = || {
        SystemError::Invalid(format!(
            "the plan of system {} is not valid for this version",
            spec.name
        ))
    };
    let system = Messaging::new(&spec.name, &spec.kind.settings().ok_or_else(invalid)?, seed)?;
    Ok(Box::new(Messaging {
        program,
        lifecycle: spec.lifecycle,
        attaches: spec.project.is_some(),
        ..system
    }))
}

fn run_node(arguments: &[OsString]) -> Option<ExitCode> {
    let asked = arguments.get(1)? == NODE_COMMAND;
    asked.then(|| target_service::process::run_from_args(arguments[1..].iter().cloned()))
}

/// The system verifies sign-ups through a code provider that can be made to fail.
pub(crate) const VERIFICATION: Capability = Capability::new("verification");
/// The system has a login rate limit that an operator can ramp.
pub(crate) const LOGIN_LIMIT: Capability = Capability::new("login_limit");
/// The system has a gateway discovery service whose answers can be overridden.
pub(crate) const DISCOVERY: Capability = Capability::new("discovery");

/// Timeout for a status query.
const OBSERVE_TIMEOUT: Duration = Duration::from_millis(300);

/// The messaging service as a system under test.
pub struct Messaging {
    name: String,
    spec: MessagingSpec,
    seed: u64,
    /// The directory of the nodes' files, once they are laid out.
    dir: PathBuf,
    /// The program that runs the nodes. Defaults to this binary.
    program: Option<PathBuf>,
    topology: Topology,
    lifecycle: Lifecycle,
    /// Whether the nodes are already running, so that their files and settings are out of reach.
    attaches: bool,
    /// Empty unless it attaches.
    attachment: Attachment,
    layout_state: Option<Layout>,
    /// Client for the nodes' direct addresses, bypassing the links.
    direct: Option<Client>,
    /// Client for the status page, if there is one.
    status_page: Option<EdgeClient>,
    gateway_status: GatewayStatusClient,
    /// Client for the discovery service's direct address, if there is one.
    discovery: Option<DiscoveryServiceClient>,
    /// The address of another system's discovery service, if this system uses it.
    host_discovery: Option<SocketAddr>,
    /// The path of the operators' tools, which is that of the first client group.
    tools: Option<EntryPoint>,
    /// The shard of each conversation, from the newest placement map that a node has reported.
    shard_map: Arc<ConversationShards>,
}

impl Messaging {
    /// Creates the service from `spec`, without allocating or starting anything.
    ///
    /// # Errors
    /// Fails if `spec` has no nodes or no shards, or names an unknown injected bug or node setting.
    pub fn new(name: &str, spec: &MessagingSpec, seed: u64) -> Result<Self, SystemError> {
        layout::check(spec)?;
        Ok(Self {
            name: name.to_owned(),
            topology: layout::topology(spec),
            spec: spec.clone(),
            seed,
            dir: PathBuf::new(),
            program: None,
            lifecycle: Lifecycle::default(),
            attaches: false,
            attachment: Attachment::default(),
            layout_state: None,
            direct: None,
            status_page: None,
            gateway_status: GatewayStatusClient::default(),
            discovery: None,
            host_discovery: None,
            tools: None,
            shard_map: Arc::new(ConversationShards::new(spec.shards())),
        })
    }

    /// Runs the nodes with `program` instead of this binary. It must also handle [`NODE_COMMAND`].
    #[must_use]
    pub fn with_program(self, program: PathBuf) -> Self {
        Self {
            program: Some(program),
            ..self
        }
    }

    fn layout_state(&self) -> Result<&Layout, SystemError> {
        self.layout_state.as_ref().ok_or_else(|| self.not_laid_out())
    }

    fn direct(&self) -> Result<&Client, SystemError> {
        self.direct.as_ref().ok_or_else(|| self.not_laid_out())
    }

    fn config_file(&self, node: &str) -> Result<&Path, SystemError> {
        let layout = self.layout_state()?.nodes.get(node);
        let layout = layout.ok_or_else(|| SystemError::unknown_node(node, &self.name))?;
        let files = layout.files.as_ref();
        Ok(&files
            .ok_or_else(|| Unsupported::new(&self.name, "changes to the files of running containers"))?
            .config)
    }

    /// Returns the system, unless it attaches to nodes on which `feature` would need files.
    fn with_files(&self, feature: &'static str) -> Result<&Self, Unsupported> {
        (!self.attaches)
            .then_some(self)
            .ok_or_else(|| Unsupported::new(&self.name, feature))
    }

    fn not_laid_out(&self) -> SystemError {
        SystemError::NotLaidOut(self.name.clone())
    }

    /// Creates a client with an empty leader cache.
    fn client(&self, entry_point: EntryPoint, direct: &Client, keeps_map: bool) -> Arc<dyn ChatClient> {
        let (shard_map, verified) = (Arc::clone(&self.shard_map), self.spec.settings.verification.is_some());
        ServiceClient::new(Grpc::new(entry_point, direct.clone(), keeps_map), shard_map, verified)
    }

    fn discovery(&self) -> Result<&DiscoveryServiceClient, SystemError> {
        self.discovery
            .as_ref()
            .ok_or_else(|| SystemError::Invalid("the system has no discovery service".to_owned()))
    }

    fn labels(&self, group: &str, cohort: Option<cohorts::Cohort<'_>>) -> BTreeMap<String, String> {
        let zone = (!self.spec.zones.is_empty()).then(|| ("zone".to_owned(), group.to_owned()));
        let cohort = cohort.map(|(name, _)| ("cohort".to_owned(), name.clone()));
        zone.into_iter().chain(cohort).collect()
    }

    /// Creates the clients of each user group, and a reader that shares the first group's links.
    fn clients(&self, layout: &Layout, direct: &Client) -> (Vec<ClientGroup>, Option<Arc<dyn ChatClient>>) {
        let (mut groups, mut reader) = (Vec::new(), None);
        // A cohort appears several times in the assignment cycle, but gets only one pair of clients per zone.
        let mut shared_clients = BTreeMap::new();
        for cohort in cohorts::assignment_cycle(&self.spec.settings) {
            for group in layout::client_groups(&self.spec) {
                let channels = || layout.channels(&group, ChannelOptions::default());
                let client = |channels: Channels| {
                    let entry_point = match layout.edge.as_ref().and_then(|edge| edge.gateway_pool(&group)) {
                        Some(gateways) => EntryPoint::Gateways(gateways),
                        None => EntryPoint::Nodes(Client::new(channels).with_protocols(cohorts::protocols(cohort))),
                    };
                    self.client(entry_point, direct, false)
                };
                let key = (group.clone(), cohort.map(|(name, _)| name));
                let (client, devices) = shared_clients.entry(key).or_insert_with(|| {
                    let shared = channels();
                    reader.get_or_insert_with(|| client(shared.clone()));
                    (client(shared), client(channels()))
                });
                groups.push(ClientGroup {
                    labels: self.labels(&group, cohort),
                    home: zones::home_shards(&self.spec, &group),
                    client: client.clone(),
                    devices: devices.clone(),
                });
            }
        }
        (groups, reader)
    }
}

#[async_trait]
impl System for Messaging {
    fn name(&self) -> &str {
        &self.name
    }

    fn kind(&self) -> &'static str {
        KIND
    }

    fn topology(&self) -> &Topology {
        &self.topology
    }

    fn link_to(&mut self, other: &dyn System) {
        let host = self.spec.settings.discovery_host();
        if host == Some(other.name()) {
            let edge = other
                .downcast_ref::<Self>()
                .and_then(|host| host.layout_state.as_ref()?.edge.as_ref());
            self.host_discovery = edge.map(|edge| edge.directory);
        }
    }

    async fn layout(&mut self, backend: &dyn Backend, dir: &Path) -> Result<(), SystemError> {
        let program = self.program.clone().map_or_else(std::env::current_exe, Ok);
        let program = program.map_err(|e| SystemError::failed("find this binary", e))?;
        let dir = &std::path::absolute(dir).map_err(|e| SystemError::failed("resolve the run directory", e))?;
        let site = layout::LayoutContext {
            system: &self.name,
            backend,
            program: &program,
            dir,
            seed: self.seed,
            host_discovery: self.host_discovery,
        };
        let layout_state = if self.attaches {
            attach::lay_out(&site, &self.spec, &self.topology).await?
        } else {
            layout::lay_out(&site, &self.spec, &self.topology).await?
        };
        let options = ChannelOptions {
            connections_per_node: 1,
            connect_timeout: OBSERVE_TIMEOUT,
            ..ChannelOptions::default()
        };
        let direct = Client::new(Channels::new(layout_state.direct_addresses(), options));
        let direct = direct.with_timeout(OBSERVE_TIMEOUT).traced_under(None);
        if self.attaches {
            self.attachment = attach::survey(&direct, &mut self.topology, &self.shard_map).await?;
        }
        self.dir.clone_from(dir);
        self.direct = Some(direct);
        if let Some(edge) = &layout_state.edge {
            let discovery = DiscoveryServiceClient::new(&edge.directory.to_string(), discovery::REQUEST_TIMEOUT);
            self.discovery = Some(discovery.for_service(&edge.service));
            self.gateway_status = GatewayStatusClient::new(&edge.gateways);
        }
        let status_page = layout_state.edge.as_ref().and_then(|edge| edge.page);
        self.status_page = status_page.map(status_page::client);
        let first = layout::client_groups(&self.spec).into_iter().next();
        self.tools = first.map(|group| tools::path_of(&layout_state, &group));
        self.layout_state = Some(layout_state);
        Ok(())
    }

    fn port_names(&self) -> Vec<String> {
        vec!["client".to_owned(), "peer".to_owned()]
    }

    fn node_spec(&self, node: &str) -> Result<NodeSpec, SystemError> {
        let layout_state = self.layout_state()?;
        let auxiliary = || layout_state.edge.as_ref()?.processes.get(node).cloned();
        let spec = layout_state
            .nodes
            .get(node)
            .map(|layout_state| layout_state.spec.clone())
            .or_else(auxiliary);
        spec.map(|spec| self.lifecycle.apply(spec))
            .ok_or_else(|| SystemError::unknown_node(node, &self.name))
    }

    async fn observe(&self, node: &str) -> Option<NodeStatus> {
        let direct = self.direct.as_ref()?;
        let status = direct.status(layout::node_id(node)?).await.ok()?;
        if let Some(placement) = &status.placement {
            self.shard_map.update(placement);
        }
        Some(status::translate(&status, &self.attachment))
    }

    fn workload(&self, loads: &[LoadSpec], context: WorkloadContext) -> Result<Box<dyn Workload>, SystemError> {
        let (layout_state, direct) = (self.layout_state()?, self.direct()?);
        let first_group = layout_state.client_links.keys().next();
        let stale_reader = first_group
            .filter(|_| self.spec.settings.stale_reader == Some(true))
            .map(|group| {
                let client = Client::new(layout_state.channels(group, ChannelOptions::default()));
                self.client(EntryPoint::Nodes(client), direct, true)
            });
        let (groups, reader) = self.clients(layout_state, direct);
        let service = ChatService::new(ChatConfig {
            system: self.name.clone(),
            number: context.number,
            loads: loads.to_vec(),
            groups,
            reader: reader.ok_or_else(|| SystemError::Invalid("no client has a link to the nodes".to_owned()))?,
            stale_reader,
            login_per_s: self.spec.settings.login_limit.map(|rate| rate.per_s()),
            phone_suffix: self.attachment.phone_suffix.clone(),
            dir: self.dir.clone(),
            recorder: context.recorder,
            clock: context.clock,
            streams: context.streams,
        });
        Ok(Box::new(MessagingWorkload::new(service?)?))
    }

    fn leadership(&self) -> Result<&dyn Leadership, Unsupported> {
        Ok(self)
    }

    fn membership(&self) -> Result<&dyn Membership, Unsupported> {
        Ok(self)
    }

    fn releases(&self) -> Result<&dyn Releases, Unsupported> {
        Ok(self.with_files("releases")?)
    }

    fn backups(&self) -> Result<&dyn Backups, Unsupported> {
        Ok(self.with_files("backups")?)
    }

    fn operator_tools(&self) -> Result<&dyn OperatorTools, Unsupported> {
        Ok(self)
    }

    fn startup(&self) -> &dyn Startup {
        self
    }

    fn endpoints(&self) -> &dyn Endpoints {
        self
    }

    fn sampler(self: Arc<Self>) -> Option<Arc<dyn Sampler>> {
        Some(self)
    }

    fn extra_capabilities(&self) -> Vec<Capability> {
        if self.attaches {
            return vec![capability::OBSERVE, capability::SESSIONS];
        }
        let login_limit = self.spec.settings.has(Protection::LoginLimit);
        let optional = [
            self.spec.settings.verification.is_some().then_some(VERIFICATION),
            self.spec.settings.gateways.is_some().then_some(DISCOVERY),
            login_limit.then_some(LOGIN_LIMIT),
        ];
        let always = [capability::OBSERVE, Capability::VOLATILE_DISK, capability::SESSIONS];
        always.into_iter().chain(optional.into_iter().flatten()).collect()
    }
}

#[async_trait]
impl Startup for Messaging {
    fn auxiliary_processes(&self) -> Vec<NodeName> {
        let edge = self
            .layout_state
            .as_ref()
            .and_then(|layout_state| layout_state.edge.as_ref());
        edge.map(|edge| edge.processes.keys().cloned().collect())
            .unwrap_or_default()
    }

    fn sequential_processes(&self) -> Vec<NodeName> {
        // Naive gateways send their full registry to every peer on start, so they must not all start at once.
        let sequential = self.spec.settings.registry.and_then(|it| it.mode) == Some(RegistryMode::Naive);
        let gateways = self.topology.gateways.iter().filter(|_| sequential);
        gateways.map(|gateway| gateway.name.clone()).collect()
    }

    async fn apply_initial_placement(&self, clock: RunClock) -> Result<(), SystemError> {
        if let Some(discovery) = &self.discovery {
            discovery::wait_until_listed(discovery, self.topology.gateways.len()).await?;
        }
        if !self.spec.has_zone_affinity() {
            return Ok(());
        }
        zones::move_leaders_home(self, &self.spec, clock).await
    }

    async fn health_check(&self, running: &[NodeName]) -> Option<String> {
        let (mut led, mut asked) = (BTreeSet::new(), false);
        for node in running.iter().filter(|name| layout::node_id(name).is_some()) {
            asked = true;
            let groups = self.observe(node).await.into_iter().flat_map(|status| status.groups);
            led.extend(groups.filter(|group| group.leader).map(|group| group.group));
        }
        let leaderless = self.topology.groups.keys().find(|group| !led.contains(*group));
        match leaderless.filter(|_| asked) {
            Some(group) => Some(format!("{group} has no leader")),
            None => self.gateway_status.health_check(running).await,
        }
    }
}

impl Endpoints for Messaging {
    fn direct_address(&self, node: &str) -> Option<SocketAddr> {
        Some(self.layout_state.as_ref()?.nodes.get(node)?.client_listen)
    }

    /// Returns the links of the first zone's clients. There are none if clients connect through gateways.
    fn client_links(&self) -> ClientLinks {
        let first = self
            .layout_state
            .as_ref()
            .and_then(|it| it.client_links.first_key_value());
        let Some((group, links)) = first else {
            return ClientLinks::default();
        };
        let parse = |(id, address): (&u64, &String)| Some((layout::node_name(*id), address.parse().ok()?));
        ClientLinks {
            addresses: links.iter().filter_map(parse).collect(),
            labels: self.labels(group, None),
        }
    }

    fn base_latency(&self, link: &LinkId) -> Duration {
        let zone = |name: &str| {
            let all = self.topology.nodes.iter().chain(&self.topology.gateways);
            all.filter(|it| it.name == name).map(|it| it.zone.clone()).next()
        };
        let from = match &link.from {
            Endpoint::Node(name) => zone(name),
            // Client groups are named after their zone.
            Endpoint::Clients(group) => Some(group.clone()),
        };
        let (Some(from), Some(to)) = (from, zone(&link.to)) else {
            return Duration::ZERO;
        };
        let latencies = self.spec.settings.latency_between_zones.as_ref();
        let ms = |a: &String, b: &String| Some(latencies?.get(a)?.get(b)?.as_millis());
        Duration::from_millis(ms(&from, &to).or_else(|| ms(&to, &from)).unwrap_or(0))
    }
}

#[async_trait]
impl Sampler for Messaging {
    fn spawn_samplers(
        self: Arc<Self>,
        recorder: &firedrill_core::history::Recorder,
        clock: RunClock,
        interval: Duration,
        stop: &tokio::sync::watch::Receiver<bool>,
        tasks: &mut tokio::task::JoinSet<()>,
    ) {
        samplers::spawn(&self, recorder, (clock, interval), stop, tasks);
    }

    async fn record_final_state(&self, recorder: &firedrill_core::history::Recorder, clock: RunClock) {
        if let Some(direct) = &self.direct {
            digests::record(&self.name, direct, &self.attachment, recorder, clock).await;
        }
    }
}

#[async_trait]
impl Leadership for Messaging {
    async fn transfer_leader(&self, group: &str, to: &str) -> Result<(), SystemError> {
        let direct = self.direct()?;
        let (shard, to) = (operations::shard(group)?, operations::id(to)?);
        // Refresh the shard map to learn the current leader.
        direct.refresh_routes().await.map_err(SystemError::other)?;
        let asked = direct.transfer_leader(shard, to).await;
        asked.outcome.map(|_| ()).map_err(SystemError::other)
    }
}

#[async_trait]
impl Membership for Messaging {
    async fn start_operation(&self, request: &AdminOperation) -> Result<AcceptedOperation, SystemError> {
        operations::start(self.direct()?, request).await
    }

    async fn abort_operation(&self, operation: u64) -> Result<String, SystemError> {
        operations::abort(self.direct()?, operation).await
    }

    async fn operation_status(&self, operation: u64) -> Option<OperationProgress> {
        progress::operation_progress(self.direct.as_ref()?, &self.shard_map, operation).await
    }

    async fn wipe(&self, node: &str) -> Result<WipeOutcome, SystemError> {
        wipe::wipe(self.direct()?, self.config_file(node)?.to_owned()).await
    }
}

impl Releases for Messaging {
    fn set_release(&self, node: &str, release: &str) -> Result<(), SystemError> {
        releases::set(self.config_file(node)?, release)
    }
}

impl Backups for Messaging {
    fn api(&self) -> Option<Arc<dyn BackupApi>> {
        let (direct, layout_state) = (self.direct.clone()?, self.layout_state.as_ref()?);
        let nodes = layout_state.nodes.iter();
        let nodes = nodes.filter_map(|(name, node)| Some((name, node.files.as_ref()?)));
        let backup_dirs = nodes.clone().map(|(name, node)| (name.clone(), node.backups.clone()));
        let configs = nodes.map(|(name, node)| (name.clone(), node.config.clone()));
        let (dirs, configs) = (backup_dirs.collect(), configs.collect());
        Some(Arc::new(MessagingBackups { direct, dirs, configs }))
    }
}

fn admin_client(context: &FaultContext) -> Result<(&Messaging, &Client), BoxError> {
    let system: &Messaging = context
        .system()
        .downcast_ref()
        .ok_or("the system is not the messaging service")?;
    Ok((system, system.direct()?))
}

#[async_trait]
impl OperatorTools for Messaging {
    async fn probe_in_band_access(&self) -> Result<String, SystemError> {
        let tools = self.tools.as_ref().ok_or_else(|| self.not_laid_out())?;
        tools::reach(tools).await
    }
}
