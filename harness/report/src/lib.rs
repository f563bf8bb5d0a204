//! Renders the analysis of a run: the report files ([`OUTPUTS`]) and the terminal [`summary`].
//!
//! [`Readings`] collects the metrics of many runs for [`spreads`] and [`compare`].

mod chart;
mod compare;
mod csv;
mod errors;
mod extension;
mod fault_names;
mod files;
mod headline;
mod html;
mod junit;
mod nodes;
#[cfg(test)]
mod operation_tests;
#[cfg(feature = "otlp")]
mod otlp;
mod pod_restarts;
mod readings;
mod render_error;
mod run_json;
mod scorecard;
mod sparkline;
mod spread;
mod terminal;
#[cfg(test)]
mod tests;
mod timeline;
pub mod trace;

pub use compare::{Change, Comparison, MetricComparison, compare, runs};
pub use extension::{Registered, ReportExtension, Section};
pub use files::{ALL as OUTPUTS, Output, write_all};
#[doc(hidden)]
pub use firedrill_core::registry::inventory;
pub use headline::{confirmed_data_loss, is_main_row};
pub use readings::{Key, METRICS, Readings, RelabelError, Unit};
pub use render_error::RenderError;
pub use run_json::{RunDocument, RunResult, SCHEMA, document};
pub use scorecard::{OutageChange, OutageComparison, OutageVerdict, Scorecard, ScorecardRow, ScorecardRun};
pub use spread::{Spread, spread_table, spreads};
pub use terminal::summary;
