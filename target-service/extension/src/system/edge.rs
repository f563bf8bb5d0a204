//! Lays out the edge tier: each zone's gateways and their discovery service.
//!
//! Gateways reach nodes and each other over peer-plane links. Links to the discovery service, and from clients to
//! gateways, are on the client plane. The peer plane can therefore fail while clients stay connected.

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    time::Duration,
};

use firedrill_backend::{Backend, BoxError, Endpoint, LinkId, NodeSpec, Plane, Ready, START_TIMEOUT, StopPolicy};
use firedrill_core::{base::HumanDuration, target::NodeName};
use target_service::{
    client::{ChannelOptions, DiscoveryServiceClient, GatewayPool},
    edge::{ConfigError, DiscoveryConfig, GatewayConfig},
    host,
};

use super::settings::{MessagingSpec, gateway_names, whole_rate};
use super::{
    NODE_COMMAND, SystemError,
    layout_context::{LayoutContext, reserve_addresses},
    status_page::{self, PAGE, PageInputs},
};

/// The process name of the discovery service.
const DISCOVERY: &str = "directory";
/// The clients' timeout for discovery lookups.
const DISCOVERY_TIMEOUT: Duration = Duration::from_millis(500);

/// The layout of the edge processes.
pub(super) struct EdgeLayout {
    /// The spec of each process.
    pub(super) processes: BTreeMap<NodeName, NodeSpec>,
    /// The discovery service's direct address.
    pub(super) directory: SocketAddr,
    /// The system's service name in discovery; empty if it has its own discovery service.
    pub(super) service: String,
    /// The status address of each gateway.
    pub(super) gateways: BTreeMap<NodeName, SocketAddr>,
    /// The status page's address, if there is one.
    pub(super) page: Option<SocketAddr>,
    /// For each client group: the link to the discovery service, and the link for each advertised gateway address.
    client_links: BTreeMap<String, (String, BTreeMap<String, String>)>,
}

/// A gateway with its reserved addresses.
struct GatewayAddresses {
    name: String,
    zone: String,
    clients: SocketAddr,
    peers: SocketAddr,
}

impl EdgeLayout {
    /// Returns the gateway pool for a client group.
    pub(super) fn gateway_pool(&self, group: &str) -> Option<GatewayPool> {
        let (directory, addresses) = self.client_links.get(group)?;
        let directory = DiscoveryServiceClient::new(directory, DISCOVERY_TIMEOUT).for_service(&self.service);

        let gateway_pool = GatewayPool::new(directory, group, ChannelOptions::default(), host::clock());
        Some(gateway_pool.with_address_map(addresses.clone()))
    }
}

/// Validates the gateway settings of `spec` before any resources are allocated.
pub(super) fn check(spec: &MessagingSpec) -> Result<(), SystemError> {
    if spec.settings.gateways.is_none() {
        return Ok(());
    }
    let at = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
    let reserved = GatewayAddresses {
        name: "gw".to_owned(),
        zone: String::new(),
        clients: at,
        peers: at,
    };
    let one = |name: &str| BTreeMap::from([(name.to_owned(), at.to_string())]);
    gateway_config(spec, 0, &reserved, (at, ""), &one("1"), &one("gw"))?;
    discovery_config(spec, at).map(drop)
}

