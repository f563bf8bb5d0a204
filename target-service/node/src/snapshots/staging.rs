//! Stages an incoming snapshot next to the replica's current state, which stays in use.
//!
//! Raft learns of a snapshot only once it is complete, validated and durable, so installing it is just a rename. The
//! old state remains until then, or for good if Raft ignores the snapshot.

use std::sync::Arc;

use chat_state::{
    chat::{ChatError, Machine, Staged, Staging},
    consensus::Malformed,
    env::Disk,
    storage::{Replacement, StorageError},
};

use super::incoming::{Sink, SnapshotRejection};
use crate::startup::data_dir::state_file;

/// A partly received snapshot.
#[derive(Debug)]
pub(crate) struct PartialSnapshot {
    state: Staging,
    place: Replacement,
}

/// A complete snapshot that is ready to install.
#[derive(Debug)]
pub(crate) struct StagedSnapshot {
    pub(super) as_of: (u64, u64),
    state: Staged,
    place: Replacement,
}

impl PartialSnapshot {
    /// Starts staging a snapshot of `total` bytes for `shard`.
    pub(crate) fn begin(disk: Arc<dyn Disk>, shard: u32, total: u64) -> Result<Self, StorageError> {
        let (place, db) = Replacement::begin(disk, &state_file(shard))?;
        let state = Staging::new(db, total);
        Ok(Self { state, place })
    }

    /// Finishes staging. Checks that the snapshot is the announced one and can replace the state of `machine`.
    pub(crate) fn finish(self, as_of: (u64, u64), machine: &Machine) -> Result<StagedSnapshot, SnapshotRejection> {
        let Self { state, place } = self;
        let state = state.finish(as_of.0, as_of.1, machine);
        let state = state.map_err(|error| rejection(&place, error))?;
        Ok(StagedSnapshot { as_of, state, place })
    }
}

impl Sink for PartialSnapshot {
    fn take(&mut self, part: &[u8]) -> Result<(), SnapshotRejection> {
        self.state.feed(part).map_err(|error| rejection(&self.place, error))
    }
}

/// Classifies an error from staging at `place`. It never indicates damage to the current replica.
fn rejection(place: &Replacement, error: ChatError) -> SnapshotRejection {
    match error {
        ChatError::Snapshot { .. } | ChatError::Mismatch { .. } => SnapshotRejection::Malformed(Malformed {
            what: "snapshot",
            value: error.to_string(),
        }),
        _ => SnapshotRejection::Failed(StorageError::Database {
            file: place.file(),
            cause: error.to_string(),
        }),
    }
}

impl StagedSnapshot {
    /// Replaces the state of `machine` with this snapshot.
    pub(crate) fn install(self, machine: &mut Machine) -> Result<(), StorageError> {
        self.place.install()?;
        machine.switch_to(self.state);
        Ok(())
    }
}
