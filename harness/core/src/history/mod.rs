//! The history: an append-only log of everything that happened in a run, on one clock.
//!
//! Recovery metrics and checks are pure functions of the history, so a run directory can be analyzed again on its own.
//! A [`Recorder`] writes events during a run, and [`read`] loads them afterwards.
//!
//! An extension adds its own events with [`register_event!`] or [`register_payload!`].

mod events;
mod file;
mod snapshot;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
mod testing;
mod thresholds;
mod trace_context;
mod windows;

pub use crate::{
    base::{Class, ClassInfo, Trigger},
    plan::Guarantee,
};
pub use events::*;
pub use file::*;
pub use snapshot::{ClassSnapshot, LoadSnapshot, RECENT, Snapshot, Snapshots};
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub use testing::{build, fixture, raw, synthetic};
pub use thresholds::{min_recovered_sessions, p99_max, p99_max_ms};
pub use trace_context::{TraceContext, TraceIds};
pub use windows::{FaultOutcome, FaultWindow, Phases, fault_windows};

pub use crate::{register_application_errors, register_event, register_payload};

/// The name of the history file in a run directory.
pub const FILE_NAME: &str = "history.bin.zst";
/// The name of the history file in formats up to v3, which are refused.
pub const OLD_FILE_NAME: &str = "history.jsonl.zst";
