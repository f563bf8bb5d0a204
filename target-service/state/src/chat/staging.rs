//! Streams an incoming snapshot into a separate database while the current state keeps serving. Only one chunk and one
//! record are in memory at a time.

use redb::{Database, Durability};

use super::{
    Machine,
    error::ChatError,
    keys::Key,
    machine::{begin_durable, check_identity},
    records::{FORMAT, Meta},
    snapshot::{CHECKSUM, HEADER, MAGIC},
    store,
    table::{TABLE, Table},
};

/// Far above any real record size, since each record was written by a single log entry.
const RECORD_BYTES_MAX: u64 = 64 << 20;

/// Bytes between syncs. A single sync at the end would take time proportional to the snapshot's size.
const SYNC_BYTES: u64 = 8 << 20;

/// Incremental snapshot parser.
#[derive(Debug)]
struct SnapshotParser {
    total: u64,
    received: u64,
    /// Received bytes that do not form a complete record yet.
    rest: Vec<u8>,
    checksum: u32,
    /// The key of the last record.
    last: Vec<u8>,
    /// The shard's counters, which are the first record.
    meta: Option<Meta>,
}

impl SnapshotParser {
    const fn new(total: u64) -> Self {
        Self {
            total,
            received: 0,
            rest: Vec::new(),
            checksum: 0,
            last: Vec::new(),
            meta: None,
        }
    }

    /// Consumes the next bytes and passes each completed record to `put`.
    fn feed(
        &mut self,
        part: &[u8],
        mut put: impl FnMut(&[u8], &[u8]) -> Result<(), ChatError>,
    ) -> Result<(), ChatError> {
        let body = self.total.saturating_sub(CHECKSUM as u64);
        let inside = usize::try_from(body.saturating_sub(self.received)).unwrap_or(usize::MAX);
        self.checksum = crc32c::crc32c_append(self.checksum, &part[..inside.min(part.len())]);
        // The offset of `rest` in the snapshot.
        let base = self.received - self.rest.len() as u64;
        self.received += part.len() as u64;
        if self.received > self.total {
            return Err(reject(self.total, "more data than the announced size"));
        }
        self.rest.extend_from_slice(part);
        let rest = std::mem::take(&mut self.rest);
        let records = usize::try_from(body.min(self.received) - base).unwrap_or(usize::MAX);
        let mut at = 0;
        if base == 0 && records >= HEADER {
            header(&rest)?;
            at = HEADER;
        }
        while base + at as u64 >= HEADER as u64
            && let Some((key, value, end)) = record(&rest[..records], at, base, body)?
        {
            if self.meta.is_none() {
                self.meta = Some(counters(key, value)?);
            } else if self.last.as_slice() >= key {
                return Err(reject(base + at as u64, "records out of order"));
            }
            put(key, value)?;
            self.last.clear();
            self.last.extend_from_slice(key);
            at = end;
        }
        self.rest = rest;
        self.rest.drain(..at);
        Ok(())
    }

    /// Checks that the snapshot is complete and intact, and returns the shard's counters.
    fn end(self) -> Result<Meta, ChatError> {
        if self.received != self.total || self.rest.len() != CHECKSUM {
            return Err(reject(self.received, "too short"));
        }
        if self.checksum.to_le_bytes() != *self.rest {
            return Err(reject(self.total, "the checksum does not match"));
        }
        self.meta
            .ok_or_else(|| reject(HEADER as u64, "the shard's counters are missing"))
    }
}

fn header(bytes: &[u8]) -> Result<(), ChatError> {
    if !bytes.starts_with(MAGIC) {
        return Err(reject(0, "not a snapshot of a chat shard"));
    }
    match length(bytes, 4) {
        Some(format) if format == u64::from(FORMAT) => Ok(()),
        format => Err(reject(
            4,
            &format!("unsupported format {}, expected {FORMAT}", format.unwrap_or_default()),
        )),
    }
}

fn counters(key: &[u8], value: &[u8]) -> Result<Meta, ChatError> {
    if key != Key::meta().bytes() {
        return Err(reject(HEADER as u64, "the shard's counters are missing"));
    }
    // Corruption in transit must not be reported as corruption of the local state.
    store::decode(key, value).map_err(|error| reject(HEADER as u64, &error.to_string()))
}

/// A record's key, value and end offset.
type Record<'a> = (&'a [u8], &'a [u8], usize);

/// Returns the record at `at` if it is complete. `bytes` starts at snapshot offset `base`; the records end at offset
/// `body`.
fn record(bytes: &[u8], at: usize, base: u64, body: u64) -> Result<Option<Record<'_>>, ChatError> {
    let Some((key, key_end)) = part(bytes, at, base, body)? else {
        return Ok(None);
    };
    let value = part(bytes, key_end, base, body)?;
    Ok(value.map(|(value, end)| (key, value, end)))
}

/// Returns the length-prefixed field at `at` and its end offset, if it is complete.
fn part(bytes: &[u8], at: usize, base: u64, body: u64) -> Result<Option<(&[u8], usize)>, ChatError> {
    let from = base + at as u64;
    let Some(len) = length(bytes, at) else {
        return Ok(None);
    };
    if len > RECORD_BYTES_MAX || from + 4 + len > body {
        return Err(reject(from, "a record extends beyond the end"));
    }
    let (start, len) = (at + 4, usize::try_from(len).unwrap_or(usize::MAX));
    Ok(bytes.get(start..start + len).map(|part| (part, start + len)))
}

fn length(bytes: &[u8], at: usize) -> Option<u64> {
    let prefix = bytes.get(at..)?.first_chunk()?;
    Some(u64::from(u32::from_le_bytes(*prefix)))
}

