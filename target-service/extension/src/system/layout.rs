//! Lays out the messaging service: reserves ports, opens links and writes node configuration files.
//!
//! Each node reaches each peer through a dedicated link, so cutting the two links between two nodes affects no other
//! node. A link is a path between namespaces, or else a proxy.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
};

use firedrill_backend::{
    Backend, BoxError, LinkId, NodeKind, NodeSpec, Plane, Ready, START_TIMEOUT, StopPolicy, node_kind,
};
use firedrill_core::target::{NodeName, Topology, TopologyNode, group_of};
use firedrill_system::loopback_isolation;
use target_service::{
    client::{ChannelOptions, Channels},
    edge::PAGE_INJECTED_BUG,
    grpc::set_tcp_connect,
    node::{InjectedBugs, NodeConfig, Protections},
};

use super::{
    MessagingSpec, NODE_COMMAND, SystemError,
    edge::{self, EdgeLayout},
    settings::{Protection, RELEASES, gateway_names, placement_members_of, protocol_and_build, whole_rate},
};

/// The name of the single client group when there are no zones.
const ALL_CLIENTS: &str = "all";
/// Up to this cluster size, every node hosts every shard.
const EVERYWHERE_UP_TO: u32 = 5;
const REPLICATION_FACTOR: u32 = 3;
/// The file, next to a node's data directory, that permits it to bootstrap the cluster.
const PERMIT: &str = "bootstrap-permit";
/// The directory, next to a node's data directory, that holds its backups.
const BACKUPS: &str = "backup";

/// The names, paths and seed that the layout needs.
pub(super) struct LayoutContext<'a> {
    pub(super) system: &'a str,
    pub(super) backend: &'a dyn Backend,
    pub(super) program: &'a Path,
    /// Must be absolute, because processes have their own working directories.
    pub(super) dir: &'a Path,
    pub(super) seed: u64,
    /// The address of another system's discovery service, if this system uses it.
    pub(super) host_discovery: Option<SocketAddr>,
}

impl LayoutContext<'_> {
    pub(super) fn failed_to(&self, what: &str, error: impl Into<BoxError>) -> SystemError {
        SystemError::failed(what, error.into()).in_system(self.system)
    }

    /// Reserves a process's client and peer listen addresses.
    pub(super) async fn reserve(&self, name: &str) -> Result<[SocketAddr; 2], SystemError> {
        let reserved = self
            .backend
            .network()?
            .reserve(name, &[Plane::Client, Plane::Peer])
            .await;
        let reserved = reserved.map_err(|e| self.failed_to("reserve addresses", e))?;
        <[_; 2]>::try_from(reserved)
            .map_err(|_| self.failed_to("reserve addresses", "the backend returned the wrong number"))
    }

    /// Opens `link`, and returns the address to dial instead of `to`.
    pub(super) async fn link(&self, link: LinkId, to: SocketAddr) -> Result<SocketAddr, SystemError> {
        let opened = self.backend.network()?.open_link(link, to).await;
        opened.map_err(|e| self.failed_to("open a link", e))
    }

    /// Writes a file into the directory of process `name`.
    fn write(&self, name: &str, file: &str, text: &str) -> Result<PathBuf, SystemError> {
        let (dir, file) = (self.dir.join(name), self.dir.join(name).join(file));
        let written = std::fs::create_dir_all(dir).and_then(|()| std::fs::write(&file, text));
        written.map_err(|e| self.failed_to(&format!("write {}", file.display()), e))?;
        Ok(file)
    }

    /// Writes a process's configuration file and returns its spec. `role` is its subcommand, or `None` for a node.
    pub(super) fn process(
        &self,
        name: &str,
        zone: &str,
        role: Option<&str>,
        config: &str,
        listens: &[SocketAddr],
    ) -> Result<NodeSpec, SystemError> {
        let file = self.write(name, &format!("{}.toml", role.unwrap_or("node")), config)?;
        let args = [NODE_COMMAND].into_iter().chain(role).chain(["--config"]);
        Ok(NodeSpec {
            name: name.to_owned(),
            zone: zone.to_owned(),
            image: None,
            program: self.program.to_owned(),
            args: args.map(str::to_owned).chain([file.display().to_string()]).collect(),
            env: BTreeMap::new(),
            dir: self.dir.join(name),
            disk: None,
            listens: listens.to_vec(),
            ready: Ready::Line("ready".to_owned()),
            start_timeout: START_TIMEOUT,
            stop: StopPolicy::default(),
        })
    }
}

