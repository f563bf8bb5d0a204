//! Renders the analysis of a run: the report files ([`OUTPUTS`]) and the terminal [`summary`].
//!
//! It also renders the results of many runs, such as the [`comparison_table`]. `firedrill-analysis` computes all results.

mod chart;
mod columns;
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
mod render_error;
mod runs;
mod sparkline;
mod terminal;
#[cfg(test)]
mod tests;
mod timeline;
pub mod trace;

pub use files::{ALL as OUTPUTS, Output, write_all};
pub use headline::headline_cells;
pub use render_error::RenderError;
pub use runs::{comparison_table, outage_comparison_table, scorecard_html, scorecard_table, spread_table};
pub use terminal::summary;
