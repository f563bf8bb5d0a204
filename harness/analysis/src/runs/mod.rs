//! Computes results over many runs: the spread of each metric, the comparison of two sets of runs, and scorecards.
//!
//! ```text
//! results of A -> Readings -+-> spreads: median 1.20 s, 1.10 s to 1.40 s
//! results of B -> Readings -+-> compare: B's downtime is worse by 2.0 s
//! ```

mod compare;
mod readings;
mod scorecard;
mod spread;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod testing;

pub use compare::{CONFIDENCE_ALL, Change, Comparison, MetricComparison, compare, describe_runs};
pub use readings::{Key, METRICS, Readings, RelabelError, Unit};
pub use scorecard::{OutageChange, OutageComparison, OutageVerdict, Scorecard, ScorecardRow, ScorecardRun};
pub use spread::{Spread, spreads};
