//! Lays out an external system: reserves ports, opens links and expands command templates.
//!
//! All peers get the same address for a node, because many programs use it as part of the node's identity. Without
//! namespaces, a shared proxy at that address assigns each connection to the link of the node that opened it.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    path::{Path, PathBuf},
    time::Duration,
};

use firedrill_backend as backend;
use firedrill_backend::{Backend, BoxError, Image, LinkId, NodeSpec, Plane, ReadyCheck, disk::DiskSpec};
use firedrill_core::{
    base::HumanDuration,
    target::{NodeName, Topology, TopologyNode, qualified},
};
use firedrill_workload::{RequestSpec, Route};

use super::placeholders::{ClusterValues, DISK, OtherSystem, Placeholders, Scope};
use crate::{
    CommandSpec, DiskKind, Ready, SystemError,
    clients::{self, ClientInfo, ClientKind, ClientNode, Tls},
};

/// Timeout for one readiness check.
const READY_CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// The default of Linux's `vm.dirty_expire_centisecs`.
const WRITEBACK: Duration = Duration::from_secs(30);
/// The port that receives the load.
pub(super) const CLIENT: &str = "client";
/// The subdirectory of a node's directory that holds the durable contents of its emulated disk.
const DURABLE: &str = "durable";
/// The name of the single client group.
pub(super) const ALL_CLIENTS: &str = "all";

/// The ports, links and node specs of a laid-out system.
#[derive(Default)]
pub(super) struct Layout {
    pub(super) nodes: BTreeMap<NodeName, NodeLayout>,
    /// The link address that clients use for each node.
    pub(super) client_links: BTreeMap<NodeName, SocketAddr>,
    /// Empty for existing containers.
    pub(super) placeholders: BTreeMap<NodeName, Placeholders>,
    /// The systems that start earlier on the same network.
    systems: BTreeMap<String, OtherSystem>,
    /// Whether the backend runs nodes from their container images.
    images: bool,
    /// A worker has a reserved port like any node, which its links lead to, but never listens on it.
    is_worker: bool,
}

pub(super) struct NodeLayout {
    /// Set for an existing container.
    attached: Option<NodeSpec>,
    /// The node's direct client address, bypassing the links.
    pub(super) client_listen: SocketAddr,
    /// The address at which other nodes reach the same port.
    pub(super) client_address: SocketAddr,
    /// Each port's listen address and the address at which other nodes reach it, by name.
    pub(super) ports: BTreeMap<String, (SocketAddr, SocketAddr)>,
}

impl Layout {
    /// Returns the spec of a process on `node`. `spec` holds its command, environment and image.
    pub(super) fn process(
        &self,
        spec: &CommandSpec,
        node: &str,
        cluster: &ClusterValues,
    ) -> Result<NodeSpec, SystemError> {
        let unknown = || SystemError::Invalid(format!("there is no node `{node}`"));
        let layout = self.nodes.get(node).ok_or_else(unknown)?;
        if let Some(attached) = &layout.attached {
            return Ok(attached.clone());
        }
        let scope = Scope {
            own: self.placeholders.get(node).ok_or_else(unknown)?,
            nodes: &self.placeholders,
            cluster,
            systems: Some(&self.systems),
        };
        let mut process = node_spec(spec, scope, (self.images, layout.client_listen))?;
        process.listens.retain(|_| !self.is_worker);
        Ok(process)
    }
}

/// Validates `spec` by expanding all templates for a dummy node, before any resources are allocated.
pub(super) fn check(name: &str, spec: &CommandSpec) -> Result<(), SystemError> {
    let invalid = |what: String| SystemError::Invalid(what).in_system(name);
    let variants = spec.variants(&[]);
    let is_started = |spec: &CommandSpec| !spec.command.is_empty() || spec.image.is_some();
    if spec.nodes.is_empty() || variants.iter().any(|it| is_started(it) == spec.is_attached()) {
        return Err(invalid(
            "it needs a node, and either a command, an image or ports to attach to".to_owned(),
        ));
    }
    let ports = spec.port_names();
    if !ports.iter().any(|port| port == CLIENT) {
        return Err(invalid(format!(
            "it needs a port called `{CLIENT}`, which receives the load"
        )));
    }
    let dummy_address = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
    let ports: BTreeMap<_, _> = ports.into_iter().map(|port| (port, dummy_address)).collect();
    let own = &Placeholders {
        node: TopologyNode {
            name: String::new(),
            zone: String::new(),
        },
        index: 1,
        ip: dummy_address.ip(),
        ipv6: Some(Ipv6Addr::LOCALHOST),
        host: String::new(),
        dir: PathBuf::new(),
        listens: ports.clone(),
        addresses: ports,
    };
    let cluster = &ClusterValues::default();
    let names = spec.nodes.keys().chain([&cluster.leader]);
    let nodes = &names.map(|name| (name.clone(), own.clone())).collect();
    let scope = Scope {
        own,
        nodes,
        cluster,
        systems: None,
    };
    tls(spec).map_err(|e| e.in_system(name))?;
    own.peer_entry(&spec.peers).map_err(|e| e.in_system(name))?;
    for spec in &variants {
        for text in spec
            .command
            .iter()
            .chain(spec.env.values())
            .chain(spec.volumes.values())
        {
            scope.fill(text).map_err(|e| e.in_system(name))?;
        }
    }
    match spec.ready {
        Some(Ready::Command(_)) => Ok(()),
        None if spec.is_attached() && spec.attach.is_empty() => Ok(()),
        _ => ready(spec, scope, (false, dummy_address))
            .map(drop)
            .map_err(|e| e.in_system(name)),
    }
}

