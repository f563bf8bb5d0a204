//! Renders the analysis of a run: the report files ([`OUTPUTS`]) and the terminal [`summary`].
//!
//! It also renders the results of many runs, such as the [`comparison_table`]. `firedrill-analysis` computes all results.

mod chart;
mod csv;
mod files;
mod html;
mod junit;
mod render_error;
mod runs;
mod terminal;
#[cfg(test)]
mod tests;
mod text;
mod timeline;
pub mod trace;

pub use files::{ALL as OUTPUTS, Output, write_all};
pub use render_error::RenderError;
pub use runs::{
    comparison_table, outage_comparison_table, scorecard_html, scorecard_table, spread_table, sweep_csv, sweep_html,
    sweep_table,
};
pub use terminal::summary;
pub use text::headline::headline_cells;