/// The ports, links and files of a laid-out system.
pub(super) struct Layout {
    pub(super) nodes: BTreeMap<NodeName, NodeLayout>,
    /// For each client group, the link address of each node, by node ID.
    pub(super) client_links: BTreeMap<String, BTreeMap<u64, String>>,
    /// The edge tier, if any. With one, clients have no links to nodes.
    pub(super) edge: Option<EdgeLayout>,
}

pub(super) struct NodeLayout {
    pub(super) spec: NodeSpec,
    /// `None` for a node that was already running.
    pub(super) files: Option<NodeFiles>,
    pub(super) id: u64,
    pub(super) client_listen: SocketAddr,
}

pub(super) struct NodeFiles {
    /// The configuration file.
    pub(super) config: PathBuf,
    /// The directory with one subdirectory per backup.
    pub(super) backups: PathBuf,
}

impl Layout {
    /// Creates connections to the nodes over the links of client `group`.
    pub(super) fn channels(&self, group: &str, options: ChannelOptions) -> Channels {
        Channels::new(self.client_links.get(group).cloned().unwrap_or_default(), options)
    }

    /// Returns the nodes' direct client addresses by ID, bypassing the links.
    pub(super) fn direct_addresses(&self) -> BTreeMap<u64, String> {
        let nodes = self.nodes.values();
        nodes.map(|node| (node.id, node.client_listen.to_string())).collect()
    }
}

/// Returns the ID of the node named `n<id>`.
pub(super) fn node_id(name: &str) -> Option<u64> {
    name.strip_prefix('n')?.parse().ok().filter(|id| *id > 0)
}

/// Returns the name of node `id`.
pub(super) fn node_name(id: u64) -> NodeName {
    format!("n{id}")
}

pub(super) fn check(spec: &MessagingSpec) -> Result<(), SystemError> {
    placeholder_config(spec, 1)?;
    edge::check(spec)
}

/// Returns the validated configuration of `node`, with placeholders for its addresses and paths.
fn placeholder_config(spec: &MessagingSpec, node: u64) -> Result<NodeConfig, SystemError> {
    let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
    let ids = 1..=u64::from(spec.nodes) + u64::from(spec.spares);
    let peers = ids.map(|id| (id, loopback)).collect();
    let text = config(spec, 0, node, &peers, [loopback; 2], Path::new("data"))?;
    NodeConfig::parse(&text).map_err(SystemError::other)
}

/// Builds the topology. Nodes are assigned to zones round-robin, with spares last. Shard s is hosted on consecutive
/// nodes starting at node s + 1, and never on spares.
pub(super) fn topology(spec: &MessagingSpec) -> Topology {
    let mut zones = spec.zones.iter().cycle();
    let nodes = (1..=u64::from(spec.nodes) + u64::from(spec.spares)).map(|id| TopologyNode {
        name: node_name(id),
        zone: zones.next().cloned().unwrap_or_default(),
    });
    let initial_members: Vec<NodeName> = initial_members(spec).map(node_name).collect();
    let copies = if let Some(replicas) = spec.settings.replicas {
        replicas.min(spec.nodes)
    } else if spec.nodes <= EVERYWHERE_UP_TO {
        spec.nodes
    } else {
        REPLICATION_FACTOR
    };
    let hosts = |shard: u32| {
        let host_ids = (0..copies).map(move |turn| (shard + turn) % spec.nodes.max(1) + 1);
        host_ids.map(|id| node_name(u64::from(id))).collect::<BTreeSet<_>>()
    };
    Topology {
        nodes: nodes.collect(),
        groups: (0..spec.shards())
            .map(|shard| (group_of(shard), hosts(shard)))
            .collect(),
        gateways: gateway_names(&spec.zones, spec.settings.gateways.unwrap_or(0))
            .into_iter()
            .map(|(name, zone)| TopologyNode { name, zone })
            .collect(),
        placement_members: placement_members_of(&initial_members),
        releases: RELEASES.iter().map(|&release| release.to_owned()).collect(),
        external: None,
    }
}

/// Returns the IDs of the cluster's initial members.
fn initial_members(spec: &MessagingSpec) -> impl Iterator<Item = u64> + use<> {
    1..=u64::from(spec.nodes)
}

