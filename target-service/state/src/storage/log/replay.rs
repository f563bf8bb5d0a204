//! Rebuilds every shard's log from the records of all segments.

use std::collections::{BTreeMap, VecDeque};

use firedrill_proto::chat::v1::{ConfState, HardState, LogEntry};

use super::{record::Record, shard::ShardLog};

/// Collects records in the order in which they were written.
///
/// A shard's oldest records may refer to entries in removed segments, so gaps are checked only at the end, once the
/// last release is known.
#[derive(Debug, Default)]
pub(super) struct Replay {
    shards: BTreeMap<u32, ShardReplay>,
}

#[derive(Debug, Default)]
struct ShardReplay {
    hard: HardState,
    members: ConfState,
    base: (u64, u64),
    entries: BTreeMap<u64, LogEntry>,
}

/// A shard's replayed log has a gap.
#[derive(Debug, thiserror::Error)]
#[error("shard {shard} lacks the entries from {first} to {last}")]
pub(super) struct MissingEntries {
    shard: u32,
    first: u64,
    last: u64,
}

impl Replay {
    /// Applies the next record.
    pub(super) fn apply(&mut self, shard: u32, record: Record) {
        let state = self.shards.entry(shard).or_default();
        match record {
            Record::HardState(hard) => state.hard = hard,
            Record::ConfState(members) => state.members = members,
            Record::Entries(entries) => {
                if let Some(first) = entries.first() {
                    state.entries.split_off(&first.index);
                }
                state.entries.extend(entries.into_iter().map(|e| (e.index, e)));
            }
            Record::Snapshot { index, term } => {
                state.entries.clear();
                state.base = (index, term);
            }
            Record::Released { index, term } => {
                // A prelude may repeat a known release.
                if index > state.base.0 {
                    state.entries = state.entries.split_off(&index.saturating_add(1));
                    state.base = (index, term);
                }
            }
            Record::Forgotten => {
                *state = ShardReplay {
                    hard: HardState {
                        commit: 0,
                        ..state.hard
                    },
                    ..ShardReplay::default()
                };
            }
        }
    }

    /// Returns the shards' logs, or a description of the missing entries.
    pub(super) fn finish(self) -> Result<BTreeMap<u32, ShardLog>, MissingEntries> {
        let mut shards = BTreeMap::new();
        for (shard, mut state) in self.shards {
            let mut entries = VecDeque::with_capacity(state.entries.len());
            let mut last = state.base.0;
            // Skip released entries from segments that have not been removed yet.
            let live = state.entries.split_off(&last.saturating_add(1));
            for (index, entry) in live {
                if last.checked_add(1) != Some(index) {
                    return Err(MissingEntries {
                        shard,
                        first: last + 1,
                        last: index - 1,
                    });
                }
                last = index;
                entries.push_back(entry);
            }
            let mut hard = state.hard;
            if hard != HardState::default() || state.base.0 > 0 {
                // Entries up to the commit index may have been in an unacknowledged torn tail. The leader resends the
                // commit index.
                hard.commit = hard.commit.clamp(state.base.0, last);
            }
            let log = ShardLog::recovered(hard, state.members, state.base, entries);
            shards.insert(shard, log);
        }
        Ok(shards)
    }
}
