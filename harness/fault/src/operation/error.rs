//! The errors of operation controllers.

use std::{path::PathBuf, time::Duration};

use firedrill_backend::{BackendError, journal::JournalError};
use firedrill_core::target::NodeName;
use firedrill_system::{SystemError, Unsupported};
use tokio::task::JoinError;

use crate::nodes::HealError;

/// The reason recorded for an operation that was aborted on request.
pub(super) const ABORT_REASON: &str = "an operator requested the abort";

/// Why the outcome of an operation is unknown.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OperationError {
    #[error(transparent)]
    System(#[from] SystemError),
    #[error(transparent)]
    Unsupported(#[from] Unsupported),
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    #[error("the system did not accept the operation in time")]
    NotAccepted,
    #[error("the backup did not start in time: {0}")]
    BackupNotStarted(#[source] SystemError),
    #[error("there is no backup")]
    NoBackup,
    #[error("the operation's controller failed: {0}")]
    ControllerFailed(#[source] JoinError),
    #[error("the controller had already failed: {0}")]
    ControllerAlreadyFailed(#[source] JoinError),
    #[error("failed to start a replacement controller: {0}")]
    Replace(#[source] Box<Self>),
    #[error("the operation has no ID to abort it by")]
    NoId,
}

/// Why a checkpoint could not be written or read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CheckpointError {
    #[error(transparent)]
    Serialize(serde_json::Error),
    #[error(transparent)]
    Journal(#[from] JournalError),
    #[error(transparent)]
    Task(#[from] JoinError),
    #[error("the journal has no checkpoint for {id}")]
    Missing { id: String },
    #[error("failed to parse the checkpoint of {id}: {source}")]
    Parse { id: String, source: serde_json::Error },
}

/// Why a node could not be stopped, started or restored.
#[derive(Debug, thiserror::Error)]
pub(super) enum CommandError {
    #[error(transparent)]
    Stop(#[from] BackendError),
    #[error(transparent)]
    Start(#[from] HealError),
    #[error(transparent)]
    Restore(#[from] SystemError),
    #[error("{0} is still running")]
    StillRunning(NodeName),
    #[error(transparent)]
    Task(#[from] JoinError),
}

/// Why a rollout cannot continue. Unlike an [`OperationError`], it has a known outcome: a stop or a rollback.
#[derive(Debug, thiserror::Error)]
pub(super) enum RolloutError {
    #[error("{ABORT_REASON}")]
    Aborted,
    #[error(transparent)]
    Command(#[from] CommandError),
    #[error("timed out after {timeout:?}, before restarting {node}")]
    TimedOut { node: NodeName, timeout: Duration },
    #[error("timed out before rolling back {node} (timeout {timeout:?})")]
    RollbackTimedOut { node: NodeName, timeout: Duration },
    #[error("cannot determine the roles of {node}: {source}")]
    UnknownRoles { node: NodeName, source: StatusError },
    #[error("failed to set release {release} on {node}: {source}")]
    SetRelease {
        node: NodeName,
        release: String,
        source: Box<SystemError>,
    },
    #[error("{node} was started on release {expected} but reports {}", if .reported.is_empty() { "no version" } else { .reported })]
    WrongRelease {
        node: NodeName,
        expected: String,
        reported: String,
    },
    #[error("{node} did not catch up within {:.1} s: {source}", .waited.as_secs_f64())]
    CatchUp {
        node: NodeName,
        waited: Duration,
        source: StatusError,
    },
    #[error("{node} regained none of its leaders: {}", .failures.join("; "))]
    Leadership { node: NodeName, failures: Vec<String> },
    #[error("there is no workload to evaluate the health gate on")]
    NoWorkload,
    #[error("after batch {batch}: {source}")]
    HealthGate { batch: usize, source: HealthGateError },
}

/// Why a procedure stopped.
#[derive(Debug, thiserror::Error)]
pub(super) enum ProcedureError {
    #[error(transparent)]
    System(#[from] SystemError),
    #[error(transparent)]
    Unsupported(#[from] Unsupported),
    #[error(transparent)]
    Backend(#[from] BackendError),
    #[error(transparent)]
    Command(#[from] CommandError),
    #[error(transparent)]
    CatchUp(#[from] RolloutError),
    #[error("the rolling update did not finish within `timeout`; still to be updated: {}", .0.join(", "))]
    NotUpdated(Vec<NodeName>),
    #[error("no other member is running")]
    NoMember,
    #[error("no member reported being the leader within `timeout`")]
    NoLeader,
    #[error("{0} no longer follows a leader")]
    NoFollower(NodeName),
    #[error("`switchover` exited with 0, but {node} was not the only leader within `timeout`; the leaders are [{}]", .claims.join(", "))]
    NotLeader { node: NodeName, claims: Vec<NodeName> },
    #[error("`remove_member` exited with 0, but within `timeout` no leader reported a membership without {0}")]
    StillMember(NodeName),
    #[error("{node} writes to {}, which was not erased; keep its files below `{{dir}}` or `{{disk}}`", .file.display())]
    NotErased { node: NodeName, file: PathBuf },
}

/// What the nodes' statuses do not show yet.
#[derive(Debug, thiserror::Error)]
pub(super) enum StatusError {
    #[error("{0} did not answer")]
    NoAnswer(NodeName),
    #[error("no node reports leading {0}")]
    NoLeader(String),
    #[error("{node} is behind in {group}")]
    Behind { node: NodeName, group: String },
}

/// The conditions of a health gate did not hold for long enough.
#[derive(Debug, thiserror::Error)]
#[error("the health gate failed after {:.1} s: {unmet}", .waited.as_secs_f64())]
pub(super) struct HealthGateError {
    pub(super) waited: Duration,
    pub(super) unmet: String,
}
