//! Node types of the backend API: start specifications, signals, limits and their results.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    path::PathBuf,
    pin::Pin,
    sync::Arc,
    time::Duration,
};

use firedrill_core::base::{Nanos, StopSignal};

use crate::{BackendError, BoxError, ContainerTemplate, disk::DiskSpec};

/// Default time from a node's start until it must be ready.
pub const START_TIMEOUT: Duration = Duration::from_secs(120);
/// Default time from the stop signal until a node must have exited.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// How to start a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeSpec {
    /// Its name, unique within the backend.
    pub name: String,
    /// Its zone, or empty if it has none.
    pub zone: String,
    /// The container image, if the node runs from an image instead of a host program.
    pub image: Option<Image>,
    /// The program, or empty to use the image's default command.
    pub program: PathBuf,
    /// Its arguments.
    pub args: Vec<String>,
    /// Environment variables added to those of the harness.
    pub env: BTreeMap<String, String>,
    /// Its working directory, created if missing.
    pub dir: PathBuf,
    /// A volatile disk that loses unsynced writes on power loss. All other directories are on the host.
    pub disk: Option<DiskSpec>,
    /// Its listen addresses. After it dies they are checked to refuse connections.
    pub listens: Vec<SocketAddr>,
    /// The readiness condition.
    pub ready: Ready,
    /// Maximum wait for readiness.
    pub start_timeout: Duration,
    /// How it is shut down gracefully.
    pub stop: StopPolicy,
}

impl NodeSpec {
    /// Describes a node that runs `program` in `dir` on the host, without ports, and is ready at once.
    pub fn new(name: &str, program: impl Into<PathBuf>, dir: impl Into<PathBuf>) -> Self {
        Self {
            name: name.to_owned(),
            zone: String::new(),
            image: None,
            program: program.into(),
            args: Vec::new(),
            env: BTreeMap::new(),
            dir: dir.into(),
            disk: None,
            listens: Vec::new(),
            ready: Ready::Started,
            start_timeout: START_TIMEOUT,
            stop: StopPolicy::default(),
        }
    }
}

#[cfg(feature = "docker")]
impl NodeSpec {
    /// Returns whether the node runs the command of its image or template, instead of a program.
    pub(crate) fn runs_image_command(&self) -> bool {
        self.program.as_os_str().is_empty()
    }

    pub(crate) fn template(&self) -> Option<&ContainerTemplate> {
        self.image.as_ref()?.template.as_ref()
    }
}

/// How a node is shut down gracefully.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StopPolicy {
    /// The signal. `None` selects the container's own stop signal, or SIGTERM.
    pub signal: Option<StopSignal>,
    /// How long to wait for the node to exit. It is left running after that.
    pub timeout: Duration,
    /// How long to wait for the node to exit at the end of the run. It is killed after that.
    pub tear_down_timeout: Duration,
}

impl Default for StopPolicy {
    fn default() -> Self {
        Self {
            signal: None,
            timeout: STOP_TIMEOUT,
            tear_down_timeout: Duration::from_secs(5),
        }
    }
}

impl StopPolicy {
    /// Returns the error for a `node` that outlived the timeout after `signal`.
    #[must_use]
    pub fn timed_out(self, node: &str, signal: &str) -> BackendError {
        BackendError::TimedOut(format!(
            "node `{node}` was still running {:?} after {signal}; raise `stop_timeout` or set `stop_signal`",
            self.timeout
        ))
    }
}

/// The container image of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Image {
    /// The image name. The image must already be on this machine.
    pub name: String,
    /// Host files and directories to mount, keyed by their path in the container. They exist when the node starts.
    pub volumes: BTreeMap<PathBuf, PathBuf>,
    /// The keys of `volumes` that the node may write to. All others are mounted read-only.
    pub writable: BTreeSet<PathBuf>,
    /// Further settings of the container, including its command. The node's program must then be empty.
    pub template: Option<ContainerTemplate>,
}

/// A node's readiness condition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ready {
    /// A line on its standard output starts with this prefix.
    Line(String),
    /// Its standard output or standard error contains this text, since its latest start.
    Log(String),
    /// This command exits with status 0 on the node.
    Command(Box<NodeSpec>),
    /// A TCP connection to this address is accepted.
    Tcp(SocketAddr),
    /// A protocol-specific check succeeds.
    Check(ReadyCheck),
    /// Ready as soon as it is running.
    Started,
}

