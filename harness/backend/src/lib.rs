//! Backends run nodes and provide the reversible primitives from which faults are built.
//!
//! A backend knows about processes and links, but not about faults, systems or scenarios. A fault is written once
//! against these primitives and runs on any backend that has them. Each backend declares a [`Capability`] set, so that
//! unsupported faults are rejected before the run.

mod capability;
pub mod clock;
mod config;
mod connect;
pub mod direct_links;
pub mod disk;
#[cfg(feature = "docker")]
pub mod docker;
mod exec;
mod helper;
pub mod host_load;
mod info;
mod isolation;
pub mod journal;
mod link;
pub mod link_net;
mod namespace;
mod node;
mod node_log;
mod orchestrator;
mod otel_env;
mod pidfd;
pub mod process;
pub mod procfs;
mod ready;
mod registry;
mod socket_owner;
mod sweep;
mod traffic;

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
};

use async_trait::async_trait;
use tokio::sync::broadcast;

pub use capability::Capability;
pub use config::BackendConfig;
#[cfg(feature = "docker")]
pub use docker::ContainerTemplate;
pub use exec::ExecSpec;
#[doc(hidden)]
pub use firedrill_core::registry::inventory;
pub use info::{BackendInfo, BoxedFuture, CleanupReport, StartFuture};
pub use isolation::{Egress, IsolationSpec};
pub use link::SLICES_PER_S;
pub use link::{Direction, Endpoint, HalfProbe, LinkId, LinkRule, Plane, ProbeResult};
pub use node::{
    Image, NodeLimits, NodeSignal, NodeSpec, Ready, ReadyCheck, START_TIMEOUT, SignalEvidence, Started, StopPolicy,
    TearDownReport,
};
pub use orchestrator::{Orchestrator, PodSelector, Revision, RolloutStatus};
pub use registry::{ALL, CONTAINERS_MISSING, find};
pub use sweep::{SweepReport, clean_up_run, sweep};
pub use traffic::{Bypass, Count, Effect, Traffic};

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

/// Maximum size of one link probe in each direction, in bytes.
pub const PROBE_BYTES_MAX: usize = 128 << 10;

/// Runs the nodes and links of one system.
#[async_trait]
pub trait Backend: Send + Sync {
    /// Returns the name used with `--backend`.
    fn name(&self) -> &'static str;

    /// Returns the capabilities of this backend.
    fn capabilities(&self) -> BTreeSet<Capability>;

    /// Starts the services of a compose file, including those of `nodes` that have a profile. They run until this
    /// backend is torn down.
    /// `use_existing` lists the resources outside the run that it may use. Waits at least `start_timeout`.
    ///
    /// # Errors
    /// Fails if the services do not start or the backend does not support compose files.
    async fn compose(
        &self,
        file: &Path,
        _nodes: &[&str],
        _use_existing: &[String],
        _start_timeout: std::time::Duration,
    ) -> Result<(), BackendError> {
        Err(BackendError::Limit(format!(
            "backend `{}` cannot start the compose file {}",
            self.name(),
            file.display()
        )))
    }

    /// Selects the running container with this id as `node`, instead of looking for the node's name. Call this before
    /// reserving its addresses.
    ///
    /// # Errors
    /// Fails if the backend does not use running containers.
    fn select_container(&self, node: &str, _id: &str) -> Result<(), BackendError> {
        Err(BackendError::Limit(format!(
            "backend `{}` cannot use a running container as node `{node}`",
            self.name()
        )))
    }

    /// Takes all nodes from the running Compose project `name`. Call this before reserving addresses.
    ///
    /// # Errors
    /// Fails if another run uses the project, or the backend does not use existing containers.
    fn attach_project(&self, name: &str) -> Result<(), BackendError> {
        Err(BackendError::Limit(format!(
            "backend `{}` cannot attach to the Compose project `{name}`; use `--backend existing`",
            self.name()
        )))
    }

    /// Returns the operations on the nodes' pods.
    ///
    /// # Errors
    /// Fails unless the backend has [`Capability::Pods`].
    fn orchestrator(&self) -> Result<&dyn Orchestrator, BackendError> {
        Err(BackendError::Limit(format!(
            "backend `{}` runs no pods; use `--backend kubernetes`",
            self.name()
        )))
    }

    /// Gives the backend the run's history, for events other than starts and exits. Call this first.
    fn record_to(&self, _recorder: &Recorder) {}