pub(super) async fn lay_out(
    system: &str,
    spec: &CommandSpec,
    topology: &Topology,
    backend: &dyn Backend,
    dir: &Path,
    systems: BTreeMap<String, OtherSystem>,
) -> Result<Layout, SystemError> {
    let failed_to = |what: &str, e: BoxError| SystemError::failed(what, e).in_system(system);
    if spec.is_attached() {
        let attached = attach(spec, topology, backend, dir).await;
        return attached.map_err(|e| failed_to("attach to containers", e.into()));
    }
    // Nodes have their own working directories, so the path must be absolute.
    let dir = std::path::absolute(dir).map_err(|e| failed_to("resolve the run directory", e.into()))?;
    // The load port is on the client plane; all other ports are on the peer plane.
    let plane = |port: &String| if port == CLIENT { Plane::Client } else { Plane::Peer };
    let ports = spec.port_names();
    let planes: Vec<Plane> = ports.iter().map(plane).collect();

    let mut all = Vec::new();
    for (position, node) in topology.nodes.iter().enumerate() {
        let local = backend.network()?.reserve(&node.name, &planes).await;
        let local = local.map_err(|e| failed_to("reserve addresses", e.into()))?;
        let mut listens: BTreeMap<String, SocketAddr> = ports.iter().cloned().zip(local).collect();
        let ip = backend
            .network()?
            .node_ip(&node.name)
            .unwrap_or_else(|| listens[CLIENT].ip());
        // Fixed ports are accepted only if each node has its own network namespace.
        for (name, port) in &spec.listens {
            if let Some(local) = listens.get_mut(name.as_str()) {
                *local = SocketAddr::new(ip, *port);
            }
        }
        let mut addresses = BTreeMap::new();
        for (name, local) in &listens {
            let proxy = backend.network()?.open_shared_proxy(&node.name, *local).await;
            addresses.insert(
                name.clone(),
                proxy.map_err(|e| failed_to("open a shared proxy", e.into()))?,
            );
        }
        let client = listens[CLIENT];
        for other in topology.nodes.iter().filter(|other| other.name != node.name) {
            let link = LinkId::between(&other.name, &node.name);
            backend
                .network()?
                .open_link(link, client)
                .await
                .map_err(|e| failed_to("open a link", e.into()))?;
        }
        let linked = link_to_systems(backend, &node.name, &systems).await;
        linked.map_err(|e| failed_to("open a link", e.into()))?;
        all.push(Placeholders {
            node: node.clone(),
            index: position + 1,
            ip,
            ipv6: backend.network()?.node_ipv6(&node.name),
            host: backend
                .network()?
                .host_name(&node.name)
                .unwrap_or_else(|| ip.to_string()),
            dir: dir.join(&node.name),
            listens,
            addresses,
        });
    }

    let mut layout = Layout {
        images: backend::find(backend.name()).is_some_and(backend::BackendInfo::runs_images),
        systems,
        is_worker: spec.is_worker(),
        ..Layout::default()
    };
    for placeholders in all {
        let name = &placeholders.node.name.clone();
        let client_listen = placeholders.listens[CLIENT];
        let direct = backend.network()?.expose(name, client_listen).await;
        let direct = direct.map_err(|e| failed_to("expose a port", e.into()))?;
        let node = NodeLayout {
            attached: None,
            client_listen: direct,
            client_address: placeholders.addresses[CLIENT],
            ports: (placeholders.listens.iter())
                .map(|(name, listen)| (name.clone(), (*listen, placeholders.addresses[name])))
                .collect(),
        };
        layout.nodes.insert(name.clone(), node);
        layout.placeholders.insert(name.clone(), placeholders);
        let link = LinkId::clients(ALL_CLIENTS, name);
        let dial = backend.network()?.open_link(link, client_listen).await;
        let dial = dial.map_err(|e| failed_to("open a link", e.into()))?;
        if spec.is_entry(name) && !layout.is_worker {
            layout.client_links.insert(name.clone(), dial);
        }
    }
    Ok(layout)
}

