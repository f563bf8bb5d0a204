//! Lays out the edge tier: each zone's gateways and their discovery service.
//!
//! Gateways reach nodes and each other over peer-plane links. Links to the discovery service, and from clients to
//! gateways, are on the client plane. The peer plane can therefore fail while clients stay connected.

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use firedrill_backend::{Endpoint, LinkId, NodeSpec, Plane};
use firedrill_core::{base::HumanDuration, target::NodeName};
use target_service::{
    client::{ChannelOptions, DiscoveryServiceClient, GatewayPool},
    edge::{DiscoveryConfig, GatewayConfig, PAGE_INJECTED_BUG, PageConfig},
    host,
    node::ConfigError,
};

use super::{
    SystemError,
    layout::{LayoutContext, client_groups, node_name},
    settings::{MessagingSpec, gateway_names, whole_rate},
};

/// The process name of the discovery service.
const DISCOVERY: &str = "directory";
/// The process name of the status page.
const PAGE: &str = "status-page";
/// Default backlog that the status page still treats as healthy.
const BACKLOG_THRESHOLD: u64 = 500;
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
    let tables = tables(&[(1, at)].into(), &[("gw", at)].into());
    gateway_config(spec, 0, ("gw", "", [at; 2]), (at, ""), &tables)?;
    discovery_config(spec, at).map(drop)
}

/// Reserves ports, opens links and writes configuration files for the edge tier. `nodes` has the nodes' client
/// addresses.
pub(super) async fn lay_out(
    site: &LayoutContext<'_>,
    spec: &MessagingSpec,
    nodes: &BTreeMap<u64, SocketAddr>,
) -> Result<EdgeLayout, SystemError> {
    let mut processes = Vec::new();
    let (directory, service) = if let Some(host) = spec.settings.discovery_host() {
        let missing = || site.failed_to("find its discovery service", format!("{host} was laid out without one"));
        (site.host_discovery.ok_or_else(missing)?, site.system)
    } else {
        let [listen, _] = site.reserve(DISCOVERY).await?;
        let text = discovery_config(spec, listen)?;
        processes.push(site.process(DISCOVERY, "", Some("directory"), &text, &[listen])?);
        (listen, "")
    };
    let [page, _] = site.reserve(PAGE).await?;
    let mut reserved = Vec::new();
    for (name, zone) in gateway_names(&spec.zones, spec.settings.gateways.unwrap_or(0)) {
        let listen = site.reserve(&name).await?;
        reserved.push((name, zone, listen));
    }
    let peers: BTreeMap<_, _> = reserved.iter().map(|(name, _, at)| (name.as_str(), at[1])).collect();
    if let Some(entry) = &spec.settings.status_page {
        // None of the page's connections go through links, so that it can report an outage without sharing it.
        let (shards, data_dir) = (spec.shards(), site.dir.join(PAGE).join("data"));
        let mut text = format!(
            "listen = \"{page}\"\ndirectory = \"{directory}\"\nshards = {shards}\nbacklog_threshold = {}\n\
             service = \"{service}\"\ndata_dir = \"{}\"\n",
            entry.backlog_threshold.unwrap_or(BACKLOG_THRESHOLD),
            data_dir.display()
        );
        if spec.settings.bugs().any(|bug| bug == PAGE_INJECTED_BUG) {
            let _ = writeln!(text, "inject_bug = \"{PAGE_INJECTED_BUG}\"");
        }
        let text = checked(text + &tables(nodes, &peers), PageConfig::parse)?;
        processes.push(site.process(PAGE, "", Some("status-page"), &text, &[page])?);
    }
    for (name, zone, listen) in &reserved {
        let (mut to_nodes, mut to_gateways) = (BTreeMap::new(), peers.clone());
        for (id, at) in nodes {
            to_nodes.insert(*id, site.link(LinkId::between(name, &node_name(*id)), *at).await?);
        }
        for (other, _, at) in &reserved {
            if other != name {
                to_gateways.insert(other, site.link(LinkId::between(name, other), at[1]).await?);
            }
        }
        let link = LinkId {
            from: Endpoint::Node(name.clone()),
            to: DISCOVERY.to_owned(),
            plane: Plane::Client,
        };
        let (discovery, tables) = (
            (site.link(link, directory).await?, service),
            tables(&to_nodes, &to_gateways),
        );
        let text = gateway_config(spec, site.seed, (name, zone, *listen), discovery, &tables)?;
        processes.push(site.process(name, zone, Some("gateway"), &text, listen)?);
    }
    let mut client_links = BTreeMap::new();
    for group in client_groups(spec) {
        let to_discovery = site.link(LinkId::clients(&group, DISCOVERY), directory).await?;
        let mut addresses = BTreeMap::new();
        for (name, _, [at, _]) in &reserved {
            let dial = site.link(LinkId::clients(&group, name), *at).await?;
            addresses.insert(at.to_string(), dial.to_string());
        }
        client_links.insert(group, (to_discovery.to_string(), addresses));
    }
    Ok(EdgeLayout {
        processes: processes.into_iter().map(|it| (it.name.clone(), it)).collect(),
        directory,
        service: service.to_owned(),
        gateways: peers.iter().map(|(name, at)| ((*name).to_owned(), *at)).collect(),
        page: spec.settings.status_page.as_ref().map(|_| page),
        client_links,
    })
}

/// Returns the `[nodes]` and `[gateways]` tables of a configuration.
fn tables(nodes: &BTreeMap<u64, SocketAddr>, gateways: &BTreeMap<&str, SocketAddr>) -> String {
    let nodes: String = nodes.iter().map(|(id, at)| format!("{id} = \"{at}\"\n")).collect();
    let gateways: String = gateways
        .iter()
        .map(|(it, at)| format!("\"{it}\" = \"{at}\"\n"))
        .collect();
    format!("[nodes]\n{nodes}[gateways]\n{gateways}")
}

/// Returns `text` if it is a valid configuration.
fn checked<T>(text: String, parse: fn(&str) -> Result<T, ConfigError>) -> Result<String, SystemError> {
    parse(&text).map_err(|error| SystemError::context("invalid gateway configuration", error))?;
    Ok(text)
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
    checked(text, DiscoveryConfig::parse)
}

fn gateway_config(
    spec: &MessagingSpec,
    seed: u64,
    (name, zone, [clients, peers]): (&str, &str, [SocketAddr; 2]),
    (directory, service): (SocketAddr, &str),
    tables: &str,
) -> Result<String, SystemError> {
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
    checked(format!("{text} }}\n{tables}"), GatewayConfig::parse)
}
