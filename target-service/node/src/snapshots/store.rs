//! The snapshot files that a shard has written or is writing.

use std::{ops::Range, sync::Arc, time::Duration};

use bytes::Bytes;
use chat_state::{
    chat::SnapshotBuilder,
    env::{DiskFile, DiskResult},
};
use firedrill_proto::chat::v1::ConfState;

use super::Digest;
use crate::config::WHOLE_STATE_BYTES_MAX;

/// A complete snapshot file. Any range can be read repeatedly for retransmission.
#[derive(Debug)]
pub(crate) struct SnapshotFile {
    pub(super) file: Box<dyn DiskFile>,
    pub(super) bytes: usize,
    pub(super) digest: u64,
}

impl SnapshotFile {
    /// Returns the size in bytes.
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the digest that identifies the snapshot.
    pub(crate) const fn digest(&self) -> u64 {
        self.digest
    }

    pub(crate) fn read(&self, range: Range<usize>) -> DiskResult<Bytes> {
        let mut part = vec![0; range.len()];
        self.file.read_at(range.start as u64, &mut part)?;
        Ok(part.into())
    }

    /// Reads the whole snapshot, or returns `None` if it does not fit in one message.
    pub(super) fn whole(&self) -> DiskResult<Option<Bytes>> {
        let fits = self.bytes <= WHOLE_STATE_BYTES_MAX;
        fits.then(|| self.read(0..self.bytes)).transpose()
    }
}

/// A snapshot that is being written.
#[derive(Debug)]
pub(super) struct SnapshotInProgress {
    pub(super) build: SnapshotBuilder,
    /// The membership when writing began.
    pub(super) members: ConfState,
    pub(super) whole: SnapshotFile,
    pub(super) hash: Digest,
}

/// The snapshots that one shard has written or is writing.
#[derive(Debug, Default)]
pub(crate) struct SnapshotStore {
    pub(super) writing: Option<SnapshotInProgress>,
    /// Complete snapshots with their indices, newest last.
    pub(super) kept: Vec<(u64, Arc<SnapshotFile>)>,
    /// No snapshot is started before this time, because the last one hit a disk error.
    pub(super) backoff_until: Duration,
}

#[cfg(test)]
impl super::outgoing::Outgoing {
    /// Starts sending the snapshot whose data is inline in `message`.
    pub(super) fn start_inline(
        &mut self,
        shard: u32,
        mut message: firedrill_proto::chat::v1::RaftMessage,
        now: std::time::Duration,
    ) {
        use chat_state::env::Disk as _;

        let data = std::mem::take(&mut message.snapshot.as_mut().unwrap().data);
        let file = chat_state::env::SimDisk::new().create("snapshot").unwrap();
        file.append(&data).unwrap();
        let kept = SnapshotFile {
            file,
            bytes: data.len(),
            digest: xxhash_rust::xxh3::xxh3_64(&data),
        };
        self.start(shard, message, Arc::new(kept), now);
    }
}

#[cfg(test)]
mod tests {
    use chat_state::env::{Disk as _, SimDisk};

    use super::*;

    #[test]
    fn whole_read_is_limited_to_one_message() {
        let kept = |bytes| {
            let file = SimDisk::new().create("snapshot").unwrap();
            file.append(b"state").unwrap();
            SnapshotFile { file, bytes, digest: 0 }
        };
        assert_eq!(kept(5).whole().unwrap().as_deref(), Some(&b"state"[..]));
        assert_eq!(kept(WHOLE_STATE_BYTES_MAX + 1).whole().unwrap(), None);
    }
}
