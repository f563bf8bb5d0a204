//! Turns the history of a run into its verdict.
//!
//! ```text
//! events -> window -> checks  -+-> verdict
//!                  -> metrics -+
//! ```
//!
//! [`verdict::Analyzer`] takes one event at a time, during the run or from its file, so `firedrill run` and
//! `firedrill check` always agree. Its result is a [`verdict::RunResult`], and [`runs`] combines the results of many runs.

pub mod checks;
pub mod metrics;
pub mod runs;
mod static_name;
pub mod verdict;
pub mod window;

#[doc(hidden)]
pub use firedrill_core::registry::inventory;