pub(super) async fn lay_out(
    site: &LayoutContext<'_>,
    spec: &MessagingSpec,
    topology: &Topology,
) -> Result<Layout, SystemError> {
    let isolated = isolate(site, spec, topology).await?;
    let mut addresses = Vec::new();
    for node in &topology.nodes {
        addresses.push(site.reserve(&node.name).await?);
    }
    let all = || (1u64..).zip(topology.nodes.iter().zip(&addresses));
    let mut nodes = BTreeMap::new();
    for (id, (TopologyNode { name, zone }, listen)) in all() {
        let mut peers = BTreeMap::from([(id, listen[1])]);
        for (peer, (other, reserved)) in all() {
            if peer != id {
                peers.insert(peer, site.link(LinkId::between(name, &other.name), reserved[1]).await?);
            }
        }
        let dir = site.dir.join(name);
        let text = config(spec, site.seed, id, &peers, *listen, &dir.join("data"))?;
        // The first start consumes the permit, so a node that is wiped later cannot bootstrap a new cluster. Spares get
        // none.
        if id <= u64::from(spec.nodes) {
            site.write(name, PERMIT, "")?;
        }
        let (config, backups) = (dir.join("node.toml"), dir.join(BACKUPS).join(format!("node-{id}")));
        let direct = site.backend.network()?.expose(name, listen[0]).await;
        let layout = NodeLayout {
            spec: site.process(name, zone, None, &text, listen)?,
            files: Some(NodeFiles { config, backups }),
            id,
            client_listen: direct.map_err(|e| site.failed_to("expose a port", e))?,
        };
        nodes.insert(name.clone(), layout);
    }
    if spec.settings.gateways.is_none() {
        let upstream = |node: &NodeLayout| {
            if isolated {
                node.spec.listens[0]
            } else {
                node.client_listen
            }
        };
        return with_client_links(site, nodes, spec, upstream).await;
    }
    let listens: BTreeMap<_, _> = nodes.values().map(|node| (node.id, node.client_listen)).collect();
    Ok(Layout {
        nodes,
        client_links: BTreeMap::new(),
        edge: Some(edge::lay_out(site, spec, &listens).await?),
    })
}

/// Gives the nodes and client groups their own namespaces if possible, and returns whether it did.
async fn isolate(site: &LayoutContext<'_>, spec: &MessagingSpec, topology: &Topology) -> Result<bool, SystemError> {
    // An edge tier may use another system's discovery service, and latency would divert every packet to the switch.
    let needs_proxies = spec.settings.gateways.is_some() || spec.settings.latency_between_zones.is_some();
    if needs_proxies || node_kind(site.backend.name()) != Some(NodeKind::Processes) {
        return Ok(false);
    }
    let nodes = topology.nodes.iter().map(|node| node.name.clone()).collect();
    let Some(isolation) = loopback_isolation(nodes, Vec::from_iter(client_groups(spec))).await? else {
        return Ok(false);
    };
    set_tcp_connect(|address| Box::pin(firedrill_backend::dial(address)));
    let prepared = site.backend.network()?.prepare_network(Some(&isolation)).await;
    prepared.map_err(|e| site.failed_to("prepare the network", e))?;
    Ok(true)
}

/// Completes a layout without an edge tier, by linking each client group to the `upstream` address of each node.
pub(super) async fn with_client_links(
    site: &LayoutContext<'_>,
    nodes: BTreeMap<NodeName, NodeLayout>,
    spec: &MessagingSpec,
    upstream: impl Fn(&NodeLayout) -> SocketAddr,
) -> Result<Layout, SystemError> {
    let mut client_links: BTreeMap<String, BTreeMap<u64, String>> = BTreeMap::new();
    for group in client_groups(spec) {
        for (name, node) in &nodes {
            let dial = site.link(LinkId::clients(&group, name), upstream(node)).await?;
            let links = client_links.entry(group.clone()).or_default();
            links.insert(node.id, dial.to_string());
        }
    }
    Ok(Layout {
        nodes,
        client_links,
        edge: None,
    })
}

/// Returns the client groups: one per zone, each with its own links to every node.
pub(super) fn client_groups(spec: &MessagingSpec) -> BTreeSet<String> {
    if spec.zones.is_empty() {
        BTreeSet::from([ALL_CLIENTS.to_owned()])
    } else {
        spec.zones.iter().cloned().collect()
    }
}

