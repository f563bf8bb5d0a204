//! Checks Raft's safety properties from the messages that leaders send and the entries that nodes apply, without
//! trusting node status.
//!
//! - Election safety (Ongaro, "Consensus: Bridging Theory and Practice", section 3.4): at most one leader per term. A
//!   node that sends an append or a heartbeat is the leader of that term.
//! - Log matching (3.5): an index and a term identify one entry.
//! - State machine safety (3.6.3): a committed entry never changes. A leader's log is append-only, so an entry that it
//!   sent in its term is committed once its commit index covers that entry. Entries that a node applies, or that a
//!   durable log marks as committed, also count as committed.

use std::collections::BTreeMap;

use firedrill_proto::chat::v1::{PeerMessage, RaftMessage, RaftMessageKind, peer_message::Message};
use xxhash_rust::xxh3::xxh3_64;

use crate::{Violation, report};

/// An entry's term and the hash of its content.
pub type Fingerprint = (u64, u64);

/// Returns the fingerprint of an entry.
#[must_use]
pub fn fingerprint(term: u64, data: &[u8]) -> Fingerprint {
    (term, xxh3_64(data))
}

/// Checks Raft safety from observed messages.
#[derive(Debug, Default)]
pub struct RaftSafetyChecker {
    leaders: BTreeMap<(u32, u64), u64>,
    /// Entries that a leader has sent but not yet committed, by shard and term.
    sent: BTreeMap<(u32, u64), BTreeMap<u64, Fingerprint>>,
    /// Content hashes by shard, index and term.
    contents: BTreeMap<(u32, u64, u64), u64>,
    committed: BTreeMap<u32, BTreeMap<u64, Fingerprint>>,
    violations: Vec<Violation>,
}

impl RaftSafetyChecker {
    /// Checks a message sent by node `from`.
    pub fn observe(&mut self, from: u64, message: &PeerMessage) {
        if let Some(Message::Raft(raft)) = &message.message {
            self.observe_raft(from, message.shard, raft);
        }
    }

    fn observe_raft(&mut self, from: u64, shard: u32, raft: &RaftMessage) {
        use RaftMessageKind::{Append, Heartbeat, Snapshot, TimeoutNow};
        if !matches!(raft.kind(), Append | Heartbeat | Snapshot | TimeoutNow) {
            return;
        }
        self.leads(from, shard, raft.term);
        for entry in &raft.entries {
            let fingerprint = fingerprint(entry.term, &entry.data);
            let known = *self
                .contents
                .entry((shard, entry.index, fingerprint.0))
                .or_insert(fingerprint.1);
            if known != fingerprint.1 {
                let what = format!(
                    "shard {shard} has two entries at index {} of term {}",
                    entry.index, fingerprint.0
                );
                report(&mut self.violations, "log matching", what);
            }
            self.sent
                .entry((shard, raft.term))
                .or_default()
                .insert(entry.index, fingerprint);
        }
        if matches!(raft.kind(), Append | Heartbeat)
            && let Some(sent) = self.sent.get_mut(&(shard, raft.term))
        {
            let rest = sent.split_off(&(raft.commit + 1));
            let committed = std::mem::replace(sent, rest);
            for (index, fingerprint) in committed {
                self.commit(
                    shard,
                    index,
                    fingerprint,
                    format_args!("node {from} in term {}", raft.term),
                );
            }
        }
    }

    /// Records that `node` leads `shard` in `term`.
    pub fn leads(&mut self, node: u64, shard: u32, term: u64) {
        let leader = *self.leaders.entry((shard, term)).or_insert(node);
        if leader != node {
            let what = format!("nodes {leader} and {node} both lead shard {shard} in term {term}");
            report(&mut self.violations, "one leader a term", what);
        }
    }

