//! Controller checkpoints. Each is written to the run's journal before the controller acts on it, so that a replacement
//! can resume.

use std::sync::Arc;

use firedrill_backend::journal::{Journal, JournalAction, JournalError};
use firedrill_core::base::virtual_time;
use firedrill_core::target::NodeName;
use firedrill_system::{AdminOperation, BACKUP_PHASES, RESTORE_PHASES};
use serde::{Deserialize, Serialize};

use super::{
    error::CheckpointError,
    state::{BackupCheckpoint, RestoreCheckpoint, RolloutCheckpoint},
};
use crate::procedure::ProcedureStep;

/// The persisted state of an operation. The latest checkpoint wins.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub(crate) enum Checkpoint {
    /// An operation that the system runs. It has been accepted if `operation` is set.
    Delegated {
        /// The request.
        request: AdminOperation,
        /// The operation ID assigned by the system.
        operation: Option<u64>,
        /// Version of the newest shard map seen when the current phase began. Status from older maps is ignored.
        #[serde(default)]
        version: u64,
    },
    /// State of a rollout.
    Rollout(Box<RolloutCheckpoint>),
    /// The steps of a procedure. It is never resumed, because an operator's commands may not be idempotent.
    Procedure {
        /// Each step with its node.
        steps: Vec<(NodeName, ProcedureStep)>,
    },
    /// State of a backup.
    Backup(Box<BackupCheckpoint>),
    /// State of a restore.
    Restore(Box<RestoreCheckpoint>),
}

impl Checkpoint {
    /// Returns the state of an operation that the system has not accepted yet.
    pub(crate) const fn request(request: AdminOperation) -> Self {
        Self::Delegated {
            request,
            operation: None,
            version: 0,
        }
    }

    /// Returns the phases in order, or `None` if they repeat.
    pub(super) fn phase_order(&self) -> Option<&'static [&'static str]> {
        match self {
            Self::Delegated { request, .. } => Some(request.phases()),
            Self::Rollout(_) | Self::Procedure { .. } => None,
            Self::Backup(_) => Some(BACKUP_PHASES),
            Self::Restore(_) => Some(RESTORE_PHASES),
        }
    }
}

/// Stores the checkpoints of one operation.
#[derive(Debug)]
pub(super) struct CheckpointStore {
    journal: Journal,
    id: String,
    /// Journal sequence number of the latest checkpoint. A write holds the lock until it completes, even if its caller
    /// is cancelled, so reads and `close` wait for it.
    last: Arc<tokio::sync::Mutex<Option<u64>>>,
}

impl CheckpointStore {
    pub(super) fn new(journal: Journal, id: String) -> Self {
        Self {
            journal,
            id,
            last: Arc::default(),
        }
    }

    /// Replaces the previous checkpoint. The new one is on disk when this returns.
    ///
    /// # Errors
    /// Fails if the write fails. The caller must then not act on the checkpoint.
    pub(super) async fn write(&self, checkpoint: &Checkpoint) -> Result<(), CheckpointError> {
        let act = JournalAction::Operation {
            id: self.id.clone(),
            note: serde_json::to_value(checkpoint).map_err(CheckpointError::Serialize)?,
        };
        let journal = self.journal.clone();
        let mut last = Arc::clone(&self.last).lock_owned().await;
        let written = virtual_time::blocking(move || {
            let seq = journal.begin(act)?;
            if let Some(before) = last.replace(seq) {
                // If this write is lost, two checkpoints remain and the later one wins.
                let _ = journal.done(before);
            }
            Ok::<_, JournalError>(())
        });
        Ok(written.await??)
    }

    /// Reads the latest checkpoint from disk.
    ///
    /// # Errors
    /// Fails if there is no readable checkpoint.
    pub(super) async fn read(&self) -> Result<Checkpoint, CheckpointError> {
        let _written = self.last.lock().await;
        let journal = self.journal.clone();
        let replay = virtual_time::blocking(move || journal.on_disk()).await??;
        let own = replay.outstanding.into_iter().rev().find_map(|act| match act {
            JournalAction::Operation { id, note: checkpoint } if id == self.id => Some(checkpoint),
            _ => None,
        });
        let checkpoint = own.ok_or_else(|| CheckpointError::Missing { id: self.id.clone() })?;
        serde_json::from_value(checkpoint).map_err(|source| CheckpointError::Parse {
            id: self.id.clone(),
            source,
        })
    }

    /// Discards the checkpoint of an operation that has ended.
    pub(super) async fn close(&self) {
        if let Some(last) = self.last.lock().await.take() {
            // Losing this write is harmless, because a later run cannot resume the operation.
            let _ = self.journal.done(last);
        }
    }
}

#[cfg(test)]
mod tests {
    use firedrill_backend::journal::StateDir;

    use super::*;

    fn checkpoint(operation: Option<u64>) -> Checkpoint {
        Checkpoint::Delegated {
            request: AdminOperation::MoveReplica {
                group: "shard:0".to_owned(),
                from: "n1".to_owned(),
                to: "n4".to_owned(),
                bytes_per_second: None,
            },
            operation,
            version: 0,
        }
    }

    #[tokio::test]
    async fn latest_checkpoint_is_read_from_disk() {
        let dir = tempfile::tempdir().unwrap();
        let state = StateDir::at(&dir.path().join("state"));
        let journal = Journal::create(dir.path(), "r1", &state).unwrap();
        let store = CheckpointStore::new(journal.clone(), "1-move_replica".to_owned());
        assert!(store.read().await.unwrap_err().to_string().contains("no checkpoint"));
        store.write(&checkpoint(None)).await.unwrap();
        store.write(&checkpoint(Some(7))).await.unwrap();
        let others = CheckpointStore::new(journal.clone(), "2-move_replica".to_owned());
        others.write(&checkpoint(Some(9))).await.unwrap();
        // A new store that knows only the journal and the operation ID.
        let fresh = CheckpointStore::new(journal.clone(), "1-move_replica".to_owned());
        assert_eq!(fresh.read().await.unwrap(), checkpoint(Some(7)));
        // A store does not know the entries of another, so both checkpoints remain.
        fresh.write(&checkpoint(Some(8))).await.unwrap();
        assert_eq!(store.read().await.unwrap(), checkpoint(Some(8)));
        for store in [&store, &others, &fresh] {
            store.close().await;
        }
        assert!(fresh.read().await.is_err());
        assert!(journal.close().unwrap(), "no checkpoint keeps the journal open");
    }

    #[tokio::test]
    async fn write_completes_after_caller_is_cancelled() {
        let dir = tempfile::tempdir().unwrap();
        let journal = Journal::create(dir.path(), "r1", &StateDir::at(&dir.path().join("state"))).unwrap();
        let store = CheckpointStore::new(journal.clone(), "1-move_replica".to_owned());
        store.write(&checkpoint(None)).await.unwrap();
        // Some writes may finish before their future is dropped, but not all.
        for operation in 0..20 {
            let last = checkpoint(Some(operation));
            tokio::select! {
                biased;
                written = store.write(&last) => written.unwrap(),
                () = std::future::ready(()) => {}
            }
            assert_eq!(store.read().await.unwrap(), last);
        }
        store.close().await;
        assert!(journal.outstanding().is_empty(), "{:?}", journal.outstanding());
    }
}
