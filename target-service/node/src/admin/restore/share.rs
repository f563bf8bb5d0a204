//! Reads and verifies one node's share of a backup, within a rate limit.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use chat_state::{
    backup::{Batch, Manifest, ShardBackup, cut::Timeline, tail::Reader},
    chat::{Committed, Machine},
    consensus::changes_members,
    env::{Clock, Disk, DiskFile},
    storage::StorageError,
};

use super::error::RestoreError;
use crate::{
    error::NodeError,
    snapshots::{PartialSnapshot, Sink, SnapshotRejection},
};

/// Size of one read, in bytes.
const READ_BYTES: usize = 1 << 20;

/// One node's share of a backup: its disk and manifest.
pub(super) struct Share<'a> {
    pub(super) disk: &'a dyn Disk,
    pub(super) manifest: Manifest,
}

impl Share<'_> {
    fn damaged(&self, file: &str, what: String) -> RestoreError {
        RestoreError::Damaged {
            node: self.manifest.node,
            file: file.to_owned(),
            what,
        }
    }
}

/// Throttles reads and reports progress.
pub(super) struct ReadThrottle<'a> {
    pub(super) clock: &'a Clock,
    pub(super) began: Duration,
    pub(super) bytes_per_second: u64,
    pub(super) bytes: u64,
    pub(super) bytes_read: &'a AtomicU64,
}

impl ReadThrottle<'_> {
    async fn read(&mut self, bytes: u64) {
        self.bytes += bytes;
        self.bytes_read.store(self.bytes, Ordering::Relaxed);
        if self.bytes_per_second > 0 {
            let due = self.bytes as f64 / self.bytes_per_second as f64;
            self.clock.sleep_until(self.began + Duration::from_secs_f64(due)).await;
        }
    }
}

/// Opens a file of a share and checks its length.
fn open(share: &Share<'_>, name: &str, bytes: u64) -> Result<Box<dyn DiskFile>, RestoreError> {
    if !share.disk.exists(name)? {
        return Err(share.damaged(name, "it is missing".to_owned()));
    }
    let file = share.disk.open(name)?;
    let len = file.len()?;
    if len != bytes {
        return Err(share.damaged(name, format!("it has {len} bytes, but {bytes} were written")));
    }
    Ok(file)
}

/// Verifies a shard's snapshot and installs it in `machine`. Holds one piece in memory at a time.
pub(super) async fn load_snapshot(
    share: &Share<'_>,
    part: &ShardBackup,
    disk: Arc<dyn Disk>,
    machine: &mut Machine,
    meter: &mut ReadThrottle<'_>,
) -> Result<(), RestoreError> {
    let name = ShardBackup::snapshot_file(part.shard);
    let file = open(share, &name, part.snapshot_bytes)?;
    let storage = |error: StorageError| RestoreError::Node(NodeError::Storage(error));
    let to_restore_error = |rejection: SnapshotRejection| match rejection {
        SnapshotRejection::Malformed(malformed) => share.damaged(&name, malformed.to_string()),
        SnapshotRejection::Failed(error) => storage(error),
    };
    let mut staging = PartialSnapshot::begin(disk, part.shard, part.snapshot_bytes).map_err(storage)?;
    let (mut at, mut crc) = (0, 0);
    while at < part.snapshot_bytes {
        let left = usize::try_from(part.snapshot_bytes - at).unwrap_or(usize::MAX);
        let mut piece = vec![0; left.min(READ_BYTES)];
        file.read_at(at, &mut piece)?;
        crc = crc32c::crc32c_append(crc, &piece);
        staging.take(&piece).map_err(to_restore_error)?;
        at += piece.len() as u64;
        meter.read(piece.len() as u64).await;
    }
    if crc != part.snapshot_crc {
        return Err(share.damaged(&name, "its checksum does not match".to_owned()));
    }
    let staged = staging
        .finish((part.index, part.term), machine)
        .map_err(to_restore_error)?;
    staged.install(machine).map_err(storage)
}

/// Verifies a shard's log tail and returns the points at which a restore can stop. Holds one batch in memory at a time.
pub(super) async fn scan_tail(
    share: &Share<'_>,
    part: &ShardBackup,
    meter: &mut ReadThrottle<'_>,
) -> Result<Timeline, RestoreError> {
    let name = ShardBackup::tail_file(part.shard);
    let damaged = |what: String| share.damaged(&name, what);
    let file = open(share, &name, part.tail_bytes)?;
    let (mut timeline, mut reader) = (Timeline::default(), Reader::new(&*file, part.tail_bytes));
    let (mut first, mut last, mut read) = (None, None, 0);
    while let Some(batch) = reader.next_batch().map_err(|error| damaged(error.to_string()))? {
        meter.read(reader.at() - read).await;
        read = reader.at();
        timeline.push(batch.end, &batch.marks);
        first = first.or(Some((batch.end, batch.term)));
        last = Some(batch.end);
    }
    // Each record has its own checksum. This one detects a file from another attempt.
    if reader.crc() != part.tail_crc {
        return Err(damaged("its checksum does not match".to_owned()));
    }
    let ends = (first, last);
    if ends != (Some((part.index, part.term)), Some(part.last_index)) {
        return Err(damaged(format!("its range {ends:?} does not match the manifest")));
    }
    Ok(timeline)
}

/// Applies a shard's entries up to `end`, and returns their number. Holds one batch in memory at a time.
pub(super) async fn replay_to(
    share: &Share<'_>,
    part: &ShardBackup,
    end: u64,
    machine: &mut Machine,
    meter: &mut ReadThrottle<'_>,
) -> Result<u64, RestoreError> {
    let name = ShardBackup::tail_file(part.shard);
    let file = open(share, &name, part.tail_bytes)?;
    let (mut reader, mut read, mut replayed) = (Reader::new(&*file, part.tail_bytes), 0, 0);
    while let Some(batch) = reader
        .next_batch()
        .map_err(|error| share.damaged(&name, error.to_string()))?
    {
        if batch.end > end {
            break;
        }
        replayed += replay(part.shard, machine, &batch)?;
        meter.read(reader.at() - read).await;
        read = reader.at();
    }
    Ok(replayed)
}

fn replay(shard: u32, machine: &mut Machine, batch: &Batch) -> Result<u64, RestoreError> {
    let chat = |source| RestoreError::Chat { shard, source };
    let mut committed = Vec::with_capacity(batch.entries.len());
    for entry in &batch.entries {
        committed.push(match changes_members(entry) {
            true => Committed::empty(entry.index, entry.term),
            false => Committed::decode(entry.index, entry.term, &entry.data).map_err(chat)?,
        });
    }
    machine.apply(&committed).map_err(chat)?;
    Ok(committed.len() as u64)
}
