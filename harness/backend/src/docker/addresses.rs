//! The run's two Docker networks, and the nodes' addresses on them.
//!
//! Both networks are internal. A node's addresses belong to a sleeping holder container whose network namespace the
//! node joins. They therefore survive restarts, and refuse connections while the node is down, like a host whose
//! process has crashed. Without the holder, connections would time out, which is a different fault.

use std::{
    io::ErrorKind,
    net::{IpAddr, SocketAddr, TcpListener},
    time::Duration,
};

use bollard::{
    Docker,
    models::{EndpointSettings, HostConfig, NetworkConnectRequest, NetworkCreateRequest},
    query_parameters::{InspectContainerOptions, InspectNetworkOptions},
};
use firedrill_core::base::RunClock;
use testcontainers::ImageExt as _;

use crate::{
    BackendError, Plane,
    connect::{ConnectOutcome, Dialer, connect},
    docker_api::{
        engine::{self, Owner, failed},
        image,
        managed::{self, Containers},
    },
};

/// First port of each node. Nodes have separate IP addresses, so their ports cannot conflict.
const FIRST_PORT: u16 = 10_000;
/// Maximum addresses per node.
const PORTS_MAX: u16 = 1024;
/// Maximum wait for a new address to answer this machine.
const REACH_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause between two attempts to reach a new address.
const REACH_INTERVAL: Duration = Duration::from_millis(50);

/// An internal Docker network.
#[derive(Clone, Debug)]
struct Network {
    name: String,
    /// The host's address on this network.
    host: IpAddr,
}

impl Network {
    async fn create(docker: &Docker, owner: &Owner, what: &str) -> Result<Self, BackendError> {
        let name = owner.name(what);
        let request = NetworkCreateRequest {
            name: name.clone(),
            driver: Some("bridge".to_owned()),
            internal: Some(true),
            labels: Some(owner.labels(None).into_iter().collect()),
            ..NetworkCreateRequest::default()
        };
        let created = docker.create_network(request).await;
        created.map_err(failed(format!("create network {name}")))?;
        let host = gateway(docker, &name).await?.filter(|host| is_local(*host));
        let none = || {
            BackendError::Limit(format!(
                "this machine has no address on network {name}, which happens if the Docker engine runs in a \
                 virtual machine or firedrill runs in a container; run both on the same host"
            ))
        };
        Ok(Self {
            host: host.ok_or_else(none)?,
            name,
        })
    }
}

/// Returns a network's gateway address. It belongs to this machine if the Docker engine is local.
pub(super) async fn gateway(docker: &Docker, network: &str) -> Result<Option<IpAddr>, BackendError> {
    let inspected = docker.inspect_network(network, None::<InspectNetworkOptions>).await;
    let inspected = inspected.map_err(failed(format!("inspect network {network}")))?;
    let ranges = inspected.ipam.and_then(|ipam| ipam.config).unwrap_or_default();
    Ok(ranges.into_iter().find_map(|range| range.gateway?.parse().ok()))
}

/// Returns whether `address` belongs to this machine, so that links can listen on it.
pub(super) fn is_local(address: IpAddr) -> bool {
    !TcpListener::bind((address, 0)).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
}

/// Waits until `ip` answers a connection attempt from this machine.
///
/// Docker reuses subnets, so a closed socket of an earlier run may have sent a packet to `ip` just before the address
/// existed. If the last ARP request for that packet went unanswered, Linux also fails the connections of the next second.
async fn wait_until_reachable(node: &str, ip: IpAddr, dialer: &Dialer, clock: RunClock) -> Result<(), BackendError> {
    let until = clock.now().plus(REACH_TIMEOUT);
    while let ConnectOutcome::NoAnswer = connect((ip, FIRST_PORT).into(), dialer, clock).await {
        if clock.now() >= until {
            return Err(BackendError::Limit(format!(
                "this machine got no answer from the address {ip} of node `{node}` within {} s; check that no firewall \
                 or VPN takes the traffic to Docker's networks",
                REACH_TIMEOUT.as_secs()
            )));
        }
        clock.sleep(REACH_INTERVAL).await;
    }
    Ok(())
}

/// The networks of one system.
#[derive(Clone, Debug)]
pub(super) struct Networks {
    clients: Network,
    nodes: Network,
}

