//! How an operation ended.

use firedrill_core::{
    base::Nanos,
    history::{MigrationEnd, ProgressCounts},
};

use super::error::OperationError;
use crate::evidence::Evidence;

/// How an operation ended.
#[derive(Clone, Debug)]
pub(crate) struct OperationOutcome {
    pub(super) end: MigrationEnd,
    /// When the end was observed (`at`), and the last time the operation was known not to have ended (`since`).
    pub(super) at: Nanos,
    pub(super) since: Nanos,
    pub(super) operation: Option<u64>,
    pub(super) done: ProgressCounts,
    pub(super) text: String,
}

impl OperationOutcome {
    /// Returns whether the operation completed or was fully rolled back.
    pub(super) fn is_completed_or_aborted(&self) -> bool {
        matches!(self.end, MigrationEnd::Completed | MigrationEnd::Aborted)
    }

    /// Returns evidence of the end, or an error if the outcome is unknown.
    pub(crate) fn evidence(&self) -> Result<Evidence, OperationError> {
        match self.end {
            MigrationEnd::Unknown => Err(OperationError::Indeterminate(self.text.clone())),
            end => Ok(Evidence {
                at: self.at,
                text: format!("{}: {}", end.as_str(), self.text),
            }),
        }
    }
}
