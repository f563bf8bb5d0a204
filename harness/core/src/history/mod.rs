//! The history: an append-only log of everything that happened in a run, on one clock.
//!
//! Recovery metrics and checks are pure functions of the history, so a run directory can be analyzed again on its own.
//! A [`Recorder`] writes events during a run, and [`read`] loads them afterwards. A [`HistoryBuilder`] folds them into a
//! [`History`], during the run or from the file, and passes them on to the checkers.
//!
//! An extension adds its own events with [`register_payload!`], and interprets them with a [`HistoryExtension`].

mod assertion;
mod audit;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod build;
mod builder;
mod codec;
mod custom;
mod deliveries;
mod driver;
mod error_code;
mod event;
mod extension;
mod fault_effects;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod fixture;
mod host;
mod input;
mod items;
mod late_ack;
mod migration;
mod name;
mod nodes;
mod operations;
mod paths;
mod placement;
mod pods;
mod queue;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod raw;
mod reader;
mod reads;
mod recorder;
mod register;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod synthetic;
mod table;
#[cfg(test)]
mod tests;
mod thresholds;
mod trace_context;
mod traffic;
mod view;
mod windows;
mod writer;

pub use crate::{
    base::{Class, ClassInfo, Trigger},
    plan::Guarantee,
};
pub use assertion::NodeAssertions;
pub use audit::Totals;
pub use builder::{HistoryBuilder, Observer};
pub use codec::RecordError;
pub use custom::{
    ClientRead, Custom, CustomChange, CustomEvent, CustomNotice, CustomSubject, Family, Payload, PayloadType,
};
pub use deliveries::{Arrival, Delivery, Device, Stream};
pub use driver::{CONSUMER, ConsumerDrained, DriverDelay, SessionsSetUp, SystemDrained};
pub use error_code::ErrorCode;
pub use event::*;
pub use extension::{HistoryExtension, RegisteredExtension, is_application_error};
pub use fault_effects::{DiskPowerLoss, DiskRecovery, FaultEffects, FaultScope, NodeUnreachable, Unreachable};
pub use host::HostSample;
pub use input::{DeviceEvent, Entry, Input, Sighting, Source};
pub use items::{Attempt, AttemptLabels, AttemptSubject, CommitStatus, Item, LogicalOp};
pub use late_ack::LateAck;
pub use migration::{
    Migration, MigrationChange, MigrationEnd, MigrationEvent, MigrationMove, MigrationPhase, ProgressCounts, migrations,
};
pub use name::Name;
pub use nodes::{NodeResult, NodeState, RequestCounts, TrafficVerdicts, judge_traffic, node_results};
pub use paths::{BrokenPath, CopyDefect, PathKind, PathsChecked, ReplicaRead};
pub use placement::{Move, MovePhase, Placement, ReplicaChecksums, ShardHandoff};
pub use pods::{ClockError, PodRestart};
pub use reader::{
    FormatError, HistoryError, ReadLimits, Reader, RecordedHistory, fuzz_read, read, read_each, read_from,
};
pub use reads::{Found, StoredRead};
pub use recorder::{Recorder, RecorderLimits, Subscription};
pub use register::{FinalValue, RegisterCall, RegisterOperation, RegisterReply};
pub use thresholds::{min_recovered_sessions, p99_max_ms};
pub use trace_context::{TraceContext, TraceIds};
pub use traffic::{FailedTraffic, TrafficChecked, TrafficFailure};
pub use view::{History, SessionUpdate, SystemView};
pub use windows::{FaultOutcome, FaultWindow, Phases, fault_windows};

pub use crate::{register_history_extension, register_payload};

/// The name of the history file in a run directory.
pub const FILE_NAME: &str = "history.bin.zst";
/// The name of the history file in formats up to v3, which are refused.
pub const OLD_FILE_NAME: &str = "history.jsonl.zst";
