//! A replica's copy of a file: its first chunks, each synced and verified against the manifest.

use chat_state::{
    chat::{FileManifest, validate::CHUNK_BYTES},
    env::{Disk, DiskError},
};
use prost::bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

const DIR: &str = "state";
/// Files leave this much space, because a node stops if it cannot write its log.
const RESERVE_BYTES: u64 = 64 << 20;

#[derive(Debug)]
pub(super) struct LocalCopy {
    pub(super) manifest: FileManifest,
    name: String,
    /// The number of chunks before the first that is missing or known to be damaged.
    pub(super) stored: u32,
    /// The number of chunks on disk, with any damaged one.
    pub(super) written: u32,
    /// Why the next chunk could not be stored.
    pub(super) failure: Option<String>,
}

impl LocalCopy {
    pub(super) fn open(shard: u32, manifest: FileManifest, disk: &dyn Disk) -> Self {
        let name = format!("{DIR}/{}{}", prefix(shard), manifest.number);
        // A killed process may have written the last chunk without syncing it.
        let synced = disk
            .open(&name)
            .and_then(|file| file.sync().and(disk.sync_dir(DIR)).and(file.len()));
        let stored = synced.unwrap_or(0).min(manifest.size).div_ceil(CHUNK_BYTES) as u32;
        let mut copy = Self {
            manifest,
            name,
            stored,
            written: stored,
            failure: None,
        };
        copy.read(stored.saturating_sub(1), disk);
        copy.written = copy.stored;
        copy
    }

    pub(super) const fn chunks(&self) -> u32 {
        self.manifest.checksums.len() as u32
    }

    fn length_of(&self, chunk: u32) -> usize {
        self.manifest.size.saturating_sub(offset(chunk)).min(CHUNK_BYTES) as usize
    }

    pub(super) fn is_valid(&self, chunk: u32, data: &[u8]) -> bool {
        data.len() == self.length_of(chunk) && self.manifest.checksums.get(chunk as usize) == Some(&xxh3_64(data))
    }

    /// Returns a chunk if it is here. A damaged one becomes the next to be fetched.
    pub(super) fn read(&mut self, chunk: u32, disk: &dyn Disk) -> Option<Bytes> {
        let mut data = (chunk < self.stored).then(|| vec![0; self.length_of(chunk)])?;
        let read = disk
            .open(&self.name)
            .and_then(|file| file.read_at(offset(chunk), &mut data));
        if read.is_ok() && self.is_valid(chunk, &data) {
            return Some(data.into());
        }
        tracing::warn!(file = self.name, chunk, ?read, "damaged chunk");
        self.stored = chunk;
        None
    }

    /// Stores `data` if it is the next chunk, and returns whether it did.
    pub(super) fn append(&mut self, chunk: u32, data: &[u8], disk: &dyn Disk) -> bool {
        if chunk != self.stored || !self.is_valid(chunk, data) {
            return false;
        }
        self.failure = match disk.available() {
            Some(free @ ..RESERVE_BYTES) => Some(format!(
                "{free} bytes are free, and {RESERVE_BYTES} are reserved for the log"
            )),
            _ => self.write(data, disk).err().map(|error| error.to_string()),
        };
        if self.failure.is_none() {
            self.written = self.written.max(chunk + 1);
            self.stored = self.written;
        }
        self.failure.is_none()
    }

    fn write(&self, data: &[u8], disk: &dyn Disk) -> Result<(), DiskError> {
        if !disk.exists(&self.name)? {
            disk.create(&self.name)?;
            disk.sync_dir(DIR)?;
        }
        let file = disk.open(&self.name)?;
        file.write_at(offset(self.stored), data)?;
        file.sync()
    }
}

fn prefix(shard: u32) -> String {
    format!("file-{shard}-")
}

fn offset(chunk: u32) -> u64 {
    u64::from(chunk) * CHUNK_BYTES
}

/// Removes a shard's copies of the files whose numbers `is_deleted` accepts.
pub(crate) fn remove_copies(disk: &dyn Disk, shard: u32, is_deleted: impl Fn(u64) -> bool) -> Result<(), DiskError> {
    let names = match disk.list(DIR) {
        Err(error) if error.source.kind() == std::io::ErrorKind::NotFound => Vec::new(),
        listed => listed?,
    };
    for name in names {
        if name
            .strip_prefix(&prefix(shard))
            .and_then(|it| it.parse().ok())
            .is_some_and(&is_deleted)
        {
            disk.remove(&format!("{DIR}/{name}"))?;
            disk.sync_dir(DIR)?;
        }
    }
    Ok(())
}
