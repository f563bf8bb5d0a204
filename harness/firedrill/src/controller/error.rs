//! Why a run ends early, and why a request to it fails.

use firedrill_fault::FaultError;

/// Why a run ended early.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Halt {
    /// The run was asked to stop.
    Interrupted,
    /// Steady state was not reached, so there is no baseline.
    NotSteady,
    /// The check with this name is violated, and the run is to fail fast.
    Violated(String),
    /// A node was not ready within the start timeout.
    TimedOut(String),
    /// A driver crashed, stalled or broke the protocol.
    Driver(String),
    /// An `init` or `setup` command failed.
    HookFailed(String),
    /// The harness failed, or the system failed before any fault was injected.
    Failed(String),
}

impl<E: std::error::Error> From<E> for Halt {
    fn from(error: E) -> Self {
        let mut text = error.to_string();
        let mut source = error.source();
        while let Some(cause) = source {
            // Most messages already include their cause.
            let message = cause.to_string();
            if !text.contains(&message) {
                text = format!("{text}: {message}");
            }
            source = cause.source();
        }
        Self::Failed(text)
    }
}

/// An error from a controller request.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RunError {
    /// The scenario or command is invalid.
    #[error("{0}")]
    Invalid(String),
    /// Another field of the request is invalid.
    #[error("{0}")]
    InvalidArgument(String),
    /// The machine, backend or build lacks the named capability.
    #[error("{0}")]
    CapabilityMissing(String),
    /// The controller's [`Policy`](super::Policy) does not allow something in the scenario.
    #[error("{0}")]
    NotAllowed(String),
    /// The controller has a policy, and the run directory is not below its runs directory.
    #[error("`{}` is not below the controller's `runs` directory; use runs/NAME, or no directory", .0.display())]
    PathNotAllowed(std::path::PathBuf),
    /// The controller has reached its limit of concurrent runs.
    #[error("{0}")]
    Busy(String),
    /// There is no such run.
    #[error("unknown run `{0}`; ListRuns lists the known runs")]
    NotFound(String),
    /// The run has no active fault with this ID.
    #[error("no active fault `{0}` in this run; fault IDs are in the run's events and in `firedrill cluster status`")]
    NoSuchFault(String),
    /// The run has no file of this name.
    #[error("no artifact `{0}` in this run; ListArtifacts lists them")]
    NoSuchArtifact(String),
    /// The run has ended. Contains its exit code and the reasons.
    #[error("the run has ended with {0}")]
    Ended(String),
    /// The request is not valid in the run's current phase.
    #[error("{0}")]
    WrongPhase(String),
    /// A node did not become ready when its fault was healed.
    #[error("{0}")]
    NodeNotReady(String),
    /// Any other failure.
    #[error("{0}")]
    Failure(String),
}

impl From<FaultError> for RunError {
    fn from(error: FaultError) -> Self {
        match error {
            FaultError::Spec(_) => Self::Invalid(error.to_string()),
            FaultError::NotReady(reason) => Self::NodeNotReady(reason),
            _ => Self::Failure(error.to_string()),
        }
    }
}
