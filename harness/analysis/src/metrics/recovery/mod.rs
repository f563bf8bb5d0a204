//! Computes recovery metrics from a history.
//!
//! Operations count at their *scheduled* time, so one scheduled during an outage belongs to it however late its retries
//! succeed. [`Baseline`] defines normal behaviour, an [`Outage`] is an interval outside it, and [`episodes`] gives
//! the reference times of each fault. [`rows`] produces one row per fault, flap and run, for each class, client group
//! and system.
//!
//! Every measurement carries an error bound and is rounded to match it.

mod amplification;
mod backlog;
mod baseline;
mod collect;
mod dip;
mod episode;
mod full_recovery;
mod gaps;
mod goodput;
mod harness_lag;
mod held_sessions;
mod lost_work;
mod outage;
mod recover;
mod replica_catch_up;
mod row;
mod row_builder;
mod sample;
mod sample_index;
mod stall;
mod starvation;
mod status;
#[cfg(test)]
mod tests;
mod thinning;

pub use baseline::Baseline;
pub use episode::{Episode, RUN, episodes};
pub use gaps::ClientGaps;
pub use outage::{BLIP_MAX, OPERATIONS_MIN, Outage};
pub use recover::{SystemRecovery, THRESHOLDS, analyze_recovery, rows, rows_for_all_clients, rows_of};
pub use row::Row;
pub use sample::{ALL_CLIENTS, Sample, Sampler};
pub use status::sessions_series;
