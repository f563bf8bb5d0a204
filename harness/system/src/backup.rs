//! The backup API: requests to a system's nodes, and external verification of the result.
//!
//! Unlike an admin operation, a backup is coordinated by its caller, here the harness. Each writer node copies the
//! groups that it hosts, and the harness tells the writers when they may finish.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::AtomicU64},
};

use firedrill_core::{history::ProgressCounts, target::NodeName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::SystemError;

/// Rate limit for writing or reading a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ByteRate {
    /// Bytes per second for each node; at least 1024.
    pub bytes_per_second: u64,
}

/// The phase in which all writers have finished and the files are read back.
pub const VERIFYING: &str = "verifying";
/// The phases of a backup in order, with the abort phase last.
pub const BACKUP_PHASES: &[&str] = &["copying", "following", VERIFYING, crate::ABORTING];

/// A backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    /// The backup's name, which is also the name of its directory.
    pub id: String,
    /// The nodes that write it. Together they host every group.
    pub writers: Vec<NodeName>,
    /// Write rate limit for each writer. Defaults to the node's configuration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_per_second: Option<u64>,
    /// Whether writers keep following the log until they are told to finish.
    pub held: bool,
}

/// The highest index applied on any replica, by group. It covers every write acknowledged before it was queried.
pub type AppliedIndexes = BTreeMap<String, u64>;

/// The progress of a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupProgress {
    /// The progress of each writer that responded.
    pub by_writer: BTreeMap<NodeName, WriterProgress>,
    /// The groups' applied indexes, if the leader of every group responded.
    pub applied_indexes: Option<AppliedIndexes>,
}

/// The progress of one writer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriterProgress {
    /// Its current state.
    pub state: WriterState,
    /// Groups copied, total groups, and bytes written.
    pub done: ProgressCounts,
}

/// The state of one writer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriterState {
    /// Writing state snapshots.
    Copying,
    /// Snapshots are written; appending newly applied entries.
    Following,
    /// The node reports that its part is complete.
    Finished,
    /// Failed for the given reason.
    Failed(String),
    /// The node does not know the backup because it has restarted.
    Unknown,
}

/// The result of verifying a backup's files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedBackup {
    /// Number of files that match their manifests.
    pub files: u64,
    /// Total size of those files.
    pub bytes: u64,
    /// The last index that a restore reaches, by group.
    pub ends: AppliedIndexes,
}

/// The result of restoring one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreSummary {
    /// The last restored index by group. It is the same on all initial members, and empty on other nodes.
    pub ends: AppliedIndexes,
    /// Bytes read.
    pub bytes: u64,
    /// Log entries replayed on top of the snapshots.
    pub replayed: u64,
}

/// The phases of a restore. A per-node phase is followed by the node's name.
pub const RESTORE_PHASES: &[&str] = &["stop", "restore", "start", "lead"];

/// A system's backup operations.
#[async_trait::async_trait]
pub trait BackupApi: Send + Sync {
    /// Starts the backup on every writer; idempotent. Returns the applied indexes from before any writer started, which
    /// the backup must cover.
    ///
    /// # Errors
    /// Fails if the writers do not cover all groups, or one rejects the request.
    async fn begin(&self, backup: &Backup) -> Result<AppliedIndexes, SystemError>;

    /// Tells every writer to finish once it has everything applied so far on any replica.
    ///
    /// # Errors
    /// Fails if a writer is unreachable.
    async fn finish(&self, backup: &Backup) -> Result<(), SystemError>;

    /// Aborts the backup on every reachable writer. A writer that has already finished keeps its files.
    async fn abort(&self, backup: &Backup);

    /// Returns the progress that the nodes report.
    async fn status(&self, backup: &Backup) -> BackupProgress;

    /// Returns the backup named `id`, or the latest one if `id` is `None`.
    ///
    /// # Errors
    /// Fails if there is no such finished backup.
    async fn find(&self, id: Option<&str>) -> Result<Backup, SystemError>;

    /// Wipes the data directory of a stopped node and, if it is an initial member, restores it from `backup`. Other
    /// nodes are left empty. `bytes_read` is updated during the restore.
    ///
    /// # Errors
    /// Fails if the directory is left in a state that a node cannot start from.
    async fn restore(
        &self,
        node: &str,
        backup: &Backup,
        bytes_read: Arc<AtomicU64>,
    ) -> Result<RestoreSummary, SystemError>;

    /// Reads the whole backup and compares every file with its manifest, without contacting any node.
    ///
    /// # Errors
    /// Fails if the backup is incomplete or corrupt.
    async fn verify(&self, backup: &Backup) -> Result<VerifiedBackup, SystemError>;
}

/// Returns the name of the backup that a cluster move leaves for the successor cluster.
#[must_use]
pub fn cluster_move_backup_id(operation: u64) -> String {
    format!("move-{operation}")
}
