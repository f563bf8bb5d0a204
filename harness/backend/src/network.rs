//! The interfaces of a backend's network.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv6Addr, SocketAddr},
    path::Path,
    time::Duration,
};

use async_trait::async_trait;
use firedrill_core::base::Nanos;

use crate::{
    BackendError, ClientNamespace, Direction, IsolationSpec, LinkId, LinkRule, Plane, ProbeResult, Traffic,
    link_net::LinkNet,
};

/// Gives nodes their addresses, and opens the links between them.
#[async_trait]
pub trait Network: Send + Sync {
    /// Prepares the network for external programs, which may not use the addresses they are given. With `isolation`,
    /// each node gets its own namespaces; without, the backend watches for traffic that bypasses its proxies. Call this
    /// before reserving addresses. Containers have namespaces in either case.
    ///
    /// # Errors
    /// Fails if the namespaces cannot be created. See [`crate::process::namespaces_unavailable`].
    async fn prepare_network(&self, _isolation: Option<&IsolationSpec>) -> Result<(), BackendError> {
        Ok(())
    }

    /// Returns a node's own IP address, if it differs from that of its reserved addresses.
    fn node_ip(&self, _node: &str) -> Option<IpAddr> {
        None
    }

    /// Returns a node's own IPv6 address, if it has one.
    fn node_ipv6(&self, _node: &str) -> Option<Ipv6Addr> {
        None
    }

    /// Returns the host name by which other nodes reach `node`, if they can resolve one.
    fn host_name(&self, _node: &str) -> Option<String> {
        None
    }

    /// Returns whether the nodes of other systems are on this network too. Links then take their
    /// [qualified](firedrill_core::target::qualified) names.
    fn is_shared(&self) -> bool {
        false
    }

    /// Returns the network namespace of a group of clients, if it has one. Its hosts file is written to `hosts`.
    ///
    /// # Errors
    /// Fails if the group does not exist or the file cannot be written.
    fn client_namespace(&self, _group: &str, _hosts: &Path) -> Result<Option<ClientNamespace>, BackendError> {
        Ok(None)
    }

    /// Returns an address at which the host reaches a node's listen `address`, unaffected by network faults.
    ///
    /// # Errors
    /// Fails if no socket is available.
    async fn expose(&self, _node: &str, address: SocketAddr) -> Result<SocketAddr, BackendError> {
        Ok(address)
    }

    /// Reserves one listen address for `node` per entry of `planes`, on that plane's network if there are several. The
    /// addresses stay reserved until teardown, even while the node is down.
    ///
    /// # Errors
    /// Fails if not enough addresses are available.
    async fn reserve(&self, node: &str, planes: &[Plane]) -> Result<Vec<SocketAddr>, BackendError>;

    /// Opens a link to `upstream` and returns the address to dial. Open links before starting the nodes that dial them.
    /// Clients in this process connect with [`crate::dial`].
    ///
    /// # Errors
    /// Fails if the link is already open or no socket is available.
    async fn open_link(&self, link: LinkId, upstream: SocketAddr) -> Result<SocketAddr, BackendError>;

    /// Opens a shared proxy: one address at which all nodes dial node `to`, which listens on `upstream`. This is for
    /// programs that advertise one address to all peers. Each connection is assigned to the link from the dialling node
    /// to `to`, so those links must be open too.
    ///
    /// # Errors
    /// Fails if no socket is available or the backend cannot identify the dialling node.
    async fn open_shared_proxy(&self, to: &str, upstream: SocketAddr) -> Result<SocketAddr, BackendError>;
}

/// Applies rules to open links, and observes their effect.
#[async_trait]
pub trait Links: Send + Sync {
    /// Returns the open links.
    fn all(&self) -> Vec<LinkId>;

    /// Sets rules on link directions, all at once. Returns the time at which they took effect.
    ///
    /// # Errors
    /// Fails if a link is not open, in which case no rule is set.
    async fn set_rules(&self, rules: &[(LinkId, Direction, LinkRule)]) -> Result<Nanos, BackendError>;

    /// Returns whether rules on `link` act on packets. Probes of such a link see only
    /// [cuts and delays](LinkRule::seen_by_packet_probes).
    fn acts_on_packets(&self, _link: &LinkId) -> bool {
        false
    }

    /// Returns what rules have done so far to the target's own traffic on these link directions, in total.
    ///
    /// # Errors
    /// Fails if a link is not open or its counters cannot be read.
    async fn traffic(&self, halves: &[(LinkId, Direction)]) -> Result<Traffic, BackendError>;

    /// Resets every connection of a link at both ends and returns the number of connections.
    ///
    /// # Errors
    /// Fails if the link is not open.
    async fn reset(&self, link: &LinkId) -> Result<usize, BackendError>;