fn reject(at: u64, reason: &str) -> ChatError {
    ChatError::Snapshot {
        at: usize::try_from(at).unwrap_or(usize::MAX),
        reason: reason.to_owned(),
    }
}

/// A snapshot being received.
#[derive(Debug)]
pub struct Staging {
    db: Database,
    parser: SnapshotParser,
    unsynced: u64,
}

/// A received snapshot that is complete, durable and verified to belong to the shard.
#[derive(Debug)]
pub struct Staged {
    table: Table,
    db: Database,
    meta: Meta,
}

impl Staging {
    /// Prepares to write a snapshot of `total` bytes into the empty database `db`.
    #[must_use]
    pub const fn new(db: Database, total: u64) -> Self {
        Self {
            db,
            parser: SnapshotParser::new(total),
            unsynced: 0,
        }
    }

    /// Consumes the next chunk, of any size.
    ///
    /// # Errors
    /// [`ChatError::Snapshot`] if the bytes are invalid; other errors if the database fails. No more chunks may be
    /// added after an error.
    pub fn feed(&mut self, part: &[u8]) -> Result<(), ChatError> {
        self.unsynced += part.len() as u64;
        let syncs = self.unsynced >= SYNC_BYTES;
        let mut txn = self.db.begin_write()?;
        txn.set_durability(if syncs { Durability::Immediate } else { Durability::None })?;
        {
            let mut table = txn.open_table(TABLE)?;
            self.parser.feed(part, |key, value| {
                table.insert(key, value)?;
                Ok(())
            })?;
        }
        txn.commit()?;
        if syncs {
            self.unsynced = 0;
        }
        Ok(())
    }

    /// Completes the snapshot, which was announced at (`index`, `term`) and will replace the state of `machine`.
    ///
    /// # Errors
    /// Fails if it is corrupt, belongs to another shard or index, or is older than the applied state, or if the
    /// database fails.
    pub fn finish(self, index: u64, term: u64, machine: &Machine) -> Result<Staged, ChatError> {
        let meta = self.parser.end()?;
        check_identity(&meta, machine.shard(), machine.shards())?;
        let (position, applied) = ((meta.applied_index, meta.applied_term), machine.applied().0);
        if position != (index, term) {
            let reason = format!(
                "its state is at index {} (term {}), but index {index} (term {term}) was announced",
                position.0, position.1
            );
            return Err(reject(0, &reason));
        }
        if index < applied {
            return Err(reject(
                0,
                &format!("its index {index} is below the applied index {applied}"),
            ));
        }
        begin_durable(&self.db)?.commit()?;
        let table = Table::open(&self.db)?;
        Ok(Staged {
            table,
            db: self.db,
            meta,
        })
    }
}

impl Machine {
    /// Switches to a staged state whose database has replaced this machine's.
    pub fn switch_to(&mut self, staged: Staged) {
        (self.table, self.db, self.meta) = (staged.table, staged.db, staged.meta);
        self.is_torn = false;
    }
}

#[cfg(test)]
impl Machine {
    /// Installs a snapshot into the empty `db`, as a replica does.
    pub(super) fn install_into(
        &mut self,
        db: Database,
        position: (u64, u64),
        snapshot: &[u8],
    ) -> Result<(), ChatError> {
        let mut staging = Staging::new(db, snapshot.len() as u64);
        for part in snapshot.chunks(777) {
            staging.feed(part)?;
        }
        let staged = staging.finish(position.0, position.1, self)?;
        self.switch_to(staged);
        Ok(())
    }

    /// Installs a snapshot into an in-memory database.
    pub(super) fn install(&mut self, index: u64, term: u64, snapshot: &[u8]) -> Result<(), ChatError> {
        let db = Database::builder().create_with_backend(redb::backends::InMemoryBackend::new())?;
        self.install_into(db, (index, term), snapshot)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns a snapshot of a shard with a few users.
    fn snapshot() -> Vec<u8> {
        let mut shard = crate::chat::tests::support::Shard::alone();
        shard.clients::<10>();
        shard.machine.snapshot().unwrap().to_vec()
    }

    /// Parses `snapshot` in chunks of `size` and returns the total size of its records.
    fn read(snapshot: &[u8], size: usize) -> Result<usize, ChatError> {
        let (mut parser, mut bytes) = (SnapshotParser::new(snapshot.len() as u64), 0);
        for part in snapshot.chunks(size) {
            parser.feed(part, |key, value| {
                bytes += 8 + key.len() + value.len();
                Ok(())
            })?;
        }
        parser.end().map(|_| bytes)
    }

    #[test]
    fn parses_any_chunking_and_detects_corruption() {
        let snapshot = snapshot();
        for size in [1, 3, 8, 100, snapshot.len()] {
            assert_eq!(read(&snapshot, size).unwrap(), snapshot.len() - HEADER - CHECKSUM);
        }
        for at in 0..snapshot.len() {
            let mut damaged = snapshot.clone();
            damaged[at] ^= 1;
            assert!(read(&damaged, 500).is_err(), "byte {at}");
            assert!(read(&snapshot[..at], 500).is_err(), "cut at {at}");
        }
    }

    proptest! {
        /// Random input causes an error, never a panic, and no allocation based on announced lengths.
        #[test]
        fn random_bytes_are_rejected(total: u64, parts in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..40), 0..6), sound: bool) {
            let mut parser = SnapshotParser::new(total);
            let base = [MAGIC.as_slice(), &FORMAT.to_le_bytes()].concat();
            let parts = sound.then_some(base).into_iter().chain(parts);
            let read = parts.map(|part| parser.feed(&part, |_, _| Ok(()))).collect::<Result<Vec<_>, _>>();
            prop_assert!(read.is_err() || parser.end().is_err());
        }
    }
}
