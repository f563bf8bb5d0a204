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
//! - `client`: the workload's client; `cohorts`: its protocol versions; `wire`: its conversions.
//! - `group_chat`, `contacts`, `inbox`: client calls for groups, address books, and conversation lists, receipts and
//!   presence.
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

pub(crate) mod app_fault;
mod attach;
mod backups;
mod client;
mod cohorts;
mod contacts;
mod digests;
mod discovery;
mod edge;
mod gateways;
mod group_chat;
mod inbox;
mod layout;
mod layout_context;
mod logins;
mod nodes;
mod operations;
mod progress;
mod releases;
mod samplers;
mod settings;
mod shard_map;
mod status;
mod status_page;
mod tools;
mod verification;
mod wipe;
mod wire;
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
use firedrill_backend::{Backend, Capability, Endpoint, LinkId, NodeSpec};
use firedrill_core::{
    base::RunClock,
    history::NodeStatus,
    target::{NodeName, Topology},
};
use firedrill_system::capability;
use firedrill_workload::{LoadSpec, Workload};
use target_service::{
    client::{ChannelOptions, Channels, Client, DiscoveryServiceClient},
    node::Protocols,
};

use self::app_fault::AppFault;
use self::{
    attach::Attachment,
    backups::MessagingBackups,
    client::{ChatOverGrpc, EntryPoint},
    edge::EdgeLayout,
    gateways::GatewayStatusClient,
    layout::Layout,
    shard_map::ConversationShards,
    status_page::StatusPagePoller,
    tools::InBandTools,
    verification::ProviderSettings,
};
use crate::workload::{ChatConfig, ChatWorkload, ClientGroup, client::ChatClient};
use firedrill::scenario::SystemInfo;
use firedrill_fault::{BoxError, FaultContext, Toggle};
use firedrill_system::{
    AcceptedOperation, AdminOperation, BackupApi, Backups, ClientLinks, Endpoints, Leadership, Lifecycle, Membership,
    OperationProgress, OperatorTools, Releases, Sampler, Startup, System, SystemError, SystemSpec, Unsupported,
    WipeOutcome, WorkloadContext,
};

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

/// Timeout for a status query.
const OBSERVE_TIMEOUT: Duration = Duration::from_millis(300);

/// The messaging service as a system under test.
pub struct Messaging {
    name: String,
    spec: MessagingSpec,
    seed: u64,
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
    status_page: Option<StatusPagePoller>,
    gateway_status: GatewayStatusClient,
    /// Client for the discovery service's direct address, if there is one.
    discovery: Option<DiscoveryServiceClient>,
    /// The address of another system's discovery service, if this system uses it.
    host_discovery: Option<SocketAddr>,
    /// Operator tools that use the same network path as users.
    tools: Option<InBandTools>,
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
    fn client(&self, channels: Channels, direct: &Client, protocols: Protocols) -> Arc<ChatOverGrpc> {
        let client = Client::new(channels).with_protocols(protocols);
        self.client_for(EntryPoint::Nodes(client), direct)
    }

    fn client_for(&self, entry_point: EntryPoint, direct: &Client) -> Arc<ChatOverGrpc> {
        Arc::new(ChatOverGrpc::new(entry_point, direct.clone(), self))
    }

    /// Creates the reader that never refreshes its shard map, if the spec asks for one. It uses the first client
    /// group's links.
    fn stale_reader(&self, layout_state: &Layout, direct: &Client) -> Option<Arc<dyn ChatClient>> {
        let (_, addresses) = layout_state
            .client_links
            .iter()
            .next()
            .filter(|_| self.spec.settings.stale_reader == Some(true))?;
        let channels = Channels::new(addresses.clone(), ChannelOptions::default());
        let entry_point = EntryPoint::Nodes(Client::new(channels));
        let client = ChatOverGrpc::new(entry_point, direct.clone(), self);
        Some(Arc::new(client.with_frozen_shard_map()))
    }

    fn discovery(&self) -> Result<&DiscoveryServiceClient, SystemError> {
        self.discovery
            .as_ref()
            .ok_or_else(|| SystemError::Invalid("the system has no discovery service".to_owned()))
    }

    /// Returns the code provider's settings: those of an active fault, or else those of the spec.
    fn provider_settings(&self, app_fault: &AppFault, on: bool) -> ProviderSettings {
        match (app_fault, on) {
            (AppFault::Verification { delay, failing }, true) => ProviderSettings {
                delay: *delay,
                failing: *failing,
            },
            _ => ProviderSettings {
                delay: Duration::from_millis(
                    self.spec
                        .settings
                        .verification
                        .as_ref()
                        .map_or(0, VerificationEntry::delay_ms),
                ),
                failing: false,
            },
        }
    }

    fn labels(&self, group: &str, cohort: Option<cohorts::Cohort<'_>>) -> BTreeMap<String, String> {
        let zone = (!self.spec.zones.is_empty()).then(|| ("zone".to_owned(), group.to_owned()));
        let cohort = cohort.map(|(name, _)| ("cohort".to_owned(), name.clone()));
        zone.into_iter().chain(cohort).collect()
    }

