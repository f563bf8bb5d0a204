//! Snapshots and digests of a shard's state.
//!
//! A snapshot consists of the magic, the format, every record in key order as (key length, key, value length, value),
//! and a CRC-32C of all preceding bytes. Lengths, format and checksum are 32-bit little-endian. Equal states give equal
//! bytes. `staging.rs` reads this format.

use std::ops::Bound;

use bytes::Bytes;
use xxhash_rust::xxh3::Xxh3Default;

use super::{
    Machine,
    error::ChatError,
    keys::Key,
    records::{FORMAT, Meta},
    store,
    table::Table,
};

pub(super) const MAGIC: &[u8; 4] = b"FDCS";
/// Bytes of magic and format.
pub(super) const HEADER: usize = 8;
pub(super) const CHECKSUM: usize = 4;

/// Builds a snapshot incrementally while the state keeps changing. Building a large one in one step would block the
/// node, and a blocked leader is presumed dead.
#[derive(Debug)]
pub struct SnapshotBuilder {
    /// A read view of the state at the start.
    table: Table,
    as_of: (u64, u64),
    out: Vec<u8>,
    /// The key of the last record in `out`.
    last: Option<Vec<u8>>,
    /// The length of the prefix of `out` that `checksum` covers.
    checksummed: usize,
    checksum: u32,
    bugs: super::InjectedBugs,
}

impl SnapshotBuilder {
    /// Returns the snapshot's index and term.
    #[must_use]
    pub const fn as_of(&self) -> (u64, u64) {
        self.as_of
    }

    /// Writes about `bytes` more, and at least one record. Returns the snapshot once it is complete.
    ///
    /// # Errors
    /// Fails if the database fails, or a record is corrupt or too large for the format.
    pub fn step(&mut self, bytes: usize) -> Result<Option<Bytes>, ChatError> {
        let until = self.out.len().saturating_add(bytes);
        let from = self.last.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let mut last = None;
        let mut complete = true;
        for item in self.table.range((from, Bound::Unbounded))? {
            if last.is_some() && self.out.len() >= until {
                complete = false;
                break;
            }
            let (key, value) = item?;
            // Do not spread corruption to the snapshot's receiver.
            store::verify_checksum(key.value(), value.value())?;
            last = Some(key.value().to_vec());
            if super::injected_bugs::omitted_from_snapshot(self.bugs, key.value()) {
                continue;
            }
            for part in [key.value(), value.value()] {
                let len =
                    u32::try_from(part.len()).map_err(|_| store::corrupt(key.value(), "too large for a snapshot"))?;
                self.out.extend_from_slice(&len.to_le_bytes());
                self.out.extend_from_slice(part);
            }
        }
        self.last = last.or(self.last.take());
        self.checksum = crc32c::crc32c_append(self.checksum, &self.out[self.checksummed..]);
        self.checksummed = self.out.len();
        if !complete {
            return Ok(None);
        }
        let mut out = std::mem::take(&mut self.out);
        out.extend_from_slice(&self.checksum.to_le_bytes());
        Ok(Some(out.into()))
    }

    /// Streaming form of [`SnapshotBuilder::step`]: returns the newly written bytes and whether they are the last.
    ///
    /// # Errors
    /// As [`SnapshotBuilder::step`].
    pub fn part(&mut self, bytes: usize) -> Result<(Vec<u8>, bool), ChatError> {
        if let Some(last) = self.step(bytes)? {
            return Ok((last.into(), true));
        }
        // The checksum already covers all of `out`.
        self.checksummed = 0;
        Ok((std::mem::take(&mut self.out), false))
    }
}

/// Computes a digest incrementally while the state keeps changing.
pub struct DigestBuilder {
    /// A read view of the state at the start.
    table: Table,
    as_of: (u64, u64),
    hash: Xxh3Default,
    /// If set, hashed in place of the shard's stored counters.
    counters: Option<Vec<u8>>,
    /// The key of the last hashed record.
    last: Option<Vec<u8>>,
}

