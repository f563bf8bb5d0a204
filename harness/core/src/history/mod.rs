//! The history: an append-only log of everything that happened in a run, on one clock.
//!
//! Recovery metrics and checks are pure functions of the history, so a run directory can be analyzed again on its own.
//! A [`Recorder`] writes events during a run, and [`read`] loads them afterwards.
//!
//! An extension adds its own events with [`register_event!`] or [`register_payload!`].

mod assertion;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod build;
mod codec;
mod custom;
mod driver;
mod error_code;
mod event;
mod fault_effects;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod fixture;
mod host;
mod late_ack;
mod migration;
mod paths;
mod placement;
mod pods;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod raw;
mod reader;
mod recorder;
mod register;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod synthetic;
#[cfg(test)]
mod tests;
mod thresholds;
mod trace_context;
mod traffic;
mod windows;
mod writer;

pub use crate::{
    base::{Class, ClassInfo, Trigger},
    plan::Guarantee,
};
pub use assertion::NodeAssertions;
pub use codec::RecordError;
pub use custom::{
    ClientRead, Custom, CustomChange, CustomEvent, CustomNotice, CustomSubject, Family, Payload, PayloadType,
};
pub use driver::{CONSUMER, ConsumerDrained, DriverDelay, SessionsSetUp, SystemDrained};
pub use error_code::{ApplicationErrors, ErrorCode, is_application_error};
pub use event::*;
pub use fault_effects::{DiskPowerLoss, DiskRecovery, FaultEffects, FaultScope, NodeUnreachable, Unreachable};
pub use host::HostSample;
pub use late_ack::LateAck;
pub use migration::{
    Migration, MigrationChange, MigrationEnd, MigrationEvent, MigrationMove, MigrationPhase, ProgressCounts, migrations,
};
pub use paths::{BrokenPath, PathKind, PathsChecked, ReplicaRead};
pub use placement::{Move, MovePhase, Placement, ReplicaChecksums, ShardHandoff};
pub use pods::{ClockError, PodRestart};
pub use reader::{
    FormatError, HistoryError, ReadLimits, Reader, RecordedHistory, fuzz_read, read, read_each, read_from,
};
pub use recorder::{Recorder, RecorderLimits, Subscription};
pub use register::{FinalValue, RegisterCall, RegisterOperation, RegisterReply};
pub use thresholds::{min_recovered_sessions, p99_max, p99_max_ms};
pub use trace_context::{TraceContext, TraceIds};
pub use traffic::{FailedTraffic, TrafficChecked, TrafficFailure};
pub use windows::{FaultOutcome, FaultWindow, Phases, fault_windows};

pub use crate::{register_application_errors, register_event, register_payload};

/// The name of the history file in a run directory.
pub const FILE_NAME: &str = "history.bin.zst";
/// The name of the history file in formats up to v3, which are refused.
pub const OLD_FILE_NAME: &str = "history.jsonl.zst";
