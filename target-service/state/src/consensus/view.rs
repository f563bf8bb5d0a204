//! Accessors for a replica's local view, which may be stale. Only a commit proves who the leader is.

use firedrill_proto::chat::v1::Role;
use raft::StateRole;

use super::Replica;

impl Replica {
    /// Returns whether this replica considers itself the leader.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// Returns this replica's role.
    #[must_use]
    pub fn role(&self) -> Role {
        match self.raw.raft.state {
            StateRole::Leader => Role::Leader,
            StateRole::Candidate => Role::Candidate,
            StateRole::PreCandidate => Role::PreCandidate,
            StateRole::Follower if self.raw.raft.promotable() => Role::Follower,
            StateRole::Follower => Role::Learner,
        }
    }

    /// Returns the current term.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.raw.raft.term
    }

    /// Returns the node it voted for in this term, or 0.
    #[must_use]
    pub fn vote(&self) -> u64 {
        self.raw.raft.vote
    }

    /// Returns the known leader, or 0.
    #[must_use]
    pub fn leader(&self) -> u64 {
        self.raw.raft.leader_id
    }

    /// Returns the commit index.
    #[must_use]
    pub fn commit(&self) -> u64 {
        self.raw.raft.raft_log.committed
    }

    /// Returns the last index, including unsynced entries.
    #[must_use]
    pub fn last_index(&self) -> u64 {
        self.raw.raft.raft_log.last_index()
    }

    /// Returns the first index still in the log.
    #[must_use]
    pub fn first_index(&self) -> u64 {
        self.raw.store().log().first_index()
    }

    /// Returns the size of the entries still in the log.
    #[must_use]
    pub fn log_bytes(&self) -> u64 {
        self.raw.store().log().bytes()
    }

    /// Returns the term of the entry at `index`, if the log still has it.
    #[must_use]
    pub fn term_at(&self, index: u64) -> Option<u64> {
        self.raw.raft.raft_log.term(index).ok()
    }

    /// Returns the voters in id order.
    #[must_use]
    pub fn voters(&self) -> Vec<u64> {
        let mut voters: Vec<u64> = self.raw.raft.prs().conf().voters().ids().iter().collect();
        voters.sort_unstable();
        voters
    }

    /// Returns all members in id order: the voters of both halves of a joint configuration, and learners.
    #[must_use]
    pub fn all_members(&self) -> Vec<u64> {
        let mut members: Vec<u64> = self.raw.raft.prs().iter().map(|(id, _)| *id).collect();
        members.sort_unstable();
        members
    }

    /// Returns whether a leader transfer is in progress.
    #[must_use]
    pub fn is_transferring(&self) -> bool {
        self.transfer_target().is_some()
    }

    /// Returns the target of the leader transfer in progress.
    #[must_use]
    pub fn transfer_target(&self) -> Option<u64> {
        self.raw.raft.lead_transferee
    }
}
