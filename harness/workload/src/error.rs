//! The errors of a workload.

use std::error::Error;

/// Why a workload could not do what was asked. The message states the values and the remedy.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WorkloadError {
    /// The loads are invalid, or the methods were called out of order.
    #[error("{0}")]
    Invalid(String),
    /// The system did not complete a setup step or the fence.
    #[error("{0}")]
    Incomplete(String),
    /// The system did not let the clients in before the load.
    #[error("{0}")]
    TimedOut(String),
    /// A requested change of rate or client state did not take effect.
    #[error("{0}")]
    NoEffect(String),
    /// A step failed because of another error.
    #[error("{context}: {source}")]
    Context {
        /// The step, or the name of the load.
        context: String,
        /// The cause.
        source: Box<dyn Error + Send + Sync>,
    },
}

impl WorkloadError {
    /// Returns an error that reads "`context`: `source`".
    pub fn context(context: impl Into<String>, source: impl Error + Send + Sync + 'static) -> Self {
        Self::Context {
            context: context.into(),
            source: Box::new(source),
        }
    }
}
