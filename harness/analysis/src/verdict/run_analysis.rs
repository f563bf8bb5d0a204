//! A run's result together with the history and the time series behind it, from which the reports are rendered.

use std::{collections::BTreeMap, ops::Deref};

use super::result::{RunResult, checked_data_loss};
use crate::{
    checks::DataLoss,
    metrics::{LatencyLog, Series, recovery::SystemRecovery},
    window::{History, SystemView},
};

/// A run's result, and the data that is too large for run.json. It can be used like its [`RunResult`]: `analysis.budgets`.
#[derive(Clone, Debug)]
pub struct RunAnalysis {
    /// The verdict, the checks and the metrics.
    pub result: RunResult,
    /// The analyzed history.
    pub history: History,
    /// Where the history's file was truncated, or `None` if it is complete.
    pub torn: Option<String>,
    /// The baselines and outages of each system, with the rows that were computed from them.
    pub recovery: BTreeMap<String, SystemRecovery>,
    /// The time series of each system.
    pub(super) series: BTreeMap<String, Series>,
    /// The latencies of each second.
    pub latency_log: LatencyLog,
}

impl Deref for RunAnalysis {
    type Target = RunResult;

    fn deref(&self) -> &RunResult {
        &self.result
    }
}

impl RunAnalysis {
    /// Returns the time series of one of the history's systems.
    pub fn series(&self, system: &SystemView) -> &Series {
        &self.series[&system.name]
    }

    /// Returns the counts of acknowledged and lost writes.
    ///
    /// # Errors
    /// Returns the reason why data loss was not checked.
    pub fn checked_data_loss(&self) -> Result<DataLoss, &'static str> {
        checked_data_loss(&self.history, &self.findings, self.writes)
    }
}
