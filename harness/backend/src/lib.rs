//! Backends run nodes and provide the reversible primitives from which faults are built.
//!
//! A backend knows about processes and links, but not about faults, systems or scenarios. A fault is written once
//! against these primitives and runs on any backend that has them. Each backend declares a [`Capability`] set, so that
//! unsupported faults are rejected before the run.

mod capability;
pub mod clock;
mod coalesce;
mod config;
mod connect;
mod connection_log;
pub mod direct_links;
pub mod disk;
pub mod dns;
#[cfg(feature = "docker")]
pub mod docker;
#[cfg(feature = "docker")]
mod docker_api;
mod exec;
mod helper;
pub mod host_load;
mod info;
mod interfaces;
mod isolation;
pub mod journal;
mod link;
pub mod link_net;
mod log_lines;
mod namespace;
mod network;
mod node;
mod node_log;
mod orchestrator;
mod otel_env;
mod pidfd;
pub mod process;
pub mod procfs;
mod ready;
mod registry;
mod reply_drop;
mod seccomp;
mod shared;
mod socket_owner;
mod supervised;
mod sweep;
mod traffic;

use std::collections::BTreeSet;

use async_trait::async_trait;
use tokio::sync::broadcast;

pub use capability::Capability;
pub use config::BackendConfig;
pub use connect::dial;
#[cfg(feature = "docker")]
pub use docker_api::template::ContainerTemplate;
pub use exec::ExecSpec;
#[doc(hidden)]
pub use firedrill_core::registry::inventory;
pub use info::{BackendInfo, BoxedFuture, CleanupReport, NodeKind, StartFuture};
pub use interfaces::{Commands, ExistingContainers, FuseDisks, Limits, Pids};
pub use isolation::{Egress, IsolationSpec};
pub use link::SLICES_PER_S;
pub use link::{Direction, Endpoint, HalfProbe, LinkId, LinkRule, Plane, ProbeResult};
pub use log_lines::{LogDirectory, LogFollower, LogScanner};
pub use namespace::ClientNamespace;
pub use network::{Links, MixedLinks, Network};
pub use node::{
    Image, NodeLimits, NodeSignal, NodeSpec, Ready, ReadyCheck, START_TIMEOUT, SignalEvidence, Started, StopPolicy,
    TearDownReport,
};
pub use orchestrator::{Orchestrator, PodSelector, RemoteDriver, Revision, RolloutStatus};
pub use registry::{ALL, CONTAINERS_MISSING, DEFAULT, find, node_kind};
pub use reply_drop::{Pattern, ReplyDrop};
pub use shared::{SharedBackend, client_group};
pub use supervised::Supervised;
pub use sweep::{SweepReport, clean_up_run, sweep};
pub use traffic::{Bypass, Count, Effect, Traffic};

use clock::WallClocks;
use firedrill_core::history::{ProcessEvent, Recorder};

/// Any error, for callbacks and adapters that are written outside this crate.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The settings of a testcontainers request. Without the `docker` feature, there are none.
#[cfg(not(feature = "docker"))]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ContainerTemplate {}

/// A backend operation failed.
#[derive(Debug, thiserror::Error)]
pub enum BackendError {
    /// No node with this name was started on this backend.
    #[error("no node `{0}` was started by this run")]
    UnknownNode(String),
    /// The operation needs a running node.
    #[error("node `{node}` is not running: {how}")]
    NotRunning {
        /// The node.
        node: String,
        /// How it exited.
        how: String,
    },
    /// The node is already running.
    #[error("node `{0}` is already running")]
    AlreadyRunning(String),
    /// The node is ready, but something else started it before this request.
    #[error("node `{0}` was restarted by something else before its fault was healed")]
    RestartedEarly(String),
    /// No link with this id was opened on this backend.
    #[error("no link `{0}` was opened by this run")]
    UnknownLink(LinkId),
    /// A node did not become ready.
    #[error("node `{node}` did not become ready: {why}; the end of its log:\n{log}")]
    NotReady {
        /// The node.
        node: String,
        /// The reason.
        why: String,
        /// The end of its log.
        log: String,
    },
    /// A command on a node failed or did not finish in time.
    #[error("`{name}` on {node} {how}; the end of its output:\n{output}")]
    ExecFailed {
        /// The command's name, such as `init`.
        name: String,
        /// The node.
        node: String,
        /// Its exit status, or the timeout.
        how: String,
        /// Its last lines.
        output: String,
    },
    /// A start or stop timeout expired. The message names the setting to raise.
    #[error("{0}")]
    TimedOut(String),
    /// The requested effect was not confirmed in time.
    #[error("{what}: not confirmed within {timeout:?} ({observed})")]
    NoEvidence {
        /// The expected effect.
        what: String,
        /// The timeout.
        timeout: std::time::Duration,
        /// What was observed instead.
        observed: String,
    },
    /// An operating system call failed.
    #[error("failed to {what}: {source}")]
    Os {
        /// The attempted action, including the names involved.
        what: String,
        /// The underlying error.
        source: std::io::Error,
    },
    /// A backend limit was reached, or the operation is not supported.
    #[error("{0}")]
    Limit(String),
    /// The backend has been torn down.
    #[error("the backend is torn down")]
    Closed,
}

