//! The error for a fault that cannot be applied.

use firedrill_core::{base::HumanDuration, target::TargetError};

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
    /// Returns an [`Invalid`](Self::Invalid) error as a result.
    ///
    /// # Errors
    /// Always.
    pub fn invalid<T>(text: impl Into<String>) -> Result<T, Self> {
        Err(Self::Invalid(text.into()))
    }

    /// Validates the parameter `key`, if it is set.
    ///
    /// # Errors
    /// Fails if it is zero or longer than `max`.
    pub fn check_duration(key: &str, value: impl Into<Option<HumanDuration>>, max: HumanDuration) -> Result<(), Self> {
        match value.into().filter(|it| it.get().is_zero() || *it > max) {
            Some(it) => Self::invalid(format!(
                "`{key}: {it}` is out of range; use more than 0s and at most {max}"
            )),
            None => Ok(()),
        }
    }

    /// Validates the parameter `key`, if it is set.
    ///
    /// # Errors
    /// Fails unless it is from 1 to `max`.
    pub fn check_count(key: &str, value: impl Into<Option<u32>>, max: u32) -> Result<(), Self> {
        match value.into().filter(|it| !(1..=max).contains(it)) {
            Some(it) => Self::invalid(format!("`{key}: {it}` is out of range; use 1 to {max}")),
            None => Ok(()),
        }
    }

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
