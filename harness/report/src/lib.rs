//! Analyzes a run's history and generates its reports.
//!
//! [`analyze`] turns the history in a run directory into a [`RunAnalysis`]: check results, recovery metrics, budget
//! results and validity problems. The report files ([`OUTPUTS`]) and the terminal [`summary`] are generated from it.
//! [`Readings`] collects the metrics of many runs for [`spreads`] and [`compare`].

mod analysis;
mod budget;
mod chart;
mod compare;
mod cross_check;
mod csv;
mod cut_over;
mod errors;
mod extension;
mod failed_fast;
mod fault_names;
mod files;
mod headline;
mod hlog;
mod host;
mod html;
mod junit;
mod load;
mod losses;
mod nodes;
#[cfg(test)]
mod operation_tests;
mod operations;
#[cfg(feature = "otlp")]
mod otlp;
mod pod_restarts;
mod readings;
mod redundancy;
mod render_error;
mod repeated;
mod reported_recovery;
mod run_json;
mod scorecard;
mod series;
mod sparkline;
mod spread;
mod terminal;
#[cfg(test)]
mod tests;
mod timeline;
pub mod trace;
mod validity;

pub use analysis::{Analyzer, RunAnalysis, analyze, analyze_events};
pub use budget::{BudgetResult, BudgetVerdict};
pub use compare::{Change, Comparison, MetricComparison, compare, runs};
pub use extension::{Registered, ReportExtension, Section};
pub use files::{ALL as OUTPUTS, Output, write_all};
#[doc(hidden)]
pub use firedrill_core::registry::inventory;
pub use headline::{confirmed_data_loss, is_main_row};
pub use load::LoadSummary;
pub use readings::{Key, METRICS, Readings, RelabelError, Unit};
pub use render_error::RenderError;
pub use repeated::FaultDistribution;
pub use reported_recovery::RecoveryReported;
pub use run_json::{RunDocument, RunResult, SCHEMA, document};
pub use scorecard::{OutageChange, OutageComparison, OutageVerdict, Scorecard, ScorecardRow, ScorecardRun};
pub use series::{Bucket, Series, series};
pub use spread::{Spread, spread_table, spreads};
pub use terminal::summary;
