//! The error type of the drill API.

use std::{fmt, time::Duration};

use firedrill_core::base::Exit;

use super::recovery::Recovery;
use crate::controller::{RunError, RunOutcome};

/// The result of a drill or of a call within it.
pub type Result<T = (), E = Error> = std::result::Result<T, E>;

/// Why a drill did not pass. `Debug` prints the same text as `Display`, so test output stays readable.
#[derive(Clone, thiserror::Error)]
pub enum Error {
    /// The run shows neither that the system passed nor that it failed. Contains the reasons.
    #[error("inconclusive: {0}")]
    Inconclusive(String),
    /// The workload did not return to steady state in time.
    #[error("not recovered within {timeout:?}: {recovery}")]
    NeverRecovered {
        /// The metrics up to the timeout.
        recovery: Box<Recovery>,
        /// The timeout.
        timeout: Duration,
    },
    /// The system violated a check or a budget. Contains the reasons.
    #[error("failed: {0}")]
    Failed(String),
    /// The request is invalid, or not allowed at this point in the run.
    #[error("{0}")]
    Invalid(String),
    /// The machine, backend or build lacks the named capability.
    #[error("{0}")]
    Missing(String),
    /// The harness failed or could not undo a fault. Contains the remedy.
    #[error("the harness failed: {0}")]
    Harness(String),
    /// The run was interrupted. It has been healed and torn down.
    #[error("interrupted: {0}")]
    Interrupted(String),
}

/// Delegates to `Display`, because the test harness prints returned errors with `Debug`.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Error {
    /// Returns the exit code that `firedrill run` would use.
    #[must_use]
    pub const fn exit(&self) -> Exit {
        match self {
            Self::Inconclusive(_) => Exit::Inconclusive,
            Self::NeverRecovered { .. } => Exit::Budget,
            Self::Failed(_) => Exit::Violation,
            Self::Invalid(_) => Exit::Invalid,
            Self::Missing(_) => Exit::Capability,
            Self::Harness(_) => Exit::Internal,
            Self::Interrupted(_) => Exit::Interrupted,
        }
    }

    /// Returns the error for a run's exit code, or `None` for a pass.
    pub(super) fn of(exit: i32, message: String) -> Option<Self> {
        let exit = u8::try_from(exit).ok().and_then(Exit::from_code);
        Some(match exit.unwrap_or(Exit::Internal) {
            Exit::Pass => return None,
            Exit::Inconclusive => Self::Inconclusive(message),
            Exit::Budget | Exit::Violation => Self::Failed(message),
            Exit::Usage | Exit::Invalid => Self::Invalid(message),
            Exit::Capability => Self::Missing(message),
            Exit::Interrupted => Self::Interrupted(message),
            Exit::Internal | Exit::HealFailed => Self::Harness(message),
        })
    }

    /// Returns the error for a run that ended before a request could complete.
    pub(super) fn from_outcome(ended: &RunOutcome, message: String) -> Self {
        Self::of(ended.exit_code, message)
            .unwrap_or_else(|| Self::Invalid("the run has already ended and passed".to_owned()))
    }
}

impl From<RunError> for Error {
    fn from(error: RunError) -> Self {
        let message = error.to_string();
        match error {
            RunError::CapabilityMissing(_) => Self::Missing(message),
            // Only the analysis can tell a broken node from a start timeout that was too short.
            RunError::NodeNotReady(_) => Self::Inconclusive(format!("{message}; finish the load for a verdict")),
            RunError::Failure(_) => Self::Harness(message),
            _ => Self::Invalid(message),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn exit_codes_map_to_error_variants() {
        let of = |exit: Exit| Error::of(i32::from(exit.code()), "why".to_owned());
        assert!(of(Exit::Pass).is_none());
        assert_matches!(of(Exit::Inconclusive), Some(Error::Inconclusive(_)));
        assert_matches!(of(Exit::Budget), Some(Error::Failed(_)));
        assert_matches!(of(Exit::Violation), Some(Error::Failed(_)));
        assert_matches!(of(Exit::HealFailed), Some(Error::Harness(_)));
        assert_matches!(of(Exit::Interrupted), Some(Error::Interrupted(_)));
        assert_matches!(Error::of(-1, String::new()), Some(Error::Harness(_)));
    }

    #[test]
    fn debug_matches_display() {
        let error = Error::Inconclusive("the generator lagged".to_owned());
        assert_eq!(format!("{error:?}"), error.to_string());
    }
}
