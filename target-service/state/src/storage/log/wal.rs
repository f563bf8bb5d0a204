//! The write-ahead log's operations: append, sync, rotate and purge.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use prost::Message as _;

use super::{
    record::{Record, WriteBatch},
    replay::Replay,
    segment::{self, HEADER, Header},
    shard::ShardLog,
};
use crate::{
    env::{Disk, DiskError, DiskFile},
    storage::StorageError,
};

/// Log settings.
#[derive(Clone, Copy, Debug)]
pub struct LogOptions {
    /// The size at which a segment is rotated, from 4 KiB to 1 GiB.
    pub segment_bytes: u32,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self {
            segment_bytes: 16 << 20,
        }
    }
}

/// Counters of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogStats {
    /// Bytes on the disk.
    pub bytes: u64,
    /// Segments on the disk.
    pub segments: u64,
    /// Syncs since the log was opened.
    pub syncs: u64,
}

/// Maximum buffered bytes, so that segment offsets fit in their 32-bit field.
const BUFFER_MAX_BYTES: usize = 1 << 30;

/// Maximum bytes of a shard's entries to carry forward, well below the frame limit.
const CARRIED_BYTES_MAX: u64 = 32 << 20;

/// The log of a node.
#[derive(Debug)]
pub struct Log {
    disk: Arc<dyn Disk>,
    dir: String,
    options: LogOptions,
    /// From the oldest to the active one.
    segments: VecDeque<Segment>,
    file: Box<dyn DiskFile>,
    buffer: Vec<u8>,
    /// The active segment's synced length, in bytes.
    durable: u32,
    shards: BTreeMap<u32, ShardLog>,
    syncs: u64,
    failed: Option<String>,
}

#[derive(Debug)]
struct Segment {
    sequence: u64,
    len: u64,
    /// Each shard's highest index in this segment.
    highest: BTreeMap<u32, u64>,
}

impl Log {
    /// Opens or creates the log in `dir`, truncating a torn tail.
    ///
    /// # Errors
    /// Fails if the disk fails or the log is corrupt. A corruption error includes the file and offset.
    pub fn open(disk: Arc<dyn Disk>, dir: &str, options: LogOptions) -> Result<Self, StorageError> {
        let options = LogOptions {
            segment_bytes: options.segment_bytes.clamp(4 << 10, 1 << 30),
        };
        disk.create_dir(dir)?;
        let mut sequences = Vec::new();
        for name in disk.list(dir)? {
            if name.ends_with(segment::TEMP_SUFFIX) {
                disk.remove(&format!("{dir}/{name}"))?;
            } else if let Some(sequence) = segment::sequence_of(&name) {
                sequences.push(sequence);
            }
        }
        sequences.sort_unstable();
        if sequences.is_empty() {
            create(&*disk, dir, 1, 0, &[])?;
            sequences.push(1);
        }
        let (segments, shards) = read_segments(&*disk, dir, &sequences)?;
        let active = segments.back().map_or(1, |s| s.sequence);
        let durable = segments.back().map_or(0, |s| u32::try_from(s.len).unwrap_or(u32::MAX));
        let file = disk.open(&segment::path(dir, active))?;
        let mut log = Self {
            disk,
            dir: dir.to_owned(),
            options,
            segments,
            file,
            buffer: Vec::new(),
            durable,
            shards,
            syncs: 0,
            failed: None,
        };
        log.rotate_if_full()?;
        Ok(log)
    }

    /// Returns one shard's log, which is empty for a new shard.
    pub fn shard(&mut self, shard: u32) -> ShardLog {
        self.shards.entry(shard).or_default().clone()
    }