    /// Opens the given number of concurrent probe connections to a link, closes them and returns how many were
    /// admitted. The connections never reach a node.
    ///
    /// # Errors
    /// Fails if the link is not open.
    async fn probe_connections(&self, link: &LinkId, times: u32) -> Result<u32, BackendError>;

    /// Sends `bytes` bytes in each direction through each link's data path and records when the last byte arrives. The
    /// size is clamped between a few bytes and [`crate::PROBE_BYTES_MAX`], and the backend uses its own connections.
    ///
    /// Returns as soon as everything has arrived. Otherwise it waits at least `timeout`, and until the same probe has
    /// passed through a fault-free control path, so that a busy machine is not mistaken for a cut link.
    ///
    /// # Errors
    /// Fails if a link is not open or the control probe does not arrive.
    async fn probe(&self, links: &[LinkId], bytes: usize, timeout: Duration) -> Result<Vec<ProbeResult>, BackendError>;
}

/// A backend with proxies on some links, whose other links are direct: it filters their packets. It has [`Links`], to
/// whose methods these correspond.
#[async_trait]
pub trait MixedLinks: Send + Sync {
    /// Whether [`Links::acts_on_packets`] holds for the direct links.
    const ACTS_ON_PACKETS: bool = false;

    /// Returns the proxies.
    fn proxies(&self) -> &LinkNet;

    /// Returns the links of both kinds.
    fn open_links(&self) -> Vec<LinkId>;

    /// Returns whether `link` has no proxy. By default those between nodes have none.
    fn is_direct(&self, link: &LinkId) -> bool {
        link.plane == Plane::Peer
    }

    /// Sets rules on one or more direct links.
    async fn set_direct(&self, rules: &[(LinkId, Direction, LinkRule)]) -> Result<(), BackendError>;

    /// Returns the affected traffic of direct links.
    async fn direct_traffic(&self, halves: &[(LinkId, Direction)]) -> Result<Traffic, BackendError>;

    /// Probes one or more direct links.
    async fn probe_direct(
        &self,
        links: &[LinkId],
        bytes: usize,
        timeout: Duration,
    ) -> Result<Vec<ProbeResult>, BackendError>;

    /// Resets the connections of a link of either kind. By default only proxies can.
    async fn reset_link(&self, link: &LinkId) -> Result<usize, BackendError> {
        self.proxies().reset(link).await
    }

    /// Counts the probe connections that a link of either kind admits. By default only proxies can.
    async fn count_admitted(&self, link: &LinkId, times: u32) -> Result<u32, BackendError> {
        self.proxies().probe_connections(link, times).await
    }
}

#[async_trait]
impl<B: MixedLinks> Links for B {
    fn all(&self) -> Vec<LinkId> {
        self.open_links()
    }

    async fn set_rules(&self, rules: &[(LinkId, Direction, LinkRule)]) -> Result<Nanos, BackendError> {
        let (direct, proxied): (Vec<_>, Vec<_>) = rules.iter().cloned().partition(|it| self.is_direct(&it.0));
        if !direct.is_empty() {
            self.set_direct(&direct).await?;
        }
        self.proxies().set_rules(&proxied).await
    }

    fn acts_on_packets(&self, link: &LinkId) -> bool {
        B::ACTS_ON_PACKETS && self.is_direct(link)
    }

    async fn traffic(&self, halves: &[(LinkId, Direction)]) -> Result<Traffic, BackendError> {
        let (direct, proxied): (Vec<_>, Vec<_>) = halves.iter().cloned().partition(|it| self.is_direct(&it.0));
        let mut traffic = self.proxies().traffic(&proxied)?;
        traffic.merge(&self.direct_traffic(&direct).await?);
        Ok(traffic)
    }

    async fn reset(&self, link: &LinkId) -> Result<usize, BackendError> {
        self.reset_link(link).await
    }

    async fn probe_connections(&self, link: &LinkId, times: u32) -> Result<u32, BackendError> {
        self.count_admitted(link, times).await
    }

    async fn probe(&self, links: &[LinkId], bytes: usize, timeout: Duration) -> Result<Vec<ProbeResult>, BackendError> {
        let (direct, proxied): (Vec<_>, Vec<_>) = links.iter().cloned().partition(|it| self.is_direct(it));
        let of_proxies = self.proxies().probe(&proxied, bytes, timeout);
        if direct.is_empty() {
            return of_proxies.await;
        }
        let (of_direct, of_proxies) = tokio::try_join!(biased; self.probe_direct(&direct, bytes, timeout), of_proxies)?;
        let mut results: BTreeMap<_, _> = direct.iter().zip(of_direct).collect();
        results.extend(proxied.iter().zip(of_proxies));
        Ok(links.iter().map(|link| results[link]).collect())
    }
}
