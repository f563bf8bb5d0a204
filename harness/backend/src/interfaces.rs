//! The optional interfaces of a [`Backend`](crate::Backend), other than its network.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use async_trait::async_trait;

use crate::{
    BackendError, ExecSpec, NodeLimits, NodeSpec, SignalEvidence,
    disk::{DetachedDisk, DiskFaults},
};

/// Uses containers that something else has started or described.
#[async_trait]
pub trait ExistingContainers: Send + Sync {
    /// Starts the services of a compose file, including those of `nodes` that have a profile. They run until this
    /// backend is torn down.
    /// `use_existing` lists the resources outside the run that it may use. Waits at least `start_timeout`.
    ///
    /// # Errors
    /// Fails if the services do not start.
    async fn compose(
        &self,
        file: &Path,
        nodes: &[&str],
        use_existing: &[String],
        start_timeout: std::time::Duration,
    ) -> Result<(), BackendError>;

    /// Selects the running container with this id as `node`, instead of looking for the node's name. Call this before
    /// reserving its addresses.
    fn select_container(&self, node: &str, id: &str);

    /// Takes all nodes from the running Compose project `name`. Call this before reserving addresses.
    ///
    /// # Errors
    /// Fails if another run uses the project.
    fn attach_project(&self, name: &str) -> Result<(), BackendError>;
}

/// Runs commands on nodes, and erases their data.
#[async_trait]
pub trait Commands: Send + Sync {
    /// Runs a command with a node's network, directory and disk, whether or not the node is running, and returns the
    /// last 4 KiB of its output. Its processes are killed when the first one exits, or if the call is cancelled.
    ///
    /// # Errors
    /// Fails unless the command exits with status 0 in time.
    async fn exec(&self, command: &ExecSpec) -> Result<String, BackendError>;

    /// Empties the directory and the disk of a stopped node. The run must have created that directory.
    ///
    /// # Errors
    /// Fails if the node is running, or its files cannot be removed.
    async fn erase(&self, node: &NodeSpec) -> Result<(), BackendError>;

    /// Returns a file that a running node has open for writing and that [`Self::erase`] would leave, if the backend
    /// can see one. The node's log does not count.
    fn file_written_outside(&self, _node: &NodeSpec) -> Option<PathBuf> {
        None
    }
}

/// Limits the resources of nodes.
#[async_trait]
pub trait Limits: Send + Sync {
    /// Replaces a node's resource limits. They persist across restarts. Returns once the kernel enforces them.
    ///
    /// # Errors
    /// Fails if they are not confirmed.
    async fn limit(&self, node: &str, limits: NodeLimits) -> Result<SignalEvidence, BackendError>;
}

/// Gives nodes FUSE disks.
#[async_trait]
pub trait FuseDisks: Send + Sync {
    /// Returns the faults of a node's FUSE disk. They persist across restarts and power losses.
    ///
    /// # Errors
    /// Fails if the node was never started with such a disk.
    fn disk_faults(&self, node: &str) -> Result<Arc<DiskFaults>, BackendError>;

    /// Writes back and unmounts the disk of a stopped node, until its next start.
    ///
    /// # Errors
    /// Fails if the node is running or has no mounted disk.
    async fn detach(&self, node: &str) -> Result<DetachedDisk, BackendError>;
}

/// Lists the processes of nodes.
pub trait Pids: Send + Sync {
    /// Returns the host pids of a node's program and its descendants.
    ///
    /// # Errors
    /// Fails if the node is not running.
    fn pids(&self, node: &str) -> Result<Vec<u32>, BackendError>;
}
