//! Computes results over many runs: the spread of each metric, the comparison of two sets of runs, and scorecards.
//!
//! ```text
//! results of A -> Readings -+-> spreads: median 1.20 s, 1.10 s to 1.40 s
//! results of B -> Readings -+-> compare: B's downtime is worse by 2.0 s
//! ```

mod column;
mod compare;
mod readings;
mod scorecard;
mod sequential;
mod spread;
mod sweep;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod testing;

pub use column::{Column, Unit};
pub use compare::{CONFIDENCE_ALL, Change, Comparison, MetricComparison, Side, compare, describe_runs};
pub use readings::{Key, Readings, RelabelError};
pub use scorecard::{OutageChange, OutageComparison, OutageVerdict, Scorecard, ScorecardRow, ScorecardRun};
pub use sequential::{LOOKS, compare_at_look};
pub use spread::{Spread, spreads};
pub use sweep::{Sweep, SweepPoint, SweepRun};
