//! The error for a fault that cannot be applied.

use std::fmt::Debug;

use firedrill_core::target::TargetError;

/// Why a fault cannot be applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SpecError {
    /// The target is invalid or cannot be resolved.
    #[error(transparent)]
    Target(#[from] TargetError),
    /// A parameter is invalid. The message includes the value and a remedy.
    #[error("{0}")]
    Invalid(String),
    /// Nothing matches the fault in the current cluster state.
    #[error("{0}")]
    NoMatch(String),
}

impl SpecError {
    /// Returns true for an error in the scenario, and false if only the current cluster state prevents the fault, which
    /// is then skipped.
    #[must_use]
    pub const fn is_static(&self) -> bool {
        match self {
            Self::Target(error) => error.is_static(),
            Self::Invalid(_) => true,
            Self::NoMatch(_) => false,
        }
    }
}
