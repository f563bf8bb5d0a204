//! The links of a system: proxies in the controller for clients, and the agents' packet filters between pods.

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
};

use async_trait::async_trait;
use firedrill_backend::{
    Count,
    direct_links::{NodeNetwork, PacketFilter, Probe, SourceRule},
};
use firedrill_core::base::lock;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::OnceCell;

use super::{Shared, node::State};
use crate::{
    agent::{client::Agents, protocol::Command},
    api::{self, Error},
    pod::Pod,
};

/// Where links lead while a node has no pod. It refuses connections; the pod's old address may be reused.
const NOWHERE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 1);

impl Shared {
    /// Returns the current address of a node's `port`.
    pub(super) fn address(&self, node: &str, port: u16) -> SocketAddr {
        let ip = self
            .node(node)
            .ok()
            .and_then(|it| it.read(|state| state.pod.as_ref()?.ip()));
        ip.map_or(NOWHERE, |ip| SocketAddr::new(ip, port))
    }

    pub(super) fn retarget_links(&self) {
        for (links, ports) in [
            (&self.clients, &self.client_ports),
            (&self.exposed, &self.exposed_ports),
        ] {
            for (link, port) in lock(ports).iter() {
                // This fails only once the links are closed.
                let _ = links.set_upstream(link, self.address(&link.to, *port));
            }
        }
    }

    /// Returns the current address of each node that takes load.
    pub(super) fn client_addresses(&self) -> BTreeMap<String, SocketAddr> {
        let ports = lock(&self.client_ports);
        let address =
            |(link, port): (&firedrill_backend::LinkId, &u16)| (link.to.clone(), self.address(&link.to, *port));
        ports.iter().map(address).collect()
    }

    pub(super) fn networks(&self) -> BTreeMap<String, PodNetwork> {
        let network = |state: &State| PodNetwork {
            place: state.pod.as_ref().filter(|it| it.ip().is_some()).map(|it| Place {
                agents: Arc::clone(&self.agents),
                host: it.host().to_owned(),
                uid: it.uid().to_owned(),
            }),
            ips: state.ips.clone(),
            service_ips: state.service_ips.clone(),
            node_port: OnceCell::new(),
        };
        let nodes = self.all_nodes().into_iter();
        nodes.map(|node| (node.name.clone(), node.read(network))).collect()
    }

    /// Returns the addresses of the Services in `namespace` that select `pod` and none of the system's other pods.
    pub(super) async fn own_services(&self, namespace: &str, pod: &Pod) -> Result<Vec<IpAddr>, Error> {
        let services = self
            .api
            .list::<Value>(&api::path(namespace, "services"), "")
            .await?
            .items;
        let pods = lock(&self.assignment).pods.clone();
        let is_own = |service: &&Value| {
            let selector = service["spec"]["selector"].as_object();
            let selects =
                |pod: &&Pod| selector.is_some_and(|it| it.iter().all(|(key, value)| pod.label(key) == value.as_str()));
            pods.values().filter(selects).map(Pod::uid).eq([pod.uid()])
        };
        let own = services.iter().filter(is_own);
        Ok(own
            .filter_map(|it| it["spec"]["clusterIP"].as_str()?.parse().ok())
            .collect())
    }
}

/// A pod, and how to reach its agent.
#[derive(Clone)]
struct Place {
    agents: Arc<Agents>,
    host: String,
    uid: String,
}

impl Place {
    async fn run<T: DeserializeOwned>(&self, command: Command) -> io::Result<T> {
        Ok(self.agents.run((&self.host, &self.uid), command).await?)
    }
}

/// A snapshot of a node's network.
pub(super) struct PodNetwork {
    place: Option<Place>,
    ips: Vec<IpAddr>,
    /// Replies on a connection to a Service come from the Service's address.
    service_ips: Vec<IpAddr>,
    node_port: OnceCell<Option<String>>,
}

#[async_trait]
impl NodeNetwork for PodNetwork {
    const SHAPES: bool = true;

    fn incarnation(&self) -> Option<u64> {
        let Place { agents, host, uid } = self.place.as_ref()?;
        Some(xxhash_rust::xxh3::xxh3_64_with_seed(
            uid.as_bytes(),
            agents.generation(host),
        ))
    }

    fn addresses(&self) -> Vec<IpAddr> {
        [&self.ips[..], &self.service_ips].concat()
    }

    fn address_from(&self, _: &Self) -> Option<IpAddr> {
        Some(self.ips.iter().copied().find(IpAddr::is_ipv4).unwrap_or(NOWHERE.ip()))
    }

    async fn open_filter(&self) -> io::Result<Box<dyn PacketFilter>> {
        let place = self.place.clone().ok_or(io::ErrorKind::NotFound)?;
        let probe_port = place.run(Command::OpenFilter).await?;
        Ok(Box::new(RemoteFilter { place, probe_port }))
    }

    /// The host rewrites the source of a connection to a NodePort, and where it leads is unknown.
    async fn unfiltered_path(&self, _: &Self) -> Option<String> {
        let find = async || self.place.as_ref()?.run(Command::FindNodePort).await.ok().flatten();
        let connection = self.node_port.get_or_init(find).await.as_ref()?;
        Some(format!(
            "what may be a NodePort ({connection}); use pod addresses or a ClusterIP"
        ))
    }
}

/// A filter in an agent. It ends with the lease, or when the pod gets a new one.
struct RemoteFilter {
    place: Place,
    probe_port: u16,
}

impl std::fmt::Debug for RemoteFilter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the filter of pod {}", self.place.uid)
    }
}

#[async_trait]
impl PacketFilter for RemoteFilter {
    async fn set(&mut self, rules: &[SourceRule]) -> io::Result<()> {
        self.place.run(Command::SetRules(rules.to_vec())).await
    }

    async fn counts(&mut self) -> io::Result<Vec<(String, Count)>> {
        self.place.run(Command::Counts).await
    }

    fn probe_port(&self) -> u16 {
        self.probe_port
    }

    async fn exchange(&mut self, probes: &[Probe]) -> io::Result<Vec<u64>> {
        self.place.run(Command::Exchange(probes.to_vec())).await
    }
}