impl BackendError {
    /// Returns a function that turns an I/O error into a failure to do `what`.
    pub fn os(what: &str) -> impl FnOnce(std::io::Error) -> Self + use<> {
        let what = what.to_owned();
        move |source| Self::Os { what, source }
    }
}

impl From<journal::JournalError> for BackendError {
    fn from(error: journal::JournalError) -> Self {
        Self::os(&format!("{} {}", error.what, error.path.display()))(error.source)
    }
}

/// Maximum size of one link probe in each direction, in bytes.
pub const PROBE_BYTES_MAX: usize = 128 << 10;

/// Runs the nodes of one system. All else that it can do is an optional interface, whose accessor fails if it has none.
#[async_trait]
pub trait Backend: Send + Sync {
    /// Returns the name used with `--backend`.
    fn name(&self) -> &'static str;

    /// Gives the backend the run's history, for events other than starts and exits. Call this first.
    fn record_to(&self, _recorder: &Recorder) {}

    /// Starts or restarts a node and waits until it is ready.
    ///
    /// # Errors
    /// Fails if the node is already running. Also fails, leaving the node stopped, if it cannot be started, exits early
    /// or is not ready in time.
    async fn start(&self, node: &NodeSpec) -> Result<Started, BackendError>;

    /// Returns the running nodes, including frozen ones.
    fn running(&self) -> BTreeSet<String>;

    /// Signals all `nodes` at once and waits a bounded time for evidence of the effect.
    ///
    /// # Errors
    /// Fails if a node is not running, in which case none is signalled, or if the effect is not confirmed.
    async fn signal(&self, nodes: &[String], signal: NodeSignal) -> Result<Vec<SignalEvidence>, BackendError>;

    /// Subscribes to node start and exit events. Call this before starting the first node.
    fn process_events(&self) -> broadcast::Receiver<ProcessEvent>;

    /// Stops every node (gracefully, then by force), closes every link and releases the ports. Idempotent.
    ///
    /// # Errors
    /// A node that cannot be stopped is not an error; it is listed in the report.
    async fn tear_down(&self) -> Result<TearDownReport, BackendError>;

    /// Returns its [`Network`].
    fn network(&self) -> Result<&dyn Network, BackendError> {
        Err(lacks(self.name(), "has no network"))
    }

    /// Returns its [`Links`].
    fn links(&self) -> Result<&dyn Links, BackendError> {
        Err(lacks(self.name(), "has no links"))
    }

    /// Returns its [`ExistingContainers`].
    fn existing_containers(&self) -> Result<&dyn ExistingContainers, BackendError> {
        Err(lacks(
            self.name(),
            "does not use existing containers or Compose; use `--backend existing`",
        ))
    }

    /// Returns its [`Commands`].
    fn commands(&self) -> Result<&dyn Commands, BackendError> {
        Err(lacks(self.name(), "cannot run commands on nodes or erase their data"))
    }

    /// Returns its [`Limits`].
    fn resource_limits(&self) -> Result<&dyn Limits, BackendError> {
        Err(lacks(self.name(), "cannot limit the resources of nodes"))
    }

    /// Returns its [`FuseDisks`].
    fn fuse_disks(&self) -> Result<&dyn FuseDisks, BackendError> {
        Err(lacks(self.name(), "has no FUSE disks"))
    }

    /// Returns its [`Pids`].
    fn pids(&self) -> Result<&dyn Pids, BackendError> {
        Err(lacks(self.name(), "cannot list the processes of nodes"))
    }

    /// Returns its [`WallClocks`].
    fn wall_clocks(&self) -> Result<&dyn WallClocks, BackendError> {
        Err(lacks(self.name(), "cannot shift the clocks of nodes"))
    }

    /// Returns its [`NameServer`](dns::NameServer).
    fn name_server(&self) -> Result<&dns::NameServer, BackendError> {
        Err(lacks(self.name(), "has no name server"))
    }

    /// Returns its [`Orchestrator`].
    fn orchestrator(&self) -> Result<&dyn Orchestrator, BackendError> {
        Err(lacks(self.name(), "runs no pods; use `--backend kubernetes`"))
    }
}

fn lacks(backend: &str, what: &str) -> BackendError {
    BackendError::Limit(format!("backend `{backend}` {what}"))
}

#[test]
fn helper_process() {
    process::testing::run_role();
}
