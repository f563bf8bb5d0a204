//! The log's record types, and the write batch of one loop iteration.

use std::collections::BTreeMap;

use firedrill_proto::chat::v1::{ConfState, HardState, LogEntry};
use prost::Message as _;

use super::frame;

/// Entries are split across frames above this size.
const ENTRIES_PER_FRAME_BYTES: usize = 1 << 20;

/// One record of one shard.
#[derive(Debug, PartialEq)]
pub(super) enum Record {
    /// Term, vote and commit index; the latest record wins.
    HardState(HardState),
    /// The membership; the latest record wins.
    ConfState(ConfState),
    /// Consecutive entries. They replace all earlier entries from the first one's index on.
    Entries(Vec<LogEntry>),
    /// A snapshot replaced the shard's whole log, which now starts after this index.
    Snapshot { index: u64, term: u64 },
    /// The log up to and including this index is no longer needed.
    Released { index: u64, term: u64 },
    /// The replica was removed from this node; only its term and vote are kept.
    Forgotten,
}

/// Why a frame's payload is not a valid record.
#[derive(Debug, thiserror::Error)]
pub(super) enum RecordError {
    #[error("a record of kind {kind} does not parse: {source}")]
    Decode { kind: u8, source: prost::DecodeError },
    #[error("a record of kind {kind} has {bytes} bytes")]
    Length { kind: u8, bytes: usize },
    #[error("entry {0} is out of order")]
    OutOfOrder(u64),
    #[error("records of kind {0} are not known to this version")]
    UnknownKind(u8),
}

impl Record {
    const fn kind(&self) -> u8 {
        match self {
            Self::HardState(_) => 1,
            Self::ConfState(_) => 2,
            Self::Entries(_) => 3,
            Self::Snapshot { .. } => 4,
            Self::Released { .. } => 5,
            Self::Forgotten => 6,
        }
    }

    /// Returns whether an entry fits in a frame.
    pub(super) fn fits(entry: &LogEntry) -> bool {
        entry.encoded_len() + 5 <= frame::MAX_PAYLOAD
    }

    /// Appends the record to `out` as a frame.
    pub(super) fn write(&self, out: &mut Vec<u8>, durable: u32, shard: u32) {
        let payload = match self {
            Self::HardState(state) => state.encode_to_vec(),
            Self::ConfState(state) => state.encode_to_vec(),
            Self::Entries(entries) => {
                let mut payload = Vec::with_capacity(entries.iter().map(|e| e.encoded_len() + 5).sum());
                for entry in entries {
                    payload.extend_from_slice(&entry.encode_length_delimited_to_vec());
                }
                payload
            }
            Self::Snapshot { index, term } | Self::Released { index, term } => {
                [index.to_le_bytes(), term.to_le_bytes()].concat()
            }
            Self::Forgotten => Vec::new(),
        };
        frame::write(out, durable, shard, self.kind(), &payload);
    }

    /// Decodes a record. Its checksum is valid, but another version may have written it.
    pub(super) fn read(kind: u8, payload: &[u8]) -> Result<Self, RecordError> {
        let decode = |source| RecordError::Decode { kind, source };
        let pair = || {
            let (index, term) = payload.split_first_chunk::<8>()?;
            Some((u64::from_le_bytes(*index), u64::from_le_bytes(term.try_into().ok()?)))
        };
        let bad_length = || RecordError::Length {
            kind,
            bytes: payload.len(),
        };
        Ok(match kind {
            1 => Self::HardState(HardState::decode(payload).map_err(decode)?),
            2 => Self::ConfState(ConfState::decode(payload).map_err(decode)?),
            3 => {
                let mut rest = payload;
                let mut entries: Vec<LogEntry> = Vec::new();
                while !rest.is_empty() {
                    let entry = LogEntry::decode_length_delimited(&mut rest).map_err(decode)?;
                    if entry.index == 0
                        || entries
                            .last()
                            .is_some_and(|last| last.index.checked_add(1) != Some(entry.index))
                    {
                        return Err(RecordError::OutOfOrder(entry.index));
                    }
                    entries.push(entry);
                }
                Self::Entries(entries)
            }
            4 => pair()
                .map(|(index, term)| Self::Snapshot { index, term })
                .ok_or_else(bad_length)?,
            5 => pair()
                .map(|(index, term)| Self::Released { index, term })
                .ok_or_else(bad_length)?,
            6 if payload.is_empty() => Self::Forgotten,
            6 => return Err(bad_length()),
            _ => return Err(RecordError::UnknownKind(kind)),
        })
    }
}

/// One shard's writes in one loop iteration.
#[derive(Debug, Default)]
pub(super) struct ShardWrites {
    pub(super) hard_state: Option<HardState>,
    pub(super) snapshot: Option<(u64, u64)>,
    pub(super) conf_state: Option<ConfState>,
    pub(super) entries: Vec<LogEntry>,
}

impl ShardWrites {
    /// Returns the records in an order in which every prefix is a valid Raft state: a term is written before entries
    /// that use it.
    pub(super) fn into_records(self) -> impl Iterator<Item = Record> {
        let entries = split(self.entries);
        self.hard_state
            .map(Record::HardState)
            .into_iter()
            .chain(self.snapshot.map(|(index, term)| Record::Snapshot { index, term }))
            .chain(self.conf_state.map(Record::ConfState))
            .chain(entries.into_iter().map(Record::Entries))
    }
}

fn split(entries: Vec<LogEntry>) -> Vec<Vec<LogEntry>> {
    let mut parts: Vec<Vec<LogEntry>> = Vec::new();
    let mut size = usize::MAX;
    for entry in entries {
        let bytes = entry.encoded_len() + 5;
        if size.saturating_add(bytes) > ENTRIES_PER_FRAME_BYTES {
            parts.push(Vec::new());
            size = 0;
        }
        size += bytes;
        if let Some(part) = parts.last_mut() {
            part.push(entry);
        }
    }
    parts
}

/// All shards' writes in one loop iteration.
#[derive(Debug, Default)]
pub struct WriteBatch {
    pub(super) shards: BTreeMap<u32, ShardWrites>,
}

impl WriteBatch {
    /// Returns whether there is nothing to write.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.shards.is_empty()
    }

    /// Sets the term, vote and commit index of `shard`.
    pub fn hard_state(&mut self, shard: u32, state: HardState) {
        self.shards.entry(shard).or_default().hard_state = Some(state);
    }

    /// Sets the membership of `shard`.
    pub fn conf_state(&mut self, shard: u32, state: ConfState) {
        self.shards.entry(shard).or_default().conf_state = Some(state);
    }

    /// Adds entries of `shard`, in index order. They replace all existing entries from the first one's index on.
    pub fn entries(&mut self, shard: u32, entries: Vec<LogEntry>) {
        if !entries.is_empty() {
            self.shards.entry(shard).or_default().entries.extend(entries);
        }
    }

    /// Records that a snapshot at (`index`, `term`), already durable in the state database, replaces the log of
    /// `shard`. Entries added to this batch afterwards follow it.
    pub fn snapshot(&mut self, shard: u32, index: u64, term: u64, members: ConfState) {
        let writes = self.shards.entry(shard).or_default();
        writes.snapshot = Some((index, term));
        writes.conf_state = Some(members);
        writes.entries.clear();
    }
}