impl Networks {
    pub(super) async fn create(docker: &Docker, owner: &Owner) -> Result<Self, BackendError> {
        let clients = Network::create(docker, owner, "clients").await?;
        managed::check_same_engine(&clients.name).await?;
        let nodes = Network::create(docker, owner, "back-end").await?;
        Ok(Self { clients, nodes })
    }

    /// Returns the address at which nodes reach the host.
    pub(super) const fn host(&self) -> IpAddr {
        self.nodes.host
    }
}

/// A node's addresses and the container that holds them.
#[derive(Debug)]
pub(super) struct Addresses {
    /// The container whose network namespace the node joins.
    pub(super) container: String,
    pub(super) on_clients: IpAddr,
    pub(super) on_nodes: IpAddr,
    ports_used: u16,
}

impl Addresses {
    /// Other nodes reach the holder by each host name in `aliases`.
    pub(super) async fn create_holder(
        containers: &Containers,
        networks: &Networks,
        node: &str,
        aliases: Vec<String>,
        clock: RunClock,
    ) -> Result<Self, BackendError> {
        let what = format!("create the container that holds the addresses of node `{node}`");
        let mut image = containers.image(&image::base()).await?.image;
        image.entrypoint = Some("sleep".to_owned());
        let request = image
            .with_cmd(["infinity"])
            .with_hostname(node)
            .with_user(engine::user());
        let clients = networks.clients.name.clone();
        let configure = move |host: &mut HostConfig| host.network_mode = Some(clients.clone());
        let name = format!("{node}.addresses");
        let holder = containers.create((&name, node), request, configure, &what).await?;
        let (docker, id) = (&containers.docker, holder.id());
        // A request has only one network.
        let connect = NetworkConnectRequest {
            container: id.to_owned(),
            endpoint_config: Some(EndpointSettings {
                aliases: Some(aliases),
                ..EndpointSettings::default()
            }),
        };
        let connected = docker.connect_network(&networks.nodes.name, connect).await;
        connected.map_err(failed(&*what))?;
        let inspected = docker.inspect_container(id, None::<InspectContainerOptions>).await;
        let settings = inspected.map_err(failed(&*what))?.network_settings;
        let own = settings.and_then(|it| it.networks).unwrap_or_default();
        let on = |network: &Network| own.get(&network.name)?.ip_address.as_ref()?.parse().ok();
        let (Some(on_clients), Some(on_nodes)) = (on(&networks.clients), on(&networks.nodes)) else {
            return Err(BackendError::Limit(format!("failed to {what}: it has no IP address")));
        };
        for ip in [on_clients, on_nodes] {
            wait_until_reachable(node, ip, &Dialer::default(), clock).await?;
        }
        Ok(Self {
            container: id.to_owned(),
            on_clients,
            on_nodes,
            ports_used: 0,
        })
    }

    /// Allocates another address on the network of `plane`.
    pub(super) fn allocate(&mut self, node: &str, plane: Plane) -> Result<SocketAddr, BackendError> {
        if self.ports_used >= PORTS_MAX {
            return Err(BackendError::Limit(format!(
                "node `{node}` already has the maximum of {PORTS_MAX} addresses"
            )));
        }
        let port = FIRST_PORT + self.ports_used;
        self.ports_used += 1;
        let on = if plane == Plane::Client {
            self.on_clients
        } else {
            self.on_nodes
        };
        Ok((on, port).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn new_address_is_awaited_for_ten_seconds() {
        for (answers_after_s, ends_after_s, is_reached) in [(0, 0, true), (3, 3, true), (60, 10, false)] {
            let clock = RunClock::start_virtual();
            let seconds = move || clock.now().as_millis_f64() as u64 / 1000;
            let dialer = Dialer::new(move |_| {
                let error = match seconds() < answers_after_s {
                    true => ErrorKind::HostUnreachable,
                    false => ErrorKind::ConnectionRefused,
                };
                Box::pin(std::future::ready(Err(error.into())))
            });
            let result = wait_until_reachable("n2", [172, 18, 0, 3].into(), &dialer, clock).await;
            assert_eq!((seconds(), result.is_ok()), (ends_after_s, is_reached));
            if let Err(error) = result {
                assert!(error.to_string().contains("172.18.0.3 of node `n2`"), "{error}");
            }
        }
    }
}
