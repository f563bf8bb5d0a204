//! Renders the analysis of a run: the report files ([`OUTPUTS`]) and the terminal [`summary`].
//!
//! [`Readings`] collects the metrics of many runs for [`spreads`] and [`compare`].

mod chart;
mod compare;
mod csv;
mod errors;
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
mod scorecard;
mod sparkline;
mod spread;
mod terminal;
#[cfg(test)]
mod tests;
mod timeline;
pub mod trace;

pub use compare::{Change, Comparison, MetricComparison, compare, runs};
pub use files::{ALL as OUTPUTS, Output, write_all};
pub use readings::{Key, METRICS, Readings, RelabelError, Unit};
pub use render_error::RenderError;
pub use scorecard::{OutageChange, OutageComparison, OutageVerdict, Scorecard, ScorecardRow, ScorecardRun};
pub use spread::{Spread, spread_table, spreads};
pub use terminal::summary;