    /// Appends a batch. It is visible to readers immediately and durable after [`sync`](Self::sync).
    ///
    /// # Errors
    /// [`StorageError::Misuse`] if entries do not follow the log or one is too large; nothing of the batch is then
    /// appended. [`StorageError::Fatal`] if the log failed earlier.
    pub fn append(&mut self, batch: WriteBatch) -> Result<(), StorageError> {
        self.check_not_failed()?;
        for (&shard, writes) in &batch.shards {
            let log = self.shards.entry(shard).or_default();
            let (base, last) = match writes.snapshot {
                Some((index, _)) if index < log.base().0 => {
                    let what = format!(
                        "snapshot {index} is older than the log, which starts after {}",
                        log.base().0
                    );
                    return Err(StorageError::Misuse { shard, what });
                }
                Some((index, _)) => (index, index),
                None => (log.base().0, log.last_index()),
            };
            log.check(base, last, &writes.entries)
                .map_err(|error| StorageError::Misuse {
                    shard,
                    what: error.to_string(),
                })?;
            if let Some(entry) = writes.entries.iter().find(|entry| !Record::fits(entry)) {
                let what = format!("entry {} is too large: {} bytes", entry.index, entry.encoded_len());
                return Err(StorageError::Misuse { shard, what });
            }
        }
        for (shard, writes) in batch.shards {
            for record in writes.into_records() {
                self.write(shard, record);
            }
        }
        if self.buffer.len() > BUFFER_MAX_BYTES {
            return self.sync();
        }
        Ok(())
    }

    /// Releases the entries of `shard` up to and including `index`, which a durable checkpoint or snapshot must cover.
    /// A segment is removed once nothing in it is needed. Releasing an index again has no effect.
    ///
    /// # Errors
    /// [`StorageError::Misuse`] if `index` is beyond the log; [`StorageError::Fatal`] if the log failed earlier.
    pub fn release(&mut self, shard: u32, index: u64) -> Result<(), StorageError> {
        self.check_not_failed()?;
        let log = self.shards.entry(shard).or_default();
        if index <= log.base().0 {
            return Ok(());
        }
        let term = log.term(index).map_err(|e| StorageError::Misuse {
            shard,
            what: format!("release of {index}, which is {e}"),
        })?;
        self.write(shard, Record::Released { index, term });
        Ok(())
    }

    /// Drops the log of a shard that was removed from this node. Its term and vote are kept, so that the node cannot
    /// vote twice.
    ///
    /// # Errors
    /// [`StorageError::Fatal`] if the log failed earlier.
    pub fn forget(&mut self, shard: u32) -> Result<(), StorageError> {
        self.check_not_failed()?;
        for segment in &mut self.segments {
            segment.highest.remove(&shard);
        }
        self.write(shard, Record::Forgotten);
        Ok(())
    }

    /// Rewrites a shard's unreleased entries in the active segment, so that older segments can be removed. Used for
    /// entries that cannot be released yet, such as those of a shard without a majority. Returns `false` and does
    /// nothing if they are too large for one frame.
    ///
    /// # Errors
    /// [`StorageError::Fatal`] if the log failed earlier.
    pub fn carry_forward(&mut self, shard: u32) -> Result<bool, StorageError> {
        self.check_not_failed()?;
        let log = self.shards.entry(shard).or_default();
        let entries = log.all();
        // They must be one frame: replaying only the first of several would truncate the rest.
        if log.bytes() + 5 * entries.len() as u64 > CARRIED_BYTES_MAX {
            return Ok(false);
        }
        for segment in &mut self.segments {
            segment.highest.remove(&shard);
        }
        if !entries.is_empty() {
            self.write(shard, Record::Entries(entries));
        }
        Ok(true)
    }

    /// Writes buffered records to the file without syncing. They survive a process crash but not a power loss.
    ///
    /// # Errors
    /// [`StorageError::Fatal`], after which every call fails.
    pub fn flush(&mut self) -> Result<(), StorageError> {
        self.check_not_failed()?;
        if self.buffer.is_empty() {
            return Ok(());
        }
        let written = self.file.append(&self.buffer);
        self.fatal(written)?;
        if let Some(active) = self.segments.back_mut() {
            active.len += self.buffer.len() as u64;
        }
        self.buffer.clear();
        Ok(())
    }

