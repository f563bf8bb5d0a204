//! The `sim` backend: runs the chat service's processes as tasks on one thread, in virtual time. See
//! docs/simulation.md.
//!
//! Nodes, gateways, discovery and clients run their real code, including gRPC. What is simulated lies below that:
//!
//! - `process`: a group of tasks and sockets that can be frozen and killed, and its wall clock.
//! - `network`: addresses, listeners, and links with their rules.
//! - `connection`: two byte streams to which a link's rules apply, as they do in a proxy of the `process` backend.
//! - `invariants`: checks on the Raft groups of the nodes. A node that violates one is ended.
//! - `backend`: the [`Backend`] on top of these.

mod backend;
mod clocks;
mod connection;
mod invariants;
mod network;
mod process;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use firedrill_backend::{Backend, BackendInfo, Capability, CleanupReport, NodeKind, register_backend};

const INFO: BackendInfo = BackendInfo {
    name: "sim",
    description: "runs the chat service in virtual time, repeatably; its times exclude CPU, disk and TCP costs",
    capabilities: &[
        Capability::PROCESSES,
        Capability::FREEZE,
        Capability::LINKS,
        Capability::SHAPED_LINKS,
        Capability::CLIENT_LINKS,
        Capability::DELAY,
        Capability::BANDWIDTH,
        Capability::CONNECTIONS,
        Capability::WALL_CLOCK,
    ],
    missing: |_| None,
    missing_for_links: || None,
    start: |config| Box::pin(async { Ok(Arc::new(backend::SimBackend::new(config)?) as Arc<dyn Backend>) }),
    disks: false,
    nodes: NodeKind::Simulated {
        systems: &["messaging"],
    },
    clean_up_run: |_, _, _| Box::pin(async { CleanupReport::default() }),
};

register_backend!(INFO);
