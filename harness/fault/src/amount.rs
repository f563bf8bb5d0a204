//! A floating-point parameter of a fault.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::spec_error::SpecError;

/// A number. The fault that uses it validates its range.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Amount(f64);

// NaN is outside every range, so validation rejects it.
impl Eq for Amount {}

impl Amount {
    /// Returns the value.
    #[must_use]
    pub const fn get(self) -> f64 {
        self.0
    }

    /// Returns 1.0, meaning 100%.
    #[must_use]
    pub const fn all() -> Self {
        Self(1.0)
    }

    /// Validates the value as a fraction: greater than 0 and at most 1.
    pub(crate) fn check_share(self) -> Result<(), SpecError> {
        if self.0 > 0.0 && self.0 <= 1.0 {
            return Ok(());
        }
        Err(SpecError::Invalid(format!(
            "`share: {self}` is out of range; use more than 0 and at most 1"
        )))
    }
}

impl fmt::Display for Amount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
