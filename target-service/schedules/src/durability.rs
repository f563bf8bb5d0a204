//! Checks that votes and append acknowledgements survive a power loss.
//!
//! Raft relies on them from the moment that they are sent, so the state behind them must already be durable (Ongaro,
//! "Consensus: Bridging Theory and Practice", section 3.8).

use std::collections::BTreeMap;

use firedrill_proto::chat::v1::{HardState, PeerMessage, RaftMessage, RaftMessageKind, peer_message::Message};

/// The latest vote and acknowledgement that a replica has sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct AckedState {
    term: u64,
    /// The candidate that it voted for in `term`.
    vote: Option<u64>,
    /// Highest log index that it acknowledged in `term`.
    index: u64,
}

/// Tracks the votes and acknowledgements of all replicas, by node and shard.
#[derive(Debug, Default)]
pub struct DurabilityChecker {
    by_replica: BTreeMap<(u64, u32), AckedState>,
}

impl DurabilityChecker {
    /// Records a message sent by node `from`.
    pub fn observe(&mut self, from: u64, message: &PeerMessage) {
        if let Some(Message::Raft(raft)) = &message.message {
            self.observe_raft(from, message.shard, raft);
        }
    }

    fn observe_raft(&mut self, from: u64, shard: u32, raft: &RaftMessage) {
        let (vote, index) = match raft.kind() {
            _ if raft.reject => return,
            RaftMessageKind::AppendResponse => (None, raft.index),
            RaftMessageKind::RequestVoteResponse => (Some(raft.to), 0),
            // A candidate votes for itself.
            RaftMessageKind::RequestVote => (Some(from), 0),
            _ => return,
        };
        let acked = self.by_replica.entry((from, shard)).or_default();
        if raft.term > acked.term {
            *acked = AckedState {
                term: raft.term,
                ..AckedState::default()
            };
        }
        if raft.term == acked.term {
            acked.vote = vote.or(acked.vote);
            acked.index = index.max(acked.index);
        }
    }

    /// Forgets the acknowledged index of a replica that was added or removed. Its vote is kept.
    pub fn reset_log(&mut self, node: u64, shard: u32) {
        if let Some(acked) = self.by_replica.get_mut(&(node, shard)) {
            acked.index = 0;
        }
    }

    /// Describes the term, vote or acknowledged entries that are missing from a replica's disk, or returns `None` if
    /// nothing is.
    #[must_use]
    pub fn find_violation(&self, node: u64, shard: u32, durable: HardState, last_index: u64) -> Option<String> {
        let acked = self.by_replica.get(&(node, shard))?;
        let violation = |what: String| Some(format!("node {node}, shard {shard}: {what}, but it had sent {acked:?}"));
        if durable.term < acked.term {
            return violation(format!("its disk has term {}", durable.term));
        }
        // In a later term, a new leader may have replaced the acknowledged entries, and the vote may differ.
        if durable.term > acked.term {
            return None;
        }
        if acked.vote.is_some_and(|vote| vote != durable.vote) {
            return violation(format!("its disk has a vote for {}", durable.vote));
        }
        if last_index < acked.index {
            return violation(format!("its log ends at {last_index}"));
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn raft_message(kind: RaftMessageKind, term: u64, index: u64, to: u64) -> PeerMessage {
        let raft = RaftMessage {
            kind: kind.into(),
            term,
            index,
            to,
            ..RaftMessage::default()
        };
        PeerMessage {
            shard: 0,
            message: Some(Message::Raft(raft)),
            traces: Vec::new(),
        }
    }

    fn find_violation(term: u64, vote: u64, last_index: u64) -> bool {
        let mut checker = DurabilityChecker::default();
        checker.observe(1, &raft_message(RaftMessageKind::AppendResponse, 4, 90, 3));
        checker.observe(1, &raft_message(RaftMessageKind::RequestVoteResponse, 5, 0, 2));
        checker.observe(1, &raft_message(RaftMessageKind::AppendResponse, 5, 20, 2));
        checker.observe(1, &raft_message(RaftMessageKind::AppendResponse, 5, 10, 2));
        let durable = HardState { term, vote, commit: 0 };
        checker.find_violation(1, 0, durable, last_index).is_some()
    }

    #[test]
    fn detects_lost_term_vote_or_entry() {
        assert!(!find_violation(5, 2, 20));
        assert!(!find_violation(6, 3, 1), "a later term may change the vote and the log");
        assert!(find_violation(4, 2, 90));
        assert!(find_violation(5, 3, 20));
        assert!(find_violation(5, 2, 19));
    }
}