    /// Prepares the network for external programs, which may not use the addresses they are given. With `isolation`,
    /// each node gets its own namespaces; without, the backend watches for traffic that bypasses its proxies. Call this
    /// before reserving addresses. Containers have namespaces in either case.
    ///
    /// # Errors
    /// Fails if the namespaces cannot be created. See [`process::namespaces_unavailable`].
    async fn prepare_network(&self, _isolation: Option<&IsolationSpec>) -> Result<(), BackendError> {
        Ok(())
    }

    /// Returns a node's own IP address, if it differs from that of its reserved addresses.
    fn node_ip(&self, _node: &str) -> Option<IpAddr> {
        None
    }

    /// Returns an address at which the host reaches a node's listen `address`, unaffected by network faults.
    ///
    /// # Errors
    /// Fails if no socket is available.
    async fn expose(&self, _node: &str, address: SocketAddr) -> Result<SocketAddr, BackendError> {
        Ok(address)
    }

    /// Reserves one listen address for `node` per entry of `planes`, on that plane's network if there are several. The
    /// addresses stay reserved until teardown, even while the node is down.
    ///
    /// # Errors
    /// Fails if not enough addresses are available.
    async fn reserve(&self, node: &str, planes: &[Plane]) -> Result<Vec<SocketAddr>, BackendError>;

    /// Opens a link to `upstream` and returns the address to dial. Open links before starting the nodes that dial them.
    ///
    /// # Errors
    /// Fails if the link is already open or no socket is available.
    async fn open_link(&self, link: LinkId, upstream: SocketAddr) -> Result<SocketAddr, BackendError>;

    /// Opens a shared proxy: one address at which all nodes dial node `to`, which listens on `upstream`. This is for
    /// programs that advertise one address to all peers. Each connection is assigned to the link from the dialling node
    /// to `to`, so those links must be open too.
    ///
    /// # Errors
    /// Fails if no socket is available or the backend cannot identify the dialling node.
    async fn open_shared_proxy(&self, to: &str, _upstream: SocketAddr) -> Result<SocketAddr, BackendError> {
        Err(BackendError::Limit(format!(
            "backend `{}` cannot identify which peer dials node `{to}`, so peers cannot share one address for it",
            self.name()
        )))
    }

    /// Returns the open links.
    fn links(&self) -> Vec<LinkId>;

    /// Starts or restarts a node and waits until it is ready.
    ///
    /// # Errors
    /// Fails if the node is already running. Also fails, leaving the node stopped, if it cannot be started, exits early
    /// or is not ready in time.
    async fn start(&self, node: &NodeSpec) -> Result<Started, BackendError>;

    /// Runs a command with a node's network, directory and disk, whether or not the node is running, and returns the
    /// last 4 KiB of its output. Its processes are killed when the first one exits, or if the call is cancelled.
    ///
    /// # Errors
    /// Fails unless the command exits with status 0 in time.
    async fn exec(&self, command: &ExecSpec) -> Result<String, BackendError> {
        Err(BackendError::Limit(format!(
            "backend `{}` cannot run commands on node `{}`",
            self.name(),
            command.process.name
        )))
    }

    /// Empties the directory and the disk of a stopped node. The run must have created that directory.
    ///
    /// # Errors
    /// Fails if the node is running, or its files cannot be removed.
    async fn erase(&self, node: &NodeSpec) -> Result<(), BackendError> {
        Err(BackendError::Limit(format!(
            "backend `{}` cannot erase the data of node `{}`",
            self.name(),
            node.name
        )))
    }

    /// Returns a file that a running node has open for writing and that [`Backend::erase`] would leave, if the backend
    /// can see one. The node's log does not count.
    fn file_written_outside(&self, _node: &NodeSpec) -> Option<PathBuf> {
        None
    }

    /// Returns the running nodes, including frozen ones.
    fn running(&self) -> BTreeSet<String>;

    /// Signals all `nodes` at once and waits a bounded time for evidence of the effect.
    ///
    /// # Errors
    /// Fails if a node is not running, in which case none is signalled, or if the effect is not confirmed.
    async fn signal(&self, nodes: &[String], signal: NodeSignal) -> Result<Vec<SignalEvidence>, BackendError>;