/// Returns a node's configuration file. The write cache is kept inside the process, so a kill loses unsynced writes
/// just as a power loss does. A durable service must survive both.
fn config(
    spec: &MessagingSpec,
    seed: u64,
    node: u64,
    peers: &BTreeMap<u64, SocketAddr>,
    listen: [SocketAddr; 2],
    data_dir: &Path,
) -> Result<String, SystemError> {
    let settings = &spec.settings;
    let node_bugs: Vec<&str> = settings.bugs().filter(|name| *name != PAGE_INJECTED_BUG).collect();
    let inject_bug: InjectedBugs = node_bugs.join("+").parse().map_err(SystemError::other)?;
    let mut zones = spec.zones.iter().cycle().skip(usize::try_from(node - 1).unwrap_or(0));
    let mut config = NodeConfig {
        cluster: "firedrill".to_owned(),
        zone: zones.next().cloned().unwrap_or_default(),
        initial_members: match spec.spares {
            0 => Vec::new(),
            _ => initial_members(spec).collect(),
        },
        bootstrap_permit: Some(data_dir.with_file_name(PERMIT)),
        backup_dir: Some(data_dir.with_file_name(BACKUPS)),
        replication_factor: spec.settings.replicas.unwrap_or(REPLICATION_FACTOR),
        // An explicit replication factor also applies to small clusters.
        everywhere_up_to: if spec.settings.replicas.is_some() {
            0
        } else {
            EVERYWHERE_UP_TO as usize
        },
        seed,
        session_key: format!("{seed:016x}{:016x}", !seed),
        inject_bug,
        volatile_write_cache: !spec.uses_page_cache,
        message_fault_percent: settings.message_fault_percent.unwrap_or(0),
        protections: Protections {
            deadlines: settings.has(Protection::Deadlines),
            priorities: settings.has(Protection::Priorities),
            admission: settings.has(Protection::Admission),
            login_limit: settings.has(Protection::LoginLimit),
            fanout: settings.has(Protection::Fanout),
        },
        ..NodeConfig::new(node, peers.clone(), listen, data_dir.to_owned(), spec.shards())
    };
    if let Some(verification) = &settings.verification {
        (config.verification.required, config.verification.delay_ms) = (true, verification.delay_ms());
    }
    if let Some(limit) = settings.login_limit {
        config.bounds.logins_per_second = per_node_limit(limit.per_s(), spec.nodes);
        config.bounds.login_burst = burst(config.bounds.logins_per_second);
    }
    if let Some(ramp) = &settings.login_ramp {
        config.login_ramp.from_per_second = per_node_limit(ramp.from.per_s(), spec.nodes);
        config.login_ramp.over_ms = ramp.over.as_millis();
    }
    if let Some(release) = &spec.release {
        (config.versions.protocol, config.versions.build) = protocol_and_build(release)?;
    }
    config.versions.finalize = settings.finalize.unwrap_or(true);
    if let Some(timeout) = settings.election_timeout {
        let (min, timing) = (timeout.as_millis(), &mut config.timing);
        (timing.tick_ms, timing.heartbeat_ms) = ((min / 30).clamp(1, 1000), min / 6);
        (timing.election_ms_min, timing.election_ms_max) = (min, 2 * min);
    }
    config.timing.batch_ms = settings.batch_interval.map_or(0, |it| it.as_millis());
    if settings.small_log == Some(true) {
        let retention = &mut config.retention;
        (retention.checkpoint_every, retention.keep_behind) = (25, 15);
        (retention.segment_bytes, retention.chunk_bytes) = (8 << 10, 2 << 10);
    }
    let of_zone = settings.capacity_by_zone.as_ref().and_then(|it| it.get(&config.zone));
    config.capacity.per_second = of_zone.or(settings.capacity.as_ref()).map_or(0, whole_rate);
    config
        .to_toml()
        .map_err(|error| SystemError::context("invalid node configuration", error))
}

/// Returns one node's share of a service-wide limit. The share is at least 1, because 0 means unlimited.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "positive, and the cast saturates"
)]
pub(super) fn per_node_limit(limit: f64, nodes: u32) -> u32 {
    ((limit / f64::from(nodes.max(1))).ceil() as u32).max(1)
}