/// Opens a link from `node` to each node of `systems`. A link carries the traffic to all ports of its node.
async fn link_to_systems(
    backend: &dyn Backend,
    node: &str,
    systems: &BTreeMap<String, OtherSystem>,
) -> Result<(), backend::BackendError> {
    for (system, other) in systems {
        for (name, placeholders) in &other.nodes {
            let link = LinkId::between(node, &qualified(name, system));
            backend.network()?.open_link(link, placeholders.listens[CLIENT]).await?;
        }
    }
    Ok(())
}

/// Lays out existing containers. No templates are expanded, and only nodes that receive load get links.
async fn attach(
    spec: &CommandSpec,
    topology: &Topology,
    backend: &dyn Backend,
    dir: &Path,
) -> Result<Layout, SystemError> {
    let dummy_address = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
    let mut layout = Layout::default();
    for node in &topology.nodes {
        if let Some(id) = spec.container_ids.get(&node.name) {
            backend.existing_containers()?.select_container(&node.name, id);
        }
        let local = backend.network()?.reserve(&node.name, &[Plane::Client]).await;
        let local = local?.first().copied().unwrap_or(dummy_address);
        // Readiness checks go through the link, which follows the node if its address changes on restart.
        let (mut address, mut dial, mut readiness) = (dummy_address, dummy_address, backend::Ready::Started);
        if let Some(Ready::Log(text)) = &spec.ready {
            readiness = backend::Ready::Log(text.clone());
        }
        if let Some(port) = spec.attach.get(&node.name) {
            address = SocketAddr::new(local.ip(), *port);
            let link = LinkId::clients(ALL_CLIENTS, &node.name);
            dial = backend.network()?.open_link(link, address).await?;
            layout.client_links.insert(node.name.clone(), dial);
            // The link accepts every connection, so even a TCP check needs a response to show that the node is up.
            readiness = request_check(spec, &node.name, dial)?;
        }
        let ports = spec.pods.iter().flat_map(|pods| pods.ports.clone());
        let ports = ports.map(|(name, port)| (name, [SocketAddr::new(local.ip(), port); 2].into()));
        let spec = NodeSpec {
            zone: node.zone.clone(),
            listens: Vec::from_iter(spec.attach.contains_key(&node.name).then_some(address)),
            ready: readiness,
            ..NodeSpec::new(&node.name, "", dir)
        };
        let node_layout = NodeLayout {
            attached: Some(spec),
            client_listen: dial,
            client_address: address,
            ports: ports.collect(),
        };
        layout.nodes.insert(node.name.clone(), node_layout);
    }
    Ok(layout)
}

/// Builds a node's spec and creates its directories. `images` is whether the backend runs nodes from the system's container image, and the
/// host reaches the node's client port at `direct`.
fn node_spec(
    spec: &CommandSpec,
    scope: Scope<'_>,
    (images, direct): (bool, SocketAddr),
) -> Result<NodeSpec, SystemError> {
    let placeholders = scope.own;
    let argv: Vec<String> = spec
        .command
        .iter()
        .map(|word| scope.fill(word))
        .collect::<Result<_, _>>()?;
    let disk = placeholders.dir.join(DISK);
    // The backend creates the mount point of an emulated disk, which the harness must not touch.
    let dir = if spec.disk.is_some() { &placeholders.dir } else { &disk };
    std::fs::create_dir_all(dir).map_err(|e| SystemError::failed(format!("create {}", dir.display()), e))?;
    let image = match &spec.image {
        Some(name) if images => Some(image(name, spec, scope)?),
        _ => None,
    };
    let found = match (argv.first(), &image) {
        (Some(program), Some(_)) => PathBuf::from(program),
        (Some(program), None) => crate::executable::find_program(program)
            .ok_or_else(|| SystemError::Invalid(format!("program `{program}` was not found")))?,
        // The image has a default command.
        (None, Some(_)) => PathBuf::new(),
        (None, None) => return Err(SystemError::Invalid("the command is empty".to_owned())),
    };
    let env = spec
        .env
        .iter()
        .map(|(name, value)| Ok((name.clone(), scope.fill(value)?)))
        .collect::<Result<_, SystemError>>()?;
    Ok(NodeSpec {
        zone: placeholders.node.zone.clone(),
        image,
        args: argv.get(1..).unwrap_or_default().to_vec(),
        env,
        // Mounted apart from the working directory, so that the harness never blocks on a disk that it serves itself.
        disk: spec.disk.map(|kind| DiskSpec {
            mount: disk,
            backing: placeholders.dir.join(DURABLE),
            honour_fsync: kind == DiskKind::Volatile,
            writeback: spec.writeback.map_or(WRITEBACK, HumanDuration::get),
        }),
        listens: placeholders.listens.values().copied().collect(),
        ready: ready(spec, scope, (images, direct))?,
        ..NodeSpec::new(&placeholders.node.name, found, &placeholders.dir)
    })
}