    /// Replaces a node's resource limits. They persist across restarts. Returns once the kernel enforces them.
    ///
    /// # Errors
    /// Fails if the backend does not support limits or they are not confirmed.
    async fn limit(&self, node: &str, _limits: NodeLimits) -> Result<SignalEvidence, BackendError> {
        Err(BackendError::Limit(format!(
            "backend `{}` cannot limit the resources of node `{node}`",
            self.name()
        )))
    }

    /// Returns the faults of a node's FUSE disk. They persist across restarts and power losses.
    ///
    /// # Errors
    /// Fails if the node was never started with such a disk.
    fn disk_faults(&self, node: &str) -> Result<Arc<disk::DiskFaults>, BackendError> {
        Err(BackendError::Limit(format!(
            "backend `{}` has no FUSE disk for node `{node}`",
            self.name()
        )))
    }

    /// Returns the wall clocks of the nodes.
    ///
    /// # Errors
    /// Fails if the backend cannot shift clocks.
    fn wall_clocks(&self) -> Result<&dyn clock::WallClocks, BackendError> {
        Err(BackendError::Limit(format!(
            "backend `{}` cannot shift the clocks of nodes",
            self.name()
        )))
    }

    /// Returns the host pids of a node's program and its descendants.
    ///
    /// # Errors
    /// Fails if the node is not running or the backend cannot list its processes.
    fn pids(&self, node: &str) -> Result<Vec<u32>, BackendError> {
        Err(BackendError::Limit(format!(
            "backend `{}` cannot list the processes of node `{node}`",
            self.name()
        )))
    }

    /// Sets rules on link directions, all at once. Returns the time at which they took effect.
    ///
    /// # Errors
    /// Fails if a link is not open, in which case no rule is set.
    async fn set_rules(
        &self,
        rules: &[(LinkId, Direction, LinkRule)],
    ) -> Result<firedrill_core::base::Nanos, BackendError>;

    /// Returns whether rules on `link` act on packets. Probes of such a link see only
    /// [cuts and delays](LinkRule::seen_by_packet_probes).
    fn acts_on_packets(&self, _link: &LinkId) -> bool {
        false
    }

    /// Returns what rules have done so far to the target's own traffic on these link directions, in total.
    ///
    /// # Errors
    /// Fails if a link is not open or its counters cannot be read.
    async fn traffic(&self, halves: &[(LinkId, Direction)]) -> Result<Traffic, BackendError>;

    /// Resets every connection of a link at both ends and returns the number of connections.
    ///
    /// # Errors
    /// Fails if the link is not open.
    async fn reset_link(&self, link: &LinkId) -> Result<usize, BackendError>;

    /// Opens the given number of concurrent probe connections to a link, closes them and returns how many were
    /// admitted. The connections never reach a node.
    ///
    /// # Errors
    /// Fails if the link is not open or the backend does not support this.
    async fn probe_connections(&self, link: &LinkId, _times: u32) -> Result<u32, BackendError> {
        Err(BackendError::Limit(format!(
            "backend `{}` cannot probe the connection limit of `{link}`",
            self.name()
        )))
    }

    /// Sends `bytes` bytes in each direction through each link's data path and records when the last byte arrives. The
    /// size is clamped between a few bytes and [`PROBE_BYTES_MAX`], and the backend uses its own connections.
    ///
    /// Returns as soon as everything has arrived. Otherwise it waits at least `timeout`, and until the same probe has
    /// passed through a fault-free control path, so that a busy machine is not mistaken for a cut link.
    ///
    /// # Errors
    /// Fails if a link is not open or the control probe does not arrive.
    async fn probe_links(
        &self,
        links: &[LinkId],
        bytes: usize,
        timeout: std::time::Duration,
    ) -> Result<Vec<ProbeResult>, BackendError>;

    /// Subscribes to node start and exit events. Call this before starting the first node.
    fn process_events(&self) -> broadcast::Receiver<ProcessEvent>;

    /// Stops every node (gracefully, then by force), closes every link and releases the ports. Idempotent.
    ///
    /// # Errors
    /// A node that cannot be stopped is not an error; it is listed in the report.
    async fn tear_down(&self) -> Result<TearDownReport, BackendError>;
}

#[test]
fn helper_process() {
    process::testing::run_role();
}

/// Ends the evidence of a resume if something else had already resumed part of the node.
pub const RESUMED_EARLY: &str = ", but some were already running";