/// Returns the login burst size for a node limited to `per_s`: a twentieth of the rate. The node's default is sized for
/// production and would admit all users of a run at once. The minimum is 2 because clients retry slightly late, and
/// with a burst of 1 the unused tokens would keep the rate below the limit.
fn burst(per_s: u32) -> u32 {
    per_s.div_ceil(20).max(2)
}

impl MessagingSpec {
    /// Returns how many logins `nodes` nodes admit in one burst under a total limit of `per_s` per second.
    #[must_use]
    pub fn login_burst(per_s: f64, nodes: u32) -> u32 {
        burst(per_node_limit(per_s, nodes)).saturating_mul(nodes)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use serde_json::json;

    use super::*;

    pub(crate) fn spec(nodes: u32, zones: &[&str], settings: serde_json::Value) -> MessagingSpec {
        MessagingSpec {
            nodes,
            zones: zones.iter().map(ToString::to_string).collect(),
            settings: serde_json::from_value(settings).unwrap(),
            ..MessagingSpec::default()
        }
    }

    #[test]
    fn zone_capacity_overrides_default() {
        let spec = spec(
            3,
            &["a", "b"],
            json!({ "capacity": "200/s", "capacity_by_zone": { "b": "50/s" } }),
        );
        let capacity = |node| placeholder_config(&spec, node).unwrap().capacity.per_second;
        assert_eq!([capacity(1), capacity(2), capacity(3)], [200, 50, 200]);
    }

    #[test]
    fn names_and_ids_agree() {
        assert_eq!(node_id("n12"), Some(12));
        assert_eq!(node_id(&node_name(3)), Some(3));
        for invalid in ["12", "n", "n0", "m1", "n-1"] {
            assert_eq!(node_id(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn large_cluster_spreads_shards() {
        let large = spec(7, &["a", "b"], json!({ "shards": 8 }));
        let topology = topology(&large);
        let hosts = |shard: u32| topology.groups[&group_of(shard)].iter().cloned().collect::<Vec<_>>();
        assert_eq!(hosts(0), ["n1", "n2", "n3"]);
        assert_eq!(hosts(6), ["n1", "n2", "n7"]);
        assert_eq!(super::topology(&spec(3, &[], json!({}))).groups["shard:3"].len(), 3);
        assert_eq!(topology.nodes[2].zone, "a");
    }

    #[test]
    fn spares_are_not_initial_members_and_host_no_shards() {
        let with_spares = MessagingSpec {
            spares: 2,
            ..spec(6, &["a", "b"], json!({}))
        };
        assert!(check(&with_spares).is_ok());
        let topology = topology(&with_spares);
        let zones: Vec<&str> = topology.nodes.iter().map(|node| node.zone.as_str()).collect();
        assert_eq!(zones, ["a", "b", "a", "b", "a", "b", "a", "b"]);
        let spare = |name: &String| name == "n7" || name == "n8";
        assert!(!topology.groups.values().flatten().any(spare));
        assert_eq!(
            topology.placement_members.iter().collect::<Vec<_>>(),
            ["n1", "n2", "n3", "n4", "n5"]
        );

        let config = placeholder_config(&with_spares, 8).unwrap();
        assert_eq!(config.initial_members(), [1, 2, 3, 4, 5, 6]);
        assert_eq!((config.zone.as_str(), config.peers.len()), ("b", 8));
    }

    #[test]
    fn invalid_spec_is_rejected() {
        for (nodes, settings, expected) in [
            (0, json!({}), "peers"),
            (3, json!({ "shards": 0 }), "shards"),
            (3, json!({ "inject_bug": "nonsense" }), "unknown injected bug"),
            (
                3,
                json!({ "gateways": 1, "registry": { "members": 65 } }),
                "registry.members is 65",
            ),
        ] {
            let error = check(&spec(nodes, &[], settings)).expect_err("refused").to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn login_limit_sets_small_burst() {
        let bounds = |limit: Option<&str>| {
            let config = placeholder_config(&spec(3, &[], json!({ "login_limit": limit })), 1).unwrap();
            (config.bounds.logins_per_second, config.bounds.login_burst)
        };
        assert_eq!(bounds(Some("394/s")), (132, 7));
        assert_eq!(bounds(Some("45/s")), (15, 2), "the burst is at least 2");
        assert_eq!(bounds(None).0, 0);
        assert_eq!(MessagingSpec::login_burst(394.0, 3), 21);
    }
}
