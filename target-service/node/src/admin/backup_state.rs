//! The backup that a node is writing, and the status of the previous one.

use std::sync::Arc;

use chat_state::{
    backup::{Manifest, Phase, Writer, WriterError},
    chat::{Applied, Machine},
    env::{Clock, Disk},
};
use firedrill_proto::chat::v1::{BackupPhase, BackupStatus, LogEntry};

use crate::config::NodeConfig;

/// This node's backup state.
pub(crate) struct Backups {
    pub(super) config: Arc<NodeConfig>,
    pub(super) clock: Clock,
    /// The backup disk if one is configured, or why it cannot be used.
    pub(super) disk: Result<Option<Arc<dyn Disk>>, BackupDirError>,
    pub(crate) running: Option<Writer>,
    /// Why this node cannot write the copy that a cluster move asked for.
    pub(crate) refused: Option<String>,
    /// Final status of the previous backup.
    last: Option<BackupStatus>,
}

/// A node's backup directory cannot be opened.
#[derive(Debug, thiserror::Error)]
#[error("its backup_dir is unusable: {0}")]
pub struct BackupDirError(#[source] pub Box<dyn std::error::Error + Send + Sync>);

impl Backups {
    pub(crate) const fn new(
        config: Arc<NodeConfig>,
        clock: Clock,
        disk: Result<Option<Arc<dyn Disk>>, BackupDirError>,
    ) -> Self {
        Self {
            config,
            clock,
            disk,
            running: None,
            refused: None,
            last: None,
        }
    }

    /// Returns the status of the running backup, or else of the previous one.
    pub(crate) fn status(&self) -> Option<BackupStatus> {
        let Some(writer) = &self.running else {
            return self.last.clone();
        };
        let phase = match writer.phase() {
            Phase::Copying => BackupPhase::Copying,
            Phase::Following => BackupPhase::Following,
            Phase::Done => BackupPhase::Finished,
        };
        Some(status(writer, phase, String::new()))
    }

    /// Returns whether the running backup needs the entries that `shard` applies.
    pub(crate) fn follows(&self, shard: u32) -> bool {
        self.running.as_ref().is_some_and(|writer| writer.follows(shard))
    }

    pub(crate) fn record_outcome(&mut self, outcome: Result<Phase, WriterError>) {
        let Some(writer) = &self.running else { return };
        match outcome {
            Ok(Phase::Done) => {
                let (_, shards, bytes) = writer.progress();
                tracing::info!(id = writer.id(), shards, bytes, "backup finished");
                self.last = Some(status(writer, BackupPhase::Finished, String::new()));
            }
            Ok(_) => return,
            Err(error) => {
                tracing::warn!(id = writer.id(), %error, "backup failed");
                self.last = Some(status(writer, BackupPhase::Failed, error.to_string()));
            }
        }
        self.running = None;
    }

    /// Records a finished backup whose manifest was found on disk.
    pub(crate) fn record_existing(&mut self, manifest: &Manifest) {
        let shards = u32::try_from(manifest.parts.len()).unwrap_or(u32::MAX);
        self.last = Some(BackupStatus {
            id: manifest.id.clone(),
            phase: BackupPhase::Finished.into(),
            shards_done: shards,
            shards,
            bytes: manifest
                .parts
                .iter()
                .map(|part| part.snapshot_bytes + part.tail_bytes)
                .sum(),
            error: String::new(),
            attempt: manifest.attempt,
        });
    }

    /// Appends entries that a shard has applied. An error fails the backup but not the node.
    pub(crate) fn add(&mut self, machine: &Machine, entries: Vec<LogEntry>, applied: &Applied) {
        if let Some(writer) = &mut self.running
            && let Err(error) = writer.applied(machine, entries, applied)
        {
            self.record_outcome(Err(error));
        }
    }

    /// Fails the running backup if it covers `shard`, which this node can no longer copy.
    pub(crate) fn shard_lost(&mut self, shard: u32, why: &str) {
        if self.follows(shard) {
            self.record_outcome(Err(WriterError::Aborted(format!(
                "shard {shard} {why}: restart the backup"
            ))));
        }
    }
}

fn status(writer: &Writer, phase: BackupPhase, error: String) -> BackupStatus {
    let (done, shards, bytes) = writer.progress();
    BackupStatus {
        id: writer.id().to_owned(),
        phase: phase.into(),
        shards_done: u32::try_from(done).unwrap_or(u32::MAX),
        shards: u32::try_from(shards).unwrap_or(u32::MAX),
        bytes,
        error,
        attempt: writer.attempt(),
    }
}
