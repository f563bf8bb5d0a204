//! Gives each node its own network, PID, mount, IPC and UTS namespaces, without root or external tools.
//!
//! Namespaces separate faults here. They are not a security sandbox.
//!
//! ```text
//!       n1: eth0 ──┐                      A host's neighbour table decides the path to each other one:
//!       n2: eth0 ──┼── bridge ── switch   straight across the kernel's bridge or, while a rule is
//!  clients: eth0 ──┘                      set, through the switch, which is a thread of the harness.
//! ```
//!
//! - `addresses`: IP addresses, MAC addresses and port ranges.
//! - `names`: host names.
//! - `holder`: the helper process that owns the namespaces and opens sockets in them.
//! - `wiring`, `netlink`: create the devices, routes and neighbour entries.
//! - `entry`: moves a starting node into its namespaces.
//! - `network`: the harness's handle: rules, probes and connections to nodes.
//! - `clients`: connects from the network namespace of a group of clients.
//! - `client_namespace`: runs a program in that namespace.
//! - `switch`, `shaper`, `connections`, `frame`: apply rules to packets.
//! - `egress`: relays connections from nodes to services outside.

pub(crate) mod addresses;
mod client_namespace;
mod clients;
mod connections;
pub(crate) mod egress;
mod entry;
mod frame;
mod handshakes;
mod holder;
pub(crate) mod names;
mod netlink;
mod network;
mod shaper;
mod switch;
mod wiring;

pub use client_namespace::ClientNamespace;
pub(crate) use entry::{NodeEntry, continue_pids_after, mount_proc};
pub(crate) use holder::Holder;
pub(crate) use names::ONE_ADDRESS_PER_NAME;
pub(crate) use network::Network;
pub(crate) use wiring::HAS_IPV6;