/// Reserves ports, opens links and writes configuration files for the edge tier. `nodes` has the nodes' client
/// addresses.
pub(super) async fn lay_out(
    site: &LayoutContext<'_>,
    spec: &MessagingSpec,
    groups: impl IntoIterator<Item = String>,
    nodes: &BTreeMap<u64, (NodeName, SocketAddr)>,
    backend: &dyn Backend,
) -> Result<EdgeLayout, SystemError> {
    let failed_to = |what: &str, e: BoxError| SystemError::failed(what, e).in_system(site.system);
    let names = gateway_names(&spec.zones, spec.settings.gateways.unwrap_or(0));
    let mut processes = BTreeMap::new();
    let (directory, service) = if let Some(host) = spec.settings.discovery_host() {
        let missing = || {
            failed_to(
                "find its discovery service",
                format!("{host} was laid out without one").into(),
            )
        };
        (site.host_discovery.ok_or_else(missing)?, site.system)
    } else {
        let (listens, _) = reserve_addresses(site.system, DISCOVERY, backend).await?;
        let text = discovery_config(spec, listens)?;
        let process_spec = process(site, DISCOVERY, "", "directory", &text, vec![listens])?;
        processes.insert(DISCOVERY.to_owned(), process_spec);
        (listens, "")
    };
    let (page_listens, _) = reserve_addresses(site.system, PAGE, backend).await?;
    let mut reserved = Vec::with_capacity(names.len());
    for (name, zone) in names {
        let (clients, peers) = reserve_addresses(site.system, &name, backend).await?;
        reserved.push(GatewayAddresses {
            name,
            zone,
            clients,
            peers,
        });
    }
    let open = async |link, to| {
        backend
            .network()?
            .open_link(link, to)
            .await
            .map_err(|e| failed_to("open a link", e.into()))
    };

    let mut page = None;
    if let Some(page_spec) = &spec.settings.status_page {
        let data_dir = std::path::absolute(site.dir).map_err(|e| failed_to("resolve the run directory", e.into()))?;
        let page_inputs = PageInputs {
            data_dir: data_dir.join(PAGE).join("data"),
            listen: page_listens,
            directory,
            service: service.to_owned(),
            nodes: nodes
                .iter()
                .map(|(id, (_, at))| (id.to_string(), at.to_string()))
                .collect(),
            gateways: reserved
                .iter()
                .map(|it| (it.name.clone(), it.peers.to_string()))
                .collect(),
        };
        let text = status_page::text(spec, page_spec, &page_inputs)?;
        let process_spec = process(site, PAGE, "", "status-page", &text, vec![page_listens])?;
        processes.insert(PAGE.to_owned(), process_spec);
        page = Some(page_listens);
    }
    for gateway in &reserved {
        let mut to_nodes = BTreeMap::new();
        for (id, (node, listens)) in nodes {
            let dial = open(LinkId::between(&gateway.name, node), *listens).await?;
            to_nodes.insert(id.to_string(), dial.to_string());
        }
        let mut to_gateways = BTreeMap::new();
        for other in &reserved {
            let dial = if other.name == gateway.name {
                other.peers
            } else {
                open(LinkId::between(&gateway.name, &other.name), other.peers).await?
            };
            to_gateways.insert(other.name.clone(), dial.to_string());
        }
        let link = LinkId {
            from: Endpoint::Node(gateway.name.clone()),
            to: DISCOVERY.to_owned(),
            plane: Plane::Client,
        };
        let dial = open(link, directory).await?;
        let text = gateway_config(spec, site.seed, gateway, (dial, service), &to_nodes, &to_gateways)?;
        let listens = vec![gateway.clients, gateway.peers];
        let process_spec = process(site, &gateway.name, &gateway.zone, "gateway", &text, listens)?;
        processes.insert(gateway.name.clone(), process_spec);
    }

    let mut client_links = BTreeMap::new();
    for group in groups {
        let to_discovery = open(LinkId::clients(&group, DISCOVERY), directory).await?;
        let mut addresses = BTreeMap::new();
        for gateway in &reserved {
            let dial = open(LinkId::clients(&group, &gateway.name), gateway.clients).await?;
            addresses.insert(gateway.clients.to_string(), dial.to_string());
        }
        client_links.insert(group, (to_discovery.to_string(), addresses));
    }
    Ok(EdgeLayout {
        processes,
        directory,
        service: service.to_owned(),
        gateways: reserved
            .into_iter()
            .map(|gateway| (gateway.name, gateway.peers))
            .collect(),
        page,
        client_links,
    })
}

