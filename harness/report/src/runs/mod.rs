//! Renders the results over many runs that [`firedrill_analysis::runs`] computes.

mod comparison;
mod scorecard;
mod spread;
mod sweep;

pub use comparison::comparison_table;
pub use scorecard::{outage_comparison_table, scorecard_html, scorecard_table};
pub use spread::spread_table;
pub use sweep::{sweep_csv, sweep_html, sweep_table};
