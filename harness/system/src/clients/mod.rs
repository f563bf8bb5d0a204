//! Minimal clients for external systems. They send load and classify the outcome of each attempt.
//!
//! Each call makes one attempt, on the node that the client's [`Balancer`] picks or, for Redis, on the primary. To add
//! a client, implement [`OpClient`] and call [`register_client!`](crate::register_client).

mod channels;
mod connect_error;
mod etcd;
mod grpc_health;
mod http;
mod http1;
mod http_body;
mod kind;
mod pool;
mod redis;
mod tcp;
#[cfg(test)]
mod tests;
mod tls;
mod websocket;

use std::{
    net::SocketAddr,
    sync::{Arc, LazyLock},
};

#[doc(hidden)]
pub use firedrill_core::registry::inventory;
use firedrill_core::{history::NodeStatus, registry::merge};
pub(crate) use firedrill_workload::RequestSpec as ClientOptions;
use firedrill_workload::{Balancer, client::OpClient};

/// The name of etcd's replica group.
pub use etcd::GROUP as ETCD_GROUP;
use http1::Http1;
pub use kind::ClientKind;
pub use tls::{Tls, TlsSpec};

/// A node as seen by clients.
#[derive(Clone, Debug)]
pub struct ClientNode {
    /// Its name.
    pub name: String,
    /// The link address that clients connect to, with [`firedrill_backend::dial`].
    pub address: SocketAddr,
    /// The address that its peers use to reach and identify it, if known.
    pub peer_address: Option<SocketAddr>,
    /// Set if its client port uses TLS. Only the HTTP and WebSocket clients support that.
    pub tls: Option<Tls>,
}

/// A client's entry in the registry used by the help text and the system loader.
#[derive(Clone, Copy, Debug)]
pub struct ClientInfo {
    /// Its name in scenarios.
    pub name: &'static str,
    /// One-line description.
    pub description: &'static str,
    /// Whether it runs `put` loads, whose items are read back and checked. If not, it runs `request` loads.
    pub stores_items: bool,
    /// Creates the client.
    pub open: fn(Vec<ClientNode>, &ClientOptions) -> Arc<dyn OpClient>,
    /// Creates the probe that finds the leader, if nodes report it. The `leader` target and `failover` need one.
    pub status_probe: Option<fn() -> Box<dyn StatusProbe>>,
}

/// Queries the status of nodes. All nodes form one replica group, which is named after the client.
#[async_trait::async_trait]
pub trait StatusProbe: Send + Sync {
    /// Returns the status of the node whose client port is at `address`, or `None` if it does not respond.
    async fn status(&self, address: SocketAddr) -> Option<NodeStatus>;
}

/// Makes a client available to scenarios: `register_client!(ClientInfo { name: "memcached", .. });`.
#[macro_export]
macro_rules! register_client {
    ($info:expr) => {
        $crate::clients::inventory::submit!($info);
    };
}

inventory::collect!(ClientInfo);

/// Returns all clients.
#[must_use]
pub fn all() -> &'static [ClientInfo] {
    static ALL: LazyLock<Vec<ClientInfo>> = LazyLock::new(|| {
        let registered = inventory::iter::<ClientInfo>.into_iter().copied();
        merge("client", BUILT_IN.iter().copied(), registered, |client| client.name)
    });
    &ALL
}

const BUILT_IN: &[ClientInfo] = &[
    ClientInfo {
        name: "tcp",
        description: "connects, optionally sends a few bytes, and waits for a response with the expected prefix",
        stores_items: false,
        open: |nodes, options| Arc::new(tcp::Tcp::new(nodes, options)),
        status_probe: None,
    },
    ClientInfo {
        name: "http",
        description: "sends an HTTP/1.1 request, optionally over TLS; the expected status, by default any 2xx, with the expected body is a success",
        stores_items: false,
        open: |nodes, options| Arc::new(http::Http::new(nodes, options)),
        status_probe: None,
    },
    ClientInfo {
        name: "websocket",
        description: "sends a message on a WebSocket that stays open and waits for the reply; without `send`, performs a handshake",
        stores_items: false,
        open: |nodes, options| Arc::new(websocket::WebSocket::new(nodes, options)),
        status_probe: None,
    },
    ClientInfo {
        name: "grpc_health",
        description: "calls the gRPC health service; SERVING is a success",
        stores_items: false,
        open: |nodes, options| Arc::new(grpc_health::GrpcHealth::new(nodes, options)),
        status_probe: None,
    },
    ClientInfo {
        name: "etcd",
        description: "writes each key once to etcd 3.4 or later, and reads the keys back linearizably",
        stores_items: true,
        open: |nodes, options| Arc::new(etcd::Etcd::new(nodes, options)),
        status_probe: Some(|| Box::new(EtcdProbe(Http1::default()))),
    },
    ClientInfo {
        name: "redis",
        description: "appends each item once to a list in Valkey or Redis 5 or later, on the primary reported by the sentinels, and \
         reads the lists back",
        stores_items: true,
        open: |nodes, options| Arc::new(redis::Redis::new(nodes, options)),
        status_probe: Some(|| Box::new(redis::RedisProbe::default())),
    },
];

/// Returns the client called `name`.
#[must_use]
pub fn find(name: &str) -> Option<&'static ClientInfo> {
    all().iter().find(|client| client.name == name)
}

struct EtcdProbe(Http1);

#[async_trait::async_trait]
impl StatusProbe for EtcdProbe {
    async fn status(&self, address: SocketAddr) -> Option<NodeStatus> {
        etcd::status(&self.0, address).await
    }
}

/// Returns the key that, once it exists, makes a store reject the run's puts.
fn fence_key(options: &ClientOptions) -> bytes::Bytes {
    format!("firedrill/{}fence", options.key_scope).into()
}

/// Parses the decimal value of a register. Anything else becomes 0, which no operation writes.
fn register_value(bytes: &[u8]) -> u64 {
    String::from_utf8_lossy(bytes).parse().unwrap_or(0)
}

fn balancer(nodes: &[ClientNode]) -> Balancer {
    Balancer::new(nodes.iter().map(|node| node.name.clone()))
}