    /// Makes everything appended durable for all shards, then rotates a full segment and removes unneeded ones. Does
    /// nothing if everything is already durable.
    ///
    /// # Errors
    /// [`StorageError::Fatal`], after which every call fails and the process must exit.
    pub fn sync(&mut self) -> Result<(), StorageError> {
        self.flush()?;
        let len = self.segments.back().map_or(0, |s| s.len);
        if len == u64::from(self.durable) {
            return Ok(());
        }
        let synced = self.file.sync();
        self.fatal(synced)?;
        self.syncs += 1;
        self.durable = u32::try_from(len).unwrap_or(u32::MAX);
        let tidied = self.rotate_if_full().and_then(|()| self.purge());
        self.fatal(tidied)
    }

    /// Returns the log's counters.
    #[must_use]
    pub fn stats(&self) -> LogStats {
        LogStats {
            bytes: self.segments.iter().map(|s| s.len).sum(),
            segments: self.segments.len() as u64,
            syncs: self.syncs,
        }
    }

    /// Returns the shards whose unreleased entries pin the oldest segment, if there are more than `max_segments`.
    /// Checkpointing them frees it; otherwise an idle shard would keep the log from shrinking.
    #[must_use]
    pub fn pinning_shards(&self, max_segments: usize) -> Vec<u32> {
        match self.segments.front() {
            Some(oldest) if self.segments.len() > max_segments => self.needed(oldest).collect(),
            _ => Vec::new(),
        }
    }

    fn needed<'a>(&'a self, segment: &'a Segment) -> impl Iterator<Item = u32> + 'a {
        let needed = segment.highest.iter().filter(|(shard, highest)| {
            let base = self.shards.get(shard).map_or(0, |log| log.base().0);
            **highest > base
        });
        needed.map(|(shard, _)| *shard)
    }

    fn check_not_failed(&self) -> Result<(), StorageError> {
        match &self.failed {
            Some(cause) => Err(StorageError::Fatal { cause: cause.clone() }),
            None => Ok(()),
        }
    }

    /// Records a failure permanently.
    fn fatal<E: std::fmt::Display>(&mut self, result: Result<(), E>) -> Result<(), StorageError> {
        if let Err(error) = result {
            self.failed = Some(error.to_string());
        }
        self.check_not_failed()
    }

    fn write(&mut self, shard: u32, record: Record) {
        record.write(&mut self.buffer, self.durable, shard);
        if let Record::Entries(entries) = &record
            && let (Some(active), Some(last)) = (self.segments.back_mut(), entries.last())
        {
            let highest = active.highest.entry(shard).or_default();
            *highest = last.index.max(*highest);
        }
        self.shards.entry(shard).or_default().apply(record);
    }

    fn rotate_if_full(&mut self) -> Result<(), DiskError> {
        let Some(active) = self.segments.back() else {
            return Ok(());
        };
        if active.len < u64::from(self.options.segment_bytes) {
            return Ok(());
        }
        let sequence = active.sequence + 1;
        let mut prelude = Vec::new();
        for (&shard, log) in &self.shards {
            for record in log.prelude() {
                record.write(&mut prelude, 0, shard);
            }
        }
        let len = create(&*self.disk, &self.dir, sequence, self.durable, &prelude)?;
        self.file = self.disk.open(&segment::path(&self.dir, sequence))?;
        self.durable = len;
        self.segments.push_back(Segment {
            sequence,
            len: u64::from(len),
            highest: BTreeMap::new(),
        });
        Ok(())
    }

    fn purge(&mut self) -> Result<(), DiskError> {
        while self.segments.len() > 1
            && let Some(oldest) = self.segments.front()
            && self.needed(oldest).next().is_none()
        {
            self.disk.remove(&segment::path(&self.dir, oldest.sequence))?;
            // Sync after each removal, so that a power loss cannot leave a gap between segments.
            self.disk.sync_dir(&self.dir)?;
            self.segments.pop_front();
        }
        Ok(())
    }
}

