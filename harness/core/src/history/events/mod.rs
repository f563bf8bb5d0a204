//! What a history can hold. Start reading at [`Event`].

mod assertion;
mod clues;
mod custom;
mod driver;
mod error_code;
mod event;
mod fault_effects;
mod host;
mod late_ack;
mod migration;
mod paths;
mod placement;
mod pods;
mod register;
mod traffic;

pub use assertion::NodeAssertions;
pub use clues::{Connections, ErrorSample, LogLine};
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
pub use register::{FinalValue, RegisterCall, RegisterOperation, RegisterReply};
pub use traffic::{FailedTraffic, TrafficChecked, TrafficFailure};
