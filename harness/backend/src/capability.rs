//! Capabilities, used to reject unsupported faults before a run.

/// The name of a feature that a fault may require. A plan is rejected if neither the backend nor the system provides it.
///
/// Each primitive defines its capability as a constant beside it. This file has those of backends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Capability(&'static str);

impl Capability {
    /// The backend can start and kill nodes.
    pub const PROCESSES: Self = Self("processes");
    /// The backend can freeze and resume nodes.
    pub const FREEZE: Self = Self("freeze");
    /// Links between nodes can be cut or made lossy, per direction.
    pub const LINKS: Self = Self("links");
    /// Links between nodes support the same traffic shaping as client links.
    pub const SHAPED_LINKS: Self = Self("shaped_links");
    /// Links between clients and nodes can be cut or made lossy, per direction.
    pub const CLIENT_LINKS: Self = Self("client_links");
    /// Faults between nodes act on single packets, so they can reject, reorder and duplicate them.
    pub const PACKETS: Self = Self("packets");
    /// Links can add latency.
    pub const DELAY: Self = Self("delay");
    /// Links can limit bandwidth.
    pub const BANDWIDTH: Self = Self("bandwidth");
    /// Links can limit the number of connections.
    pub const CONNECTIONS: Self = Self("connections");
    /// Links can drop the reply to a chosen request.
    pub const DROP_REPLY: Self = Self("drop_reply");
    /// The backend can limit a node's CPU and memory.
    pub const LIMITS: Self = Self("limits");
    /// A node's unsynced writes are lost when it dies.
    pub const VOLATILE_DISK: Self = Self("volatile_disk");
    /// Each node has a FUSE disk, whose calls can be delayed or failed.
    pub const FUSE_DISK: Self = Self("fuse_disk");
    /// The backend can shift a node's wall clock.
    pub const WALL_CLOCK: Self = Self("wall_clock");
    /// The backend can serve the nodes' names over DNS.
    pub const DNS: Self = Self("dns");
    /// Nodes are pods, which Kubernetes can evict, update and scale.
    pub const PODS: Self = Self("pods");

    /// Defines a capability.
    #[must_use]
    pub const fn new(name: &'static str) -> Self {
        Self(name)
    }

    /// Returns the name used in messages and plans.
    #[must_use]
    pub const fn name(self) -> &'static str {
        self.0
    }
}