/// Writes a process's configuration file and returns its spec.
fn process(
    site: &LayoutContext<'_>,
    name: &str,
    zone: &str,
    role: &str,
    text: &str,
    listens: Vec<SocketAddr>,
) -> Result<NodeSpec, SystemError> {
    let failed_to = |what: &str, e: BoxError| SystemError::failed(what, e).in_system(site.system);
    let dir = std::path::absolute(site.dir).map_err(|e| failed_to("resolve the run directory", e.into()))?;
    let dir = dir.join(name);
    std::fs::create_dir_all(&dir).map_err(|e| failed_to(&format!("create {}", dir.display()), e.into()))?;
    let file = dir.join(format!("{role}.toml"));
    std::fs::write(&file, text).map_err(|e| failed_to(&format!("write {}", file.display()), e.into()))?;
    Ok(NodeSpec {
        name: name.to_owned(),
        zone: zone.to_owned(),
        image: None,
        program: site.program.to_owned(),
        args: arguments(role, &file),
        env: BTreeMap::new(),
        dir,
        disk: None,
        listens,
        ready: Ready::Line("ready".to_owned()),
        start_timeout: START_TIMEOUT,
        stop: StopPolicy::default(),
    })
}

fn arguments(role: &str, file: &Path) -> Vec<String> {
    let args = [NODE_COMMAND, role, "--config"];
    let args = args.into_iter().map(str::to_owned);
    args.chain([file.display().to_string()]).collect()
}

fn invalid_config(error: ConfigError) -> SystemError {
    SystemError::context("invalid gateway configuration", error)
}

fn discovery_config(spec: &MessagingSpec, listen: SocketAddr) -> Result<String, SystemError> {
    let (ttl, negative) = spec.discovery().ttls_ms();
    let mut text = format!("listen = \"{listen}\"\nttl_ms = {ttl}\nnegative_ttl_ms = {negative}\n");
    if let Some(answers) = spec.discovery().capacity.as_ref().map(whole_rate) {
        let _ = writeln!(text, "answers_per_second = {answers}");
    }
    for (name, guest) in &spec.guests {
        let (ttl, negative) = guest.ttls_ms();
        let _ = writeln!(text, "[guests.{name}]\nttl_ms = {ttl}\nnegative_ttl_ms = {negative}");
    }
    DiscoveryConfig::parse(&text).map_err(invalid_config)?;
    Ok(text)
}

fn gateway_config(
    spec: &MessagingSpec,
    seed: u64,
    reserved: &GatewayAddresses,
    (directory, service): (SocketAddr, &str),
    nodes: &BTreeMap<String, String>,
    all: &BTreeMap<String, String>,
) -> Result<String, SystemError> {
    let GatewayAddresses {
        name,
        zone,
        clients,
        peers,
    } = reserved;
    let (discovery, registry) = (spec.discovery(), spec.settings.registry.unwrap_or_default());
    let (rule, mode) = (
        discovery.health_rule.unwrap_or_default().as_str(),
        registry.mode.unwrap_or_default().as_str(),
    );
    let over = discovery.admit_over.map_or(0, HumanDuration::as_millis);
    let mut text = format!(
        "name = \"{name}\"\nzone = \"{zone}\"\nclient_listen = \"{clients}\"\npeer_listen = \"{peers}\"\n\
         directory = \"{directory}\"\nservice = \"{service}\"\n\
         health_rule = \"{rule}\"\nadmit_over_ms = {over}\nseed = {seed}\n"
    );
    let _ = write!(text, "registry = {{ mode = \"{mode}\"");
    for (key, value) in [("members", registry.members), ("queue", registry.queue)] {
        if let Some(value) = value {
            let _ = write!(text, ", {key} = {value}");
        }
    }
    text.push_str(" }\n");
    for (table, entries) in [("nodes", nodes), ("gateways", all)] {
        let _ = writeln!(text, "[{table}]");
        for (key, address) in entries {
            let _ = writeln!(text, "\"{key}\" = \"{address}\"");
        }
    }
    GatewayConfig::parse(&text).map_err(invalid_config)?;
    Ok(text)
}
