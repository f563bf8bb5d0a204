//! Writes snapshots for followers incrementally to a file, so that memory use does not depend on the state's size. The
//! file is unlinked, and disappears with its last reader or with the process.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use chat_state::env::{Disk, DiskError, DiskFile, DiskResult};
use xxhash_rust::xxh3::Xxh3Default;

use super::{
    DISK_ERROR_BACKOFF, Digest,
    store::{SnapshotFile, SnapshotInProgress},
};
use crate::{
    error::NodeError,
    replication::shard::{SNAPSHOT_STEP_BYTES, Shard},
    startup::data_dir::state_file,
};

/// Snapshots kept per shard: the one on offer and its predecessor, which may have just been requested.
const KEPT_MAX: usize = 2;

/// Creates an unlinked temporary file.
fn create_unlinked(disk: &dyn Disk, shard: u32) -> DiskResult<Box<dyn DiskFile>> {
    let name = format!("{}.snapshot", state_file(shard));
    let file = disk.create(&name)?;
    disk.remove(&name)?;
    Ok(file)
}

impl Shard {
    /// Starts writing a snapshot unless one is in progress. A small one completes immediately.
    pub(crate) fn start_snapshot(&mut self, disk: &dyn Disk, now: Duration) -> Result<(), NodeError> {
        if self.snapshots.writing.is_some() || now < self.snapshots.backoff_until {
            return Ok(());
        }
        let build = self.machine.begin_snapshot();
        let build = build.map_err(|source| NodeError::Chat { shard: self.id, source })?;
        let file = match create_unlinked(disk, self.id) {
            Ok(file) => file,
            Err(error) => {
                self.back_off_snapshots(&error, now);
                return Ok(());
            }
        };
        self.snapshots.writing = Some(SnapshotInProgress {
            build,
            members: self.replica.members_applied(),
            whole: SnapshotFile {
                file,
                bytes: 0,
                digest: 0,
            },
            hash: Digest(Xxh3Default::new()),
        });
        self.write_snapshot(now)
    }

    /// Backs off after a disk error. The node's durable data is unaffected, and Raft keeps requesting a snapshot.
    fn back_off_snapshots(&mut self, error: &DiskError, now: Duration) {
        tracing::error!(shard = self.id, %error, again_after = ?DISK_ERROR_BACKOFF, "discarding a snapshot that cannot be written");
        self.snapshots.backoff_until = now + DISK_ERROR_BACKOFF;
    }

    /// Writes a bounded part of the snapshot, and offers it to Raft when it is complete.
    pub(crate) fn write_snapshot(&mut self, now: Duration) -> Result<(), NodeError> {
        // Only a leader sends snapshots.
        let leads = self.leader_term.is_some() || self.replica.is_leader();
        let Some(mut writing) = self.snapshots.writing.take().filter(|_| leads) else {
            return Ok(());
        };
        let part = writing.build.part(SNAPSHOT_STEP_BYTES);
        let (part, last) = part.map_err(|source| NodeError::Chat { shard: self.id, source })?;
        if let Err(error) = writing.whole.file.append(&part) {
            self.back_off_snapshots(&error, now);
            return Ok(());
        }
        writing.whole.bytes += part.len();
        writing.hash.0.update(&part);
        if !last {
            self.snapshots.writing = Some(writing);
            return Ok(());
        }
        let ((index, term), mut whole) = (writing.build.as_of(), writing.whole);
        whole.digest = writing.hash.0.digest();
        if writing.members == self.replica.members_applied() {
            tracing::info!(shard = self.id, index, bytes = whole.bytes, "offering snapshot");
            // Raft gets only the metadata.
            self.replica.offer_snapshot(index, term, Bytes::new());
            self.snapshots.kept.push((index, Arc::new(whole)));
            let old = self.snapshots.kept.len().saturating_sub(KEPT_MAX);
            self.snapshots.kept.drain(..old);
        }
        // If the membership changed meanwhile, the snapshot would carry the wrong one. It is dropped, and Raft requests
        // another.
        Ok(())
    }

    /// Returns the index of the snapshot being written.
    pub(crate) fn written_index(&self) -> Option<u64> {
        self.snapshots.writing.as_ref().map(|writing| writing.build.as_of().0)
    }

    /// Returns the snapshot at `index`, if it is still kept.
    pub(super) fn kept(&self, index: u64) -> Option<Arc<SnapshotFile>> {
        let kept = self.snapshots.kept.iter().find(|(of, _)| *of == index);
        kept.map(|(_, kept)| Arc::clone(kept))
    }

    /// Drops snapshots that no follower is waiting for.
    pub(crate) fn retire_snapshots(&mut self) {
        if !self.replica.retire_snapshot() {
            self.snapshots.kept.clear();
        }
    }

    /// Cancels all readers of the current state, which is about to be replaced.
    pub(super) fn cancel_state_readers(&mut self) {
        self.snapshots.writing = None;
        self.frozen_hasher = None;
        self.cancel_comparison();
        self.digests.stop();
    }
}
