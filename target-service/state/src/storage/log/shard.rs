//! One shard's log in memory, so that Raft's reads never touch the disk.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use firedrill_proto::chat::v1::{ConfState, HardState, LogEntry};
use prost::Message as _;

use super::record::Record;
use crate::storage::LogReadError;

/// A view of one shard's log, shared between clones. It includes unsynced entries; Raft counts only those reported as
/// persisted.
#[derive(Clone, Debug, Default)]
pub struct ShardLog {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    hard: HardState,
    members: ConfState,
    /// The log starts after this (index, term).
    base: (u64, u64),
    entries: VecDeque<LogEntry>,
    bytes: u64,
}

impl State {
    fn last_index(&self) -> u64 {
        self.base.0 + self.entries.len() as u64
    }

    /// Returns the position of entry `index` in `entries`.
    fn slot(&self, index: u64) -> Result<usize, LogReadError> {
        if index <= self.base.0 {
            return Err(LogReadError::Compacted);
        }
        if index > self.last_index() {
            return Err(LogReadError::Unavailable);
        }
        usize::try_from(index - self.base.0 - 1).map_err(|_| LogReadError::Unavailable)
    }

    fn term(&self, index: u64) -> Result<u64, LogReadError> {
        if index == self.base.0 {
            return Ok(self.base.1);
        }
        Ok(self.entries[self.slot(index)?].term)
    }
}

/// An appended entry does not continue the log.
#[derive(Debug, thiserror::Error)]
#[error("entry {index} does not follow the log, which holds {first} to {last}")]
pub(super) struct NotContiguous {
    index: u64,
    first: u64,
    last: u64,
}

impl ShardLog {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the latest hard state and membership, or defaults if the shard never wrote any.
    #[must_use]
    pub fn initial_state(&self) -> (HardState, ConfState) {
        let state = self.state();
        (state.hard, state.members.clone())
    }

    /// Returns the index and term of the last snapshot or release, after which the log starts.
    #[must_use]
    pub fn base(&self) -> (u64, u64) {
        self.state().base
    }

    /// Returns the first index after the base.
    #[must_use]
    pub fn first_index(&self) -> u64 {
        self.state().base.0 + 1
    }

    /// Returns the last entry's index, or the base's if the log is empty.
    #[must_use]
    pub fn last_index(&self) -> u64 {
        self.state().last_index()
    }

    /// Returns the term of the entry at `index`, which may be the base.
    ///
    /// # Errors
    /// Fails if the entry is compacted or not written yet.
    pub fn term(&self, index: u64) -> Result<u64, LogReadError> {
        self.state().term(index)
    }

    /// Returns the entries in `low..high` that fit in `max_bytes` when encoded, but at least one.
    ///
    /// # Errors
    /// Fails if some of them are compacted or not written yet.
    pub fn entries(&self, low: u64, high: u64, max_bytes: Option<u64>) -> Result<Vec<LogEntry>, LogReadError> {
        let state = self.state();
        if low >= high {
            return Ok(Vec::new());
        }
        let (first, last) = (state.slot(low)?, state.slot(high - 1)?);
        let mut size = 0;
        let fits = |entry: &&LogEntry| {
            let before = size;
            size += entry.encoded_len() as u64;
            before == 0 || max_bytes.is_none_or(|max| size <= max)
        };
        Ok(state.entries.range(first..=last).take_while(fits).cloned().collect())
    }

    /// Returns all entries.
    pub(super) fn all(&self) -> Vec<LogEntry> {
        self.state().entries.iter().cloned().collect()
    }

    /// Returns the index up to which the log must be released to leave at most `max_bytes`.
    #[must_use]
    pub fn release_index_for(&self, max_bytes: u64) -> u64 {
        let state = self.state();
        if state.bytes <= max_bytes {
            return state.base.0;
        }
        let mut size = 0;
        let fits = |entry: &&LogEntry| {
            size += entry.encoded_len() as u64;
            size <= max_bytes
        };
        let kept = state.entries.iter().rev().take_while(fits).count() as u64;
        state.last_index() - kept
    }

    /// Returns the encoded size of all entries.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.state().bytes
    }

    /// Checks that `entries` extend the log or replace its tail.
    pub(super) fn check(&self, base: u64, last: u64, entries: &[LogEntry]) -> Result<(), NotContiguous> {
        let mut expected = None;
        for entry in entries {
            let index = entry.index;
            let fits = expected.map_or(index > base && index <= last + 1, |expected| index == expected);
            if !fits {
                return Err(NotContiguous {
                    index,
                    first: base + 1,
                    last,
                });
            }
            expected = Some(index + 1);
        }
        Ok(())
    }

    /// Applies a validated record.
    pub(super) fn apply(&self, record: Record) {
        let mut state = self.state();
        match record {
            Record::HardState(hard) => state.hard = hard,
            Record::ConfState(members) => state.members = members,
            Record::Entries(entries) => {
                if let Some(first) = entries.first()
                    && let Ok(slot) = state.slot(first.index)
                {
                    let gone: u64 = state.entries.drain(slot..).map(|e| e.encoded_len() as u64).sum();
                    state.bytes -= gone;
                }
                state.bytes += entries.iter().map(|e| e.encoded_len() as u64).sum::<u64>();
                state.entries.extend(entries);
            }
            Record::Snapshot { index, term } => {
                state.entries.clear();
                state.bytes = 0;
                state.base = (index, term);
                state.hard.commit = state.hard.commit.max(index);
            }
            Record::Released { index, term } => {
                if let Ok(slot) = state.slot(index) {
                    let gone: u64 = state.entries.drain(..=slot).map(|e| e.encoded_len() as u64).sum();
                    state.bytes -= gone;
                    state.base = (index, term);
                }
            }
            Record::Forgotten => {
                state.entries.clear();
                state.bytes = 0;
                state.base = (0, 0);
                state.members = ConfState::default();
                state.hard.commit = 0;
            }
        }
    }

    /// Returns the records that a new segment repeats: everything but the entries.
    pub(super) fn prelude(&self) -> [Record; 3] {
        let state = self.state();
        let (index, term) = state.base;
        [
            Record::HardState(state.hard),
            Record::ConfState(state.members.clone()),
            Record::Released { index, term },
        ]
    }

    pub(super) fn recovered(
        hard: HardState,
        members: ConfState,
        base: (u64, u64),
        entries: VecDeque<LogEntry>,
    ) -> Self {
        let bytes = entries.iter().map(|e| e.encoded_len() as u64).sum();
        let state = State {
            hard,
            members,
            base,
            entries,
            bytes,
        };
        Self {
            state: Arc::new(Mutex::new(state)),
        }
    }
}
