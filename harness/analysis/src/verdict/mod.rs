//! Decides whether a run has passed, and gives the [`Reason`]s if it has not.
//!
//! For example, a run in which a budget is exceeded and a check is inconclusive has two reasons. The budget's comes first, and
//! its exit code 6 is that of the run.

mod analyzer;
mod baseline;
mod budget;
mod cross_check;
mod decide;
pub mod headline;
mod host;
mod reason;
mod reported_recovery;
pub mod result;
mod run_analysis;
#[cfg(test)]
mod tests;
pub mod validity;

pub use analyzer::{Analyzer, RecoverySoFar, analyze, analyze_events};
pub use budget::{BudgetResult, BudgetVerdict};
pub use reason::{Cause, Reason};
pub use reported_recovery::RecoveryReported;
pub use result::RunResult;
pub use run_analysis::RunAnalysis;