/// A readiness check that is polled until it succeeds. Two checks are equal if their descriptions are.
#[derive(Clone)]
pub struct ReadyCheck {
    description: String,
    attempt: CheckFn,
}

type CheckFn = Arc<dyn Fn() -> Pin<Box<dyn Future<Output = Result<(), BoxError>> + Send>> + Send + Sync>;

impl ReadyCheck {
    /// Creates a check from a short `description` and a function that makes one attempt in bounded time.
    pub fn new<F, A>(description: impl Into<String>, attempt: A) -> Self
    where
        F: Future<Output = Result<(), BoxError>> + Send + 'static,
        A: Fn() -> F + Send + Sync + 'static,
    {
        Self {
            description: description.into(),
            attempt: Arc::new(move || Box::pin(attempt())),
        }
    }

    /// Makes one attempt.
    ///
    /// # Errors
    /// Returns why the node is not ready, such as `status 503`.
    pub async fn attempt(&self) -> Result<(), BoxError> {
        (self.attempt)().await
    }
}

impl std::fmt::Debug for ReadyCheck {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.description)
    }
}

impl PartialEq for ReadyCheck {
    fn eq(&self, other: &Self) -> bool {
        self.description == other.description
    }
}

impl Eq for ReadyCheck {}

/// A node that was started and became ready.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Started {
    /// Its process id.
    pub pid: u32,
    /// When it was started.
    pub at: Nanos,
    /// When it became ready.
    pub ready: Nanos,
    /// The matching line, for [`Ready::Line`].
    pub line: Option<String>,
}

/// A signal for a running node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum NodeSignal {
    /// Immediate termination with SIGKILL.
    Kill,
    /// Kills the node and cuts power to its disk, atomically with the disks of all other targets. A node without a disk
    /// is just killed.
    PowerLoss,
    /// Graceful shutdown according to the node's [`StopPolicy`]. The evidence is that it exited.
    Term,
    /// Freezes the node with SIGSTOP.
    Stop,
    /// Resumes the node with SIGCONT.
    Cont,
}

/// A node's resource limits. The default is unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeLimits {
    /// CPU time, in percent of one core.
    pub cpu_percent: Option<u32>,
    /// Memory, in bytes.
    pub memory_bytes: Option<u64>,
}

impl std::fmt::Display for NodeLimits {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.cpu_percent {
            Some(percent) => write!(f, "{percent}% of a CPU")?,
            None => f.write_str("unlimited CPU")?,
        }
        match self.memory_bytes {
            Some(bytes) => write!(f, " and {} MiB of memory", bytes >> 20),
            None => f.write_str(" and unlimited memory"),
        }
    }
}

/// Evidence that a signal took effect, observed independently of the code that sent it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignalEvidence {
    /// The node.
    pub node: String,
    /// When the signal was sent.
    pub sent: Nanos,
    /// When its effect was first observed.
    pub effective: Nanos,
    /// Description of what was observed.
    pub text: String,
    /// For a resume: whether something else had already resumed part of the node.
    pub resumed_early: bool,
}

impl SignalEvidence {
    /// Creates the evidence of a signal that nothing else had anticipated.
    #[must_use]
    pub fn new(node: &str, sent: Nanos, effective: Nanos, text: String) -> Self {
        Self {
            node: node.to_owned(),
            sent,
            effective,
            text,
            resumed_early: false,
        }
    }
}

/// The result of a teardown.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TearDownReport {
    /// Nodes that stopped gracefully.
    pub stopped: Vec<String>,
    /// Nodes that had to be killed.
    pub killed: Vec<String>,
    /// What could not be cleaned up. If this is not empty, the host is dirty.
    pub left: Vec<String>,
}

/// How a process ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) enum Exit {
    Code(i64),
    Signal(i64),
    Unknown,
}

impl Exit {
    pub(crate) const SUCCESS: Self = Self::Code(0);

    /// Returns whether SIGKILL ended it. A wrapper shell reports that of its child as 137.
    pub(crate) const fn is_kill(self) -> bool {
        matches!(self, Self::Signal(9) | Self::Code(137))
    }
}

impl std::fmt::Display for Exit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Code(code) => write!(f, "exit {code}"),
            Self::Signal(signal) => write!(f, "signal {signal}"),
            Self::Unknown => f.write_str("exit status unknown"),
        }
    }
}
