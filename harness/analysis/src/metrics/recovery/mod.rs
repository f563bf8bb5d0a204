//! Measures the recovery from each fault. For example: after a leader kill, `send` was outside its baseline for 1.20 ± 0.02 s.
//!
//! Operations count at their *scheduled* time, so one scheduled during an outage belongs to it however late its retries
//! succeed. [`Baseline`] defines normal behaviour, an [`Outage`] is an interval outside it, and [`episodes`] gives
//! the reference times of each fault. There is one [`Row`] per fault, flap and run, for each class, client group
//! and system.
//!
//! Every measurement carries an error bound and is rounded to match it.

mod amplification;
mod backlog;
mod baseline;
mod boundaries;
mod collect;
mod dip;
mod doubts;
mod episode;
mod full_recovery;
mod gaps;
mod goodput;
mod harness_lag;
mod held_sessions;
mod lost_work;
mod outage;
mod partial_row;
mod recover;
mod replica_catch_up;
mod row;
mod row_builder;
mod sample;
mod sample_index;
mod sample_store;
mod segment;
mod stage;
mod stages;
mod stall;
mod starvation;
mod status;
#[cfg(test)]
pub(crate) mod tests;
mod thinning;

pub use baseline::Baseline;
pub(crate) use boundaries::heal_was_needed;
pub(crate) use collect::Collectors;
pub(crate) use doubts::Suspects;
pub use episode::{Episode, RUN, episodes};
pub use gaps::ClientGaps;
pub(crate) use outage::WINDOW;
pub use outage::{BLIP_MAX, OPERATIONS_MIN, Outage};
pub(crate) use recover::{RecoverySamples, analyze};
pub use recover::{SystemRecovery, rows_of};
pub use row::Row;
pub use sample::ALL_CLIENTS;
pub(crate) use sample::{Sampler, StoredSample, load_window};
pub use segment::THRESHOLDS;
pub use stage::{Stage, StageKind};
pub(crate) use stages::add_stages;
pub(crate) use stall::LateSends;
pub use status::sessions_series;