/// Returns the image `name` with a node's bind mounts. A missing source is created as a directory.
fn image(name: &str, spec: &CommandSpec, scope: Scope<'_>) -> Result<Image, SystemError> {
    let (mut volumes, mut writable) = (BTreeMap::new(), BTreeSet::new());
    for (container_path, host_path) in &spec.volumes {
        let opted_in = spec.use_existing.contains(host_path);
        let host_path = scope.fill(host_path)?;
        let failed = |e: std::io::Error| SystemError::failed(format!("create {host_path} for {container_path}"), e);
        let path = std::path::absolute(&host_path).map_err(failed)?;
        if !path.exists() {
            std::fs::create_dir_all(&path).map_err(failed)?;
        }
        let system_dir = scope.own.dir.join("..").canonicalize().map_err(failed)?;
        if opted_in || path.canonicalize().map_err(failed)?.starts_with(system_dir) {
            writable.insert(PathBuf::from(container_path));
        }
        volumes.insert(PathBuf::from(container_path), path);
    }
    Ok(Image {
        name: name.to_owned(),
        volumes,
        writable,
        template: spec.template.clone(),
    })
}

/// Returns a node's readiness check. An HTTP or gRPC check queries the client port directly, at `client_listen`.
fn ready(
    spec: &CommandSpec,
    scope: Scope<'_>,
    (images, client_listen): (bool, SocketAddr),
) -> Result<backend::Ready, SystemError> {
    let placeholders = scope.own;
    let port = match &spec.ready {
        Some(Ready::Tcp(port)) => port,
        Some(Ready::Command(command)) => {
            let check = CommandSpec {
                command: command.clone(),
                ready: Some(Ready::Log(String::new())),
                ..spec.clone()
            };
            return Ok(backend::Ready::Command(Box::new(node_spec(
                &check,
                scope,
                (images, client_listen),
            )?)));
        }
        _ => return request_check(spec, &placeholders.node.name, client_listen),
    };
    let unknown = || {
        SystemError::Invalid(format!(
            "`ready` names the unknown port `{port}`; add the port to `ports`"
        ))
    };
    let address = placeholders.listens.get(port.as_str()).ok_or_else(unknown)?;
    Ok(backend::Ready::Tcp(*address))
}

/// Returns a readiness check that sends a request to `client_listen`, in the protocol of `spec.ready`.
fn request_check(spec: &CommandSpec, node: &str, client_listen: SocketAddr) -> Result<backend::Ready, SystemError> {
    let missing = || SystemError::Invalid("it needs a readiness check; set `ready`".to_owned());
    let readiness = spec.ready.as_ref().ok_or_else(missing)?;
    let (client, path) = match readiness {
        Ready::Tcp(_) => (ClientKind::Tcp, ""),
        Ready::Http(path) => (ClientKind::Http, path.as_str()),
        Ready::Grpc(service) => (ClientKind::GrpcHealth, service.as_str()),
        Ready::Log(text) => return Ok(backend::Ready::Log(text.clone())),
        Ready::Command(_) => {
            return Err(SystemError::Invalid(
                "`ready.command` needs nodes that the run starts".to_owned(),
            ));
        }
    };
    let node = ClientNode {
        name: node.to_owned(),
        address: client_listen,
        peer_address: None,
        tls: tls(spec)?,
    };
    let options = RequestSpec {
        path: Some(path.to_owned()),
        ..RequestSpec::default()
    };
    let client = (find_client(client)?.open)(vec![node], &options);
    Ok(backend::Ready::Check(ReadyCheck::new(
        format!("{readiness} at {client_listen}"),
        move || {
            let client = std::sync::Arc::clone(&client);
            async move {
                let request_check = tokio::time::timeout(READY_CHECK_TIMEOUT, client.request(&Route::default())).await;
                let answered = request_check.map_err(|_| format!("no response within {READY_CHECK_TIMEOUT:?}"))?;
                answered.result.map_err(|failure| BoxError::from(failure.reason))
            }
        },
    )))
}

pub(super) fn find_client(kind: ClientKind) -> Result<&'static ClientInfo, SystemError> {
    clients::find(kind.name()).ok_or_else(|| {
        let known = Vec::from_iter(clients::all().iter().map(|client| client.name)).join(", ");
        SystemError::Invalid(format!("unknown client `{}`; the clients are {known}", kind.name()))
    })
}

/// Loads the TLS settings of the client port, if it has any.
pub(super) fn tls(spec: &CommandSpec) -> Result<Option<Tls>, SystemError> {
    spec.tls.as_ref().map(Tls::load).transpose()
}