    /// Records that, according to `source`, `index` of `shard` is committed with this fingerprint.
    pub fn commit(&mut self, shard: u32, index: u64, fingerprint: Fingerprint, source: std::fmt::Arguments<'_>) {
        let known = *self
            .committed
            .entry(shard)
            .or_default()
            .entry(index)
            .or_insert(fingerprint);
        if known != fingerprint {
            let what = format!(
                "index {index} of shard {shard} was committed with term {}, hash {:x}; {source} reports term \
                 {}, hash {:x}",
                known.0, known.1, fingerprint.0, fingerprint.1
            );
            report(&mut self.violations, "committed entries persist", what);
        }
    }

    /// Returns the highest index of `shard` that is known to be committed.
    #[must_use]
    pub fn committed_index(&self, shard: u32) -> u64 {
        let last = self.committed.get(&shard).and_then(|map| map.keys().next_back());
        last.copied().unwrap_or(0)
    }

    /// Returns the most recent leader of `shard`.
    #[must_use]
    pub fn leader(&self, shard: u32) -> Option<u64> {
        let of_shard = self.leaders.range((shard, 0)..=(shard, u64::MAX));
        of_shard.map(|(_, leader)| *leader).next_back()
    }

    /// Returns the number of terms that had a leader, across all shards.
    #[must_use]
    pub fn elections(&self) -> usize {
        self.leaders.len()
    }

    /// Returns the violations found so far.
    #[must_use]
    pub fn violations(&self) -> &[Violation] {
        &self.violations
    }
}

#[cfg(test)]
mod tests {
    use firedrill_proto::chat::v1::LogEntry;

    use super::*;

    fn append(term: u64, commit: u64, entries: &[(u64, u64, &'static str)]) -> PeerMessage {
        let entries = entries.iter().map(|&(index, term, data)| LogEntry {
            kind: 1,
            term,
            index,
            data: data.as_bytes().into(),
            ..LogEntry::default()
        });
        let raft = RaftMessage {
            kind: RaftMessageKind::Append.into(),
            term,
            commit,
            entries: entries.collect(),
            ..RaftMessage::default()
        };
        PeerMessage {
            shard: 0,
            message: Some(Message::Raft(raft)),
            traces: Vec::new(),
        }
    }

    fn violated_checks(messages: &[(u64, PeerMessage)]) -> Vec<&'static str> {
        let mut checker = RaftSafetyChecker::default();
        for (from, message) in messages {
            checker.observe(*from, message);
        }
        checker.violations.iter().map(|v| v.check).collect()
    }

    #[test]
    fn leader_change_may_replace_uncommitted_entries() {
        let mut checker = RaftSafetyChecker::default();
        checker.observe(1, &append(1, 0, &[(1, 1, "a"), (2, 1, "b")]));
        checker.observe(1, &append(1, 1, &[]));
        // Index 2 was never committed, and is replaced.
        checker.observe(2, &append(2, 2, &[(2, 2, "c")]));
        assert!(checker.violations().is_empty(), "{:?}", checker.violations());
        assert_eq!(
            (checker.committed_index(0), checker.leader(0), checker.elections()),
            (2, Some(2), 2)
        );
    }

    #[test]
    fn detects_two_leaders_in_one_term() {
        assert_eq!(
            violated_checks(&[(1, append(3, 0, &[])), (2, append(3, 0, &[]))]),
            ["one leader a term"]
        );
    }

    #[test]
    fn detects_conflicting_entries() {
        let messages = [(1, append(3, 0, &[(5, 3, "a")])), (1, append(3, 0, &[(5, 3, "b")]))];
        assert_eq!(violated_checks(&messages), ["log matching"]);
    }

    #[test]
    fn detects_changed_committed_entry() {
        let messages = [
            (1, append(3, 5, &[(5, 3, "a")])),
            (2, append(4, 4, &[(5, 4, "b")])),
            (2, append(4, 5, &[])),
        ];
        assert_eq!(violated_checks(&messages), ["committed entries persist"]);
    }
}
