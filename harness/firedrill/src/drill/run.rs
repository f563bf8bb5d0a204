//! The result of a finished run.

use std::fmt;

use firedrill_analysis::{metrics::recovery, verdict::RunAnalysis};
use firedrill_report as report;

use super::{Error, Recovery, Result};

/// A finished and analyzed run.
#[derive(Clone, Debug)]
pub struct Run {
    analysis: RunAnalysis,
    failure: Option<Error>,
}

impl Run {
    pub(super) const fn new(analysis: RunAnalysis, failure: Option<Error>) -> Self {
        Self { analysis, failure }
    }

    /// Returns `Ok` if all checks and budgets passed.
    ///
    /// # Errors
    /// Returns [`Error::Failed`] if a check or budget was violated, [`Error::Inconclusive`] if the run was
    /// inconclusive, or the error for any other outcome.
    pub fn verdict(&self) -> Result<()> {
        self.failure.clone().map_or(Ok(()), Err)
    }

    /// Returns the final metrics of the fault with this ID, including those measured from its heal.
    #[must_use]
    pub fn recovery(&self, fault: &str) -> Option<Recovery> {
        let history = &self.analysis.history;
        let window = history.faults.iter().find(|it| it.id == fault)?;
        let rows = recovery::rows_of(history, fault, self.analysis.rows().cloned());
        Some(Recovery::new(fault, &window.targets, rows))
    }

    /// Returns the full analysis: check results, metrics, budgets and the history.
    #[must_use]
    pub const fn analysis(&self) -> &RunAnalysis {
        &self.analysis
    }
}

/// Formats the summary that `firedrill run` prints.
impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(report::summary(&self.analysis, false).trim_end())
    }
}