/// Atomically creates a segment with its prelude and returns its length.
fn create(disk: &dyn Disk, dir: &str, sequence: u64, previous_len: u32, prelude: &[u8]) -> Result<u32, DiskError> {
    let path = segment::path(dir, sequence);
    let header = Header {
        sequence,
        previous_len,
        prelude_len: u32::try_from(prelude.len()).unwrap_or(u32::MAX),
    };
    publish(disk, dir, &path, &[&header.to_bytes(), prelude].concat())?;
    Ok(u32::try_from(HEADER + prelude.len()).unwrap_or(u32::MAX))
}

/// Writes `bytes` to `path` atomically and durably.
fn publish(disk: &dyn Disk, dir: &str, path: &str, bytes: &[u8]) -> Result<(), DiskError> {
    let temp = format!("{path}{}", segment::TEMP_SUFFIX);
    let file = disk.create(&temp)?;
    file.append(bytes)?;
    file.sync()?;
    disk.rename(&temp, path)?;
    disk.sync_dir(dir)
}

type Recovered = (VecDeque<Segment>, BTreeMap<u32, ShardLog>);

fn read_segments(disk: &dyn Disk, dir: &str, sequences: &[u64]) -> Result<Recovered, StorageError> {
    let mut replay = Replay::default();
    let mut segments: VecDeque<Segment> = VecDeque::new();
    let mut end = (String::new(), 0);
    for (i, &sequence) in sequences.iter().enumerate() {
        let path = segment::path(dir, sequence);
        let file = disk.open(&path)?;
        let bytes = crate::env::read_all(&*file)?;
        let corrupt = |what: String| StorageError::Corrupt {
            file: path.clone(),
            offset: 0,
            what,
        };
        let mut highest: BTreeMap<u32, u64> = BTreeMap::new();
        let mut forgotten = BTreeSet::new();
        let last = i + 1 == sequences.len();
        let scanned = segment::scan(&path, &bytes, last, |frame| {
            let record = Record::read(frame.kind, frame.payload)?;
            if let Record::Entries(entries) = &record
                && let Some(last) = entries.last()
            {
                let highest = highest.entry(frame.shard).or_default();
                *highest = last.index.max(*highest);
            }
            if record == Record::Forgotten {
                highest.remove(&frame.shard);
                forgotten.insert(frame.shard);
            }
            replay.apply(frame.shard, record);
            Ok(())
        })?;
        if scanned.header.sequence != sequence {
            let what = format!("its header has the sequence number {}", scanned.header.sequence);
            return Err(corrupt(what));
        }
        if let Some(previous) = segments.back() {
            if previous.sequence + 1 != sequence {
                let what = format!("segment {} is missing before it", previous.sequence + 1);
                return Err(corrupt(what));
            }
            if previous.len != u64::from(scanned.header.previous_len) {
                let (before, path) = (scanned.header.previous_len, segment::path(dir, previous.sequence));
                let what = format!(
                    "{path} had {before} bytes when this segment was created, but now has {}",
                    previous.len
                );
                return Err(corrupt(what));
            }
        }
        if scanned.valid_len < bytes.len() {
            tracing::warn!(
                file = path,
                from = bytes.len(),
                to = scanned.valid_len,
                "truncated a torn tail of the log"
            );
        }
        if last {
            // The bytes just read may exist only in the page cache, after a kill or a failed sync. After a failed sync
            // the pages are even marked clean, so no later sync would write them. Rewrite the file.
            publish(disk, dir, &path, &bytes[..scanned.valid_len])?;
        }
        for segment in &mut segments {
            segment.highest.retain(|shard, _| !forgotten.contains(shard));
        }
        end = (path.clone(), scanned.valid_len as u64);
        segments.push_back(Segment {
            sequence,
            len: scanned.valid_len as u64,
            highest,
        });
    }
    let shards = replay.finish().map_err(|error| StorageError::Corrupt {
        file: end.0,
        offset: end.1,
        what: error.to_string(),
    })?;
    Ok((segments, shards))
}