    /// Like [`Self::clients`], but each group connects through its own gateway pool.
    fn through_gateways(&self, edge: &EdgeLayout, direct: &Client) -> (Vec<ClientGroup>, Option<Arc<ChatOverGrpc>>) {
        let client = |group: &str| {
            let entry_point = EntryPoint::Gateways(edge.gateway_pool(group)?);
            Some(self.client_for(entry_point, direct))
        };
        let all = layout::client_groups(&self.spec);
        let groups = all.iter().filter_map(|group| {
            Some(ClientGroup {
                labels: self.labels(group, None),
                home: zones::home_shards(&self.spec, group),
                client: client(group)?,
                devices: client(group)?,
            })
        });
        (groups.collect(), all.first().and_then(|group| client(group)))
    }

    /// Creates the clients of each user group, and a reader that shares the first group's links.
    fn clients(&self, layout_state: &Layout, direct: &Client) -> (Vec<ClientGroup>, Option<Arc<ChatOverGrpc>>) {
        if let Some(edge) = &layout_state.edge {
            return self.through_gateways(edge, direct);
        }
        let mut reader = None;
        // A cohort appears several times in the assignment cycle, but gets only one pair of clients per zone.
        let mut shared_clients = BTreeMap::new();
        let mut groups = Vec::new();
        for cohort in cohorts::assignment_cycle(&self.spec.settings) {
            let name = cohort.map_or("", |(name, _)| name.as_str());
            for (group, addresses) in &layout_state.client_links {
                let (client, devices) = shared_clients.entry((group.as_str(), name)).or_insert_with(|| {
                    let channels = || Channels::new(addresses.clone(), ChannelOptions::default());
                    let (channels, devices) = (channels(), channels());
                    let protocols = cohorts::protocols(cohort);
                    let client = |channels| self.client(channels, direct, protocols);
                    reader.get_or_insert_with(|| client(channels.clone()));
                    (client(channels), client(devices))
                });
                groups.push(ClientGroup {
                    labels: self.labels(group, cohort),
                    home: zones::home_shards(&self.spec, group),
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
        let site = layout_context::LayoutContext {
            system: &self.name,
            program: &program,
            dir,
            seed: self.seed,
            host_discovery: self.host_discovery,
        };
        let layout_state = if self.attaches {
            attach::lay_out(&self.spec, &self.topology, backend).await?
        } else {
            layout::lay_out(&site, &self.spec, &self.topology, backend).await?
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
        self.direct = Some(direct);
        if let Some(edge) = &layout_state.edge {
            let discovery = DiscoveryServiceClient::new(&edge.directory.to_string(), discovery::REQUEST_TIMEOUT);
            self.discovery = Some(discovery.for_service(&edge.service));
            self.gateway_status = GatewayStatusClient::new(&edge.gateways);
        }
        let status_page = layout_state.edge.as_ref().and_then(|edge| edge.page);
        self.status_page = status_page.map(StatusPagePoller::new);
        let first = layout::client_groups(&self.spec).into_iter().next();
        self.tools = first.and_then(|group| InBandTools::for_group(&layout_state, &group));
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
        let layout_state = self.layout_state()?;
        let direct = self
            .direct
            .as_ref()
            .ok_or_else(|| SystemError::Invalid("no direct client for the nodes".to_owned()))?;
        let stale_reader = self.stale_reader(layout_state, direct);
        let (groups, reader) = self.clients(layout_state, direct);
        let workload = ChatWorkload::new(ChatConfig {
            system: self.name.clone(),
            number: context.number,
            loads: loads.to_vec(),
            groups,
            reader: reader.ok_or_else(|| SystemError::Invalid("no client has a link to the nodes".to_owned()))?,
            stale_reader,
            login_per_s: self.spec.settings.login_limit.map(|rate| rate.per_s()),
            phone_suffix: self.attachment.phone_suffix.clone(),
            recorder: context.recorder,
            clock: context.clock,
            streams: context.streams,
        });
        Ok(Box::new(workload?))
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
            self.spec
                .settings
                .verification
                .is_some()
                .then_some(app_fault::VERIFICATION),
            self.spec.settings.gateways.is_some().then_some(app_fault::DISCOVERY),
            login_limit.then_some(app_fault::LOGIN_LIMIT),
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
            discovery::wait_until_listed(discovery, self.topology.gateways.len(), clock).await?;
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

#[async_trait]
impl Toggle for AppFault {
    async fn set(&self, context: &FaultContext, on: bool) -> Result<String, BoxError> {
        let (system, direct) = admin_client(context)?;
        Ok(match self {
            Self::Discovery(answer) => discovery::set(system.discovery()?, on.then_some(answer)).await?,
            Self::RampLogins(ramp) => logins::set(direct, system.spec.nodes, on.then_some(ramp)).await?,
            Self::Verification { .. } => verification::set(direct, system.provider_settings(self, on)).await?,
        })
    }

    async fn verify(&self, context: &FaultContext, on: bool) -> Result<String, BoxError> {
        let (system, direct) = admin_client(context)?;
        Ok(match self {
            Self::Discovery(answer) => discovery::verify(system.discovery()?, on.then_some(answer)).await?,
            Self::RampLogins(ramp) => logins::verify(direct, system.spec.nodes, on.then_some(ramp)).await?,
            Self::Verification { .. } => verification::verify(direct, system.provider_settings(self, on)).await?,
        })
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
        tools.reach().await
    }
}
