//! A backend's description and entry points.

use std::{pin::Pin, sync::Arc};

use firedrill_core::base::RunClock;

use crate::{Backend, BackendConfig, BackendError, Capability, journal::JournalAction};

/// A boxed future.
pub type BoxedFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Future that resolves to a started backend.
pub type StartFuture = BoxedFuture<Result<Arc<dyn Backend>, BackendError>>;

/// The result of cleaning up a run's resources on the backends.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CleanupReport {
    /// Pids of the processes that were killed.
    pub killed: Vec<u32>,
    /// What could not be cleaned up.
    pub left: Vec<String>,
}

/// What the nodes of a backend are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeKind {
    /// Programs of this host, which run as descendants of the harness. The backend can give them their own namespaces.
    Processes,
    /// Containers that the backend creates on this host.
    Containers,
    /// Containers that the system names. The backend cannot create nodes.
    ExistingContainers,
    /// Pods of a Kubernetes cluster. The controller runs in the cluster too.
    Pods,
    /// Tasks of the harness, in virtual time.
    Simulated {
        /// The kinds of system that the backend can run.
        systems: &'static [&'static str],
    },
}

/// A backend's description and entry points.
#[derive(Clone, Copy, Debug)]
pub struct BackendInfo {
    /// The name used with `--backend`.
    pub name: &'static str,
    /// One-line description.
    pub description: &'static str,
    /// What its nodes are.
    pub nodes: NodeKind,
    /// Its capabilities.
    pub capabilities: &'static [Capability],
    /// Returns what this machine lacks to run nodes with the given images, and the remedy. May block briefly.
    pub missing: fn(&[&str]) -> Option<String>,
    /// Returns what this machine additionally lacks for network faults between nodes.
    pub missing_for_links: fn() -> Option<String>,
    /// Starts the backend for one system.
    pub start: fn(BackendConfig) -> StartFuture,
    /// Whether nodes can have volatile disks.
    pub disks: bool,
    /// Cleans up what a run left on this backend, given the run id. The outstanding journal actions indicate whether
    /// there can be anything; they are `None` if unknown.
    pub clean_up_run: fn(String, Option<Vec<JournalAction>>, RunClock) -> BoxedFuture<CleanupReport>,
}

impl BackendInfo {
    /// Returns whether it runs in virtual time.
    #[must_use]
    pub const fn is_virtual(&self) -> bool {
        matches!(self.nodes, NodeKind::Simulated { .. })
    }

    /// Returns whether nodes run from the container images that systems name.
    #[must_use]
    pub const fn runs_images(&self) -> bool {
        matches!(self.nodes, NodeKind::Containers | NodeKind::Pods)
    }

    /// Starts the backend for one system.
    ///
    /// # Errors
    /// Fails if a resource that the backend needs is unavailable.
    pub async fn start(&self, config: BackendConfig) -> Result<Arc<dyn Backend>, BackendError> {
        (self.start)(config).await
    }
}
