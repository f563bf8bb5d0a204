//! A small pool of lazily opened connections to the nodes, each shared by many sessions.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use firedrill_proto::chat::v1::NodeAddress;
use tonic::transport::{Channel, Endpoint};

use crate::{
    grpc::Connector,
    host::{self, Host},
};

/// Connection and keep-alive settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChannelOptions {
    /// Number of connections per node. A session always uses the same one.
    pub connections_per_node: usize,
    /// Timeout from dialling to the server's first byte. Keep it below the call timeout, so that an unsent call is
    /// recognised as such.
    pub connect_timeout: Duration,
    /// Interval between keep-alive pings.
    pub keepalive_interval: Duration,
    /// Time to wait for a ping's response before closing the connection and failing its calls.
    pub keepalive_timeout: Duration,
    /// HTTP/2 flow-control window per stream, in bytes. It bounds what is buffered for a client that stops reading.
    pub stream_window_bytes: u32,
    /// HTTP/2 flow-control window per connection, in bytes. It must cover all stream windows together, or unread
    /// streams block the others. The HTTP/2 layer also closes the connection if the overhead of unread frames (256
    /// bytes for a small one) exceeds half of it.
    pub connection_window_bytes: u32,
}

impl Default for ChannelOptions {
    fn default() -> Self {
        Self {
            connections_per_node: 2,
            connect_timeout: Duration::from_millis(500),
            keepalive_interval: Duration::from_secs(2),
            keepalive_timeout: Duration::from_secs(2),
            stream_window_bytes: 64 << 10,
            // The maximum that HTTP/2 allows.
            connection_window_bytes: i32::MAX.unsigned_abs(),
        }
    }
}

/// The connections to a cluster's nodes. Clones share them.
#[derive(Clone, Debug)]
pub struct Channels {
    addresses: Arc<Mutex<BTreeMap<u64, String>>>,
    options: ChannelOptions,
    host: Option<Arc<dyn Host>>,
    open: Arc<Mutex<BTreeMap<(u64, usize), Channel>>>,
}

impl Channels {
    /// Creates a pool for `addresses` (`host:port` by node id), which may point at proxies.
    #[must_use]
    pub fn new(addresses: BTreeMap<u64, String>, options: ChannelOptions) -> Self {
        Self {
            addresses: Arc::new(Mutex::new(addresses)),
            options,
            host: host::current(),
            open: Arc::default(),
        }
    }

    /// Returns the ids of all nodes with a known address.
    pub fn nodes(&self) -> impl Iterator<Item = u64> + use<> {
        let known = self.addresses.lock().unwrap_or_else(PoisonError::into_inner);
        known.keys().copied().collect::<Vec<_>>().into_iter()
    }

    /// Returns the address of `node`.
    #[must_use]
    pub fn address(&self, node: u64) -> Option<String> {
        let known = self.addresses.lock().unwrap_or_else(PoisonError::into_inner);
        known.get(&node).cloned()
    }

    /// Adds the addresses of new nodes. Known addresses are kept, because they may point at a proxy.
    pub fn add_nodes(&self, nodes: &[NodeAddress]) {
        let mut known = self.addresses.lock().unwrap_or_else(PoisonError::into_inner);
        for it in nodes {
            known.entry(it.node).or_insert_with(|| it.address.clone());
        }
    }

    /// Returns the connection to `node` for `lane`, or `None` if the node has no address. It connects on first use and
    /// reconnects after a failure. Must be called on a tokio runtime.
    #[must_use]
    pub fn get(&self, node: u64, lane: u64) -> Option<Channel> {
        let known = self.addresses.lock().unwrap_or_else(PoisonError::into_inner);
        let address = known.get(&node)?;
        let lanes = self.options.connections_per_node.max(1) as u64;
        let lane = usize::try_from(lane % lanes).unwrap_or(0);
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        let channel = open.entry((node, lane)).or_insert_with(|| self.connect(address));
        Some(channel.clone())
    }

    fn connect(&self, address: &str) -> Channel {
        // The connector has the real address; the URI only sets the request authority.
        Endpoint::from_static("http://chat")
            .initial_stream_window_size(self.options.stream_window_bytes)
            .initial_connection_window_size(self.options.connection_window_bytes)
            .http2_keep_alive_interval(self.options.keepalive_interval)
            .keep_alive_timeout(self.options.keepalive_timeout)
            .keep_alive_while_idle(true)
            .connect_with_connector_lazy(Connector::on(self.host.clone(), address, self.options.connect_timeout))
    }
}
