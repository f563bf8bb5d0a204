//! Capabilities of backends and systems, used to reject unsupported faults before a run.

/// A feature that a fault may require. A plan is rejected if neither the backend nor the system provides it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Capability {
    /// The backend can start and kill nodes.
    Processes,
    /// The backend can freeze and resume nodes.
    Freeze,
    /// Links between nodes can be cut or made lossy, per direction.
    Links,
    /// Links between nodes support the same traffic shaping as client links.
    ShapedLinks,
    /// Links between clients and nodes can be cut or made lossy, per direction.
    ClientLinks,
    /// Faults between nodes act on single packets, so they can reject, reorder and duplicate them.
    Packets,
    /// Links can add latency.
    Delay,
    /// Links can limit bandwidth.
    Bandwidth,
    /// Links can limit the number of connections.
    Connections,
    /// The backend can limit a node's CPU and memory.
    Limits,
    /// A node's unsynced writes are lost when it dies.
    VolatileDisk,
    /// Each node has a FUSE disk, whose calls can be delayed or failed.
    FuseDisk,
    /// The backend can shift a node's wall clock.
    WallClock,
    /// Nodes are pods, which Kubernetes can evict, update and scale.
    Pods,
    /// The system reports its leaders.
    Observe,
    /// The system can transfer leadership on request.
    LeaderTransfer,
    /// The request rate of the workload can be changed.
    Load,
    /// The workload's clients have sessions that they can drop.
    Sessions,
    /// The system can move a replica on request.
    Placement,
    /// Commands can run on the system's nodes.
    Exec,
    /// Spare nodes can be brought into service.
    AddMembers,
    /// Nodes can be removed from the system.
    RemoveMembers,
    /// The system's nodes can back up their data on request.
    Backups,
    /// The system's nodes can be started as a different release.
    Releases,
    /// Operator tools can reach the system over the same network path as users.
    Tools,
    /// A feature that an extension defines, by name.
    Custom(&'static str),
}

impl Capability {
    /// Returns the name used in messages and plans.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Processes => "processes",
            Self::Freeze => "freeze",
            Self::Links => "links",
            Self::ShapedLinks => "shaped_links",
            Self::ClientLinks => "client_links",
            Self::Packets => "packets",
            Self::Delay => "delay",
            Self::Bandwidth => "bandwidth",
            Self::Connections => "connections",
            Self::Limits => "limits",
            Self::VolatileDisk => "volatile_disk",
            Self::FuseDisk => "fuse_disk",
            Self::WallClock => "wall_clock",
            Self::Pods => "pods",
            Self::Observe => "observe",
            Self::LeaderTransfer => "leader_transfer",
            Self::Load => "load",
            Self::Sessions => "sessions",
            Self::Placement => "placement",
            Self::Exec => "exec",
            Self::AddMembers => "add_members",
            Self::RemoveMembers => "remove_members",
            Self::Backups => "backups",
            Self::Releases => "releases",
            Self::Tools => "tools",
            Self::Custom(name) => name,
        }
    }
}

impl std::fmt::Display for Capability {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}