impl std::fmt::Debug for DigestBuilder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DigestBuild")
            .field("as_of", &self.as_of)
            .finish_non_exhaustive()
    }
}

impl DigestBuilder {
    /// Returns the digest's index and term.
    #[must_use]
    pub const fn as_of(&self) -> (u64, u64) {
        self.as_of
    }

    /// Hashes about `bytes` more, and at least one record. Returns the digest once it is complete.
    ///
    /// # Errors
    /// Fails if the database fails or a record is corrupt.
    pub fn step(&mut self, bytes: usize) -> Result<Option<u64>, ChatError> {
        let from = self.last.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let (mut last, mut hashed) = (None, 0_usize);
        for item in self.table.range((from, Bound::Unbounded))? {
            let (key, value) = item?;
            if last.is_some() && hashed >= bytes {
                self.last = last;
                return Ok(None);
            }
            store::verify_checksum(key.value(), value.value())?;
            let value = match &self.counters {
                Some(counters) if key.value() == Key::meta().bytes() => counters.as_slice(),
                _ => value.value(),
            };
            for part in [key.value(), value] {
                self.hash.update(&(part.len() as u64).to_le_bytes());
                self.hash.update(part);
                hashed = hashed.saturating_add(part.len());
            }
            last = Some(key.value().to_vec());
        }
        self.last = last.or(self.last.take());
        Ok(Some(self.hash.digest()))
    }

    fn finish(mut self) -> Result<u64, ChatError> {
        loop {
            if let Some(digest) = self.step(usize::MAX)? {
                return Ok(digest);
            }
        }
    }
}

impl Machine {
    /// Returns a snapshot of the applied state.
    ///
    /// # Errors
    /// Fails if the database fails or a record is too large for the format.
    pub fn snapshot(&self) -> Result<Bytes, ChatError> {
        let mut builder = self.begin_snapshot()?;
        loop {
            if let Some(complete) = builder.step(usize::MAX)? {
                return Ok(complete);
            }
        }
    }

    /// Starts a snapshot of the current state. Entries applied later are not included.
    ///
    /// # Errors
    /// Fails if the database fails.
    pub fn begin_snapshot(&self) -> Result<SnapshotBuilder, ChatError> {
        let mut out = Vec::new();
        out.extend_from_slice(MAGIC);
        out.extend_from_slice(&FORMAT.to_le_bytes());
        Ok(SnapshotBuilder {
            table: self.read()?.clone(),
            as_of: self.applied(),
            out,
            last: None,
            checksummed: 0,
            checksum: 0,
            bugs: self.bugs,
        })
    }

    /// Returns a digest of the state, including the applied index. Replicas at the same index must agree on it. Reads
    /// the whole state.
    ///
    /// # Errors
    /// Fails if the database fails.
    pub fn digest(&self) -> Result<u64, ChatError> {
        self.begin_digest()?.finish()
    }

    /// Returns a digest that excludes the applied index and term. For a shard that has stopped accepting commands, it
    /// stays the same across leader changes.
    ///
    /// # Errors
    /// Fails if the database fails.
    pub fn content_digest(&self) -> Result<u64, ChatError> {
        self.begin_content_digest()?.finish()
    }

    /// Starts computing [`Machine::content_digest`] of the current state.
    ///
    /// # Errors
    /// Fails if the database fails.
    pub fn begin_content_digest(&self) -> Result<DigestBuilder, ChatError> {
        let counters = Meta {
            applied_index: 0,
            applied_term: 0,
            ..self.meta
        };
        Ok(DigestBuilder {
            counters: Some(store::encode_with_checksum(&Key::meta(), &counters)),
            ..self.begin_digest()?
        })
    }

    /// Starts computing [`Machine::digest`] of the current state. Entries applied later are not included.
    ///
    /// # Errors
    /// Fails if the database fails.
    pub fn begin_digest(&self) -> Result<DigestBuilder, ChatError> {
        Ok(DigestBuilder {
            table: self.read()?.clone(),
            as_of: self.applied(),
            hash: Xxh3Default::new(),
            counters: None,
            last: None,
        })
    }
}
