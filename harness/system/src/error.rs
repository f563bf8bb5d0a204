//! The errors of a system and its optional interfaces.

use std::time::Duration;

use firedrill_backend::{BackendError, BoxError};
use firedrill_workload::WorkloadError;

/// Why a request to a system failed. The message includes the cause.
///
/// An adapter wraps its own errors with [`failed`](Self::failed), [`context`](Self::context) or
/// [`other`](Self::other):
///
/// ```
/// # use firedrill_system::SystemError;
/// let cause = std::io::Error::other("disk full");
/// let error = SystemError::failed("write node.toml", cause);
/// assert_eq!(error.to_string(), "failed to write node.toml: disk full");
/// ```
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SystemError {
    /// The system's definition or the request is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The named system was used before it was laid out.
    #[error("system {0} is not laid out yet")]
    NotLaidOut(String),
    /// The system has no such node.
    #[error("unknown node {node} in system {system}")]
    UnknownNode {
        /// The requested node.
        node: String,
        /// The system's name.
        system: String,
    },
    /// The system lacks an optional interface.
    #[error(transparent)]
    Unsupported(#[from] Unsupported),
    /// The system refused the request.
    #[error("{0}")]
    Rejected(String),
    /// The system is unreachable or unhealthy.
    #[error("{0}")]
    Unavailable(String),
    /// A request was not answered within this time.
    #[error("no answer within {0:?}")]
    TimedOut(Duration),
    /// The driver did not start or broke the protocol.
    #[error("{0}")]
    Driver(String),
    /// The backend failed.
    #[error(transparent)]
    Backend(#[from] BackendError),
    /// The workload failed.
    #[error(transparent)]
    Workload(#[from] WorkloadError),
    /// An action failed.
    #[error("failed to {action}: {source}")]
    Failed {
        /// The attempted action, such as `write node.toml`.
        action: String,
        /// The cause.
        source: BoxError,
    },
    /// An error, prefixed with where it occurred.
    #[error("{context}: {source}")]
    Context {
        /// The prefix, such as a node's name.
        context: String,
        /// The cause.
        source: BoxError,
    },
    /// Any other error.
    #[error(transparent)]
    Other(#[from] BoxError),
}

impl SystemError {
    /// Returns an error that reads "failed to `action`: `source`".
    pub fn failed(action: impl Into<String>, source: impl Into<BoxError>) -> Self {
        Self::Failed {
            action: action.into(),
            source: source.into(),
        }
    }

    /// Returns an error that reads "`context`: `source`".
    pub fn context(context: impl Into<String>, source: impl Into<BoxError>) -> Self {
        Self::Context {
            context: context.into(),
            source: source.into(),
        }
    }

    /// Wraps any error or message without changing its text.
    pub fn other(source: impl Into<BoxError>) -> Self {
        Self::Other(source.into())
    }

    /// Returns the error for a `node` that `system` does not have.
    #[must_use]
    pub fn unknown_node(node: &str, system: &str) -> Self {
        Self::UnknownNode {
            node: node.to_owned(),
            system: system.to_owned(),
        }
    }

    /// Prefixes the message with the name of the system.
    #[must_use]
    pub fn in_system(self, system: &str) -> Self {
        Self::context(format!("system {system}"), self)
    }
}

/// A system lacks an optional interface.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("system `{system}` does not support {feature}")]
pub struct Unsupported {
    system: String,
    feature: &'static str,
}

impl Unsupported {
    /// Creates the error for the system called `system`.
    #[must_use]
    pub fn new(system: &str, feature: &'static str) -> Self {
        Self {
            system: system.to_owned(),
            feature,
        }
    }
}
