//! Describes the network that an external system asks its backend for.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// The nodes that get their own namespaces.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IsolationSpec {
    /// The node names, which are also their host names.
    pub nodes: Vec<String>,
    /// The groups of clients. Each is a host on the nodes' network.
    pub clients: Vec<String>,
    /// Whether nodes reach each other's reserved ports at 127.0.0.1. They then share one range of ephemeral ports.
    pub shared_loopback: bool,
    /// The TCP services outside the system that nodes can reach.
    pub egress: Vec<Egress>,
}

/// A TCP service outside the system.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Egress {
    /// Its host name or IP address.
    pub host: String,
    /// The address at which nodes reach it. It is the same as on the host, and either IPv4 or `::1`.
    pub address: SocketAddr,
}
