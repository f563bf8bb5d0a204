//! Fast failover for a leader that is known to be gone: its connection closed and a new one was refused, or it sent
//! `ShutdownNotice`.
//!
//! Followers campaign without waiting for the lease to expire, staggered in id order to avoid split votes. A follower
//! that rejects a candidate because its own log is longer campaigns immediately. A failed fast campaign is not
//! repeated: the normal election timeout is the fallback.

use std::time::Duration;

use chat_state::consensus::Replica;
use firedrill_proto::chat::v1::Role;

/// Delay between the campaigns of successive followers.
const STAGGER_MS: u64 = 20;
/// Minimum interval between fast campaigns, per shard and node.
const CAMPAIGN_INTERVAL_MIN: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Armed {
    dead: u64,
    term: u64,
    at: Duration,
}

/// Fast failover state of one shard.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Failover {
    armed: Option<Armed>,
    last: Option<Duration>,
}

/// The Raft state that failover decisions depend on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RaftView {
    pub(crate) role: Role,
    pub(crate) term: u64,
    pub(crate) leader: u64,
    pub(crate) vote: u64,
}

impl RaftView {
    pub(crate) fn of(replica: &Replica) -> Self {
        Self {
            role: replica.role(),
            term: replica.term(),
            leader: replica.leader(),
            vote: replica.vote(),
        }
    }
}

impl Failover {
    /// Schedules a campaign if `dead` was the leader and `me` is a voter. `first` campaigns first if it is a voter.
    pub(crate) fn arm(&mut self, (me, dead, first): (u64, u64, u64), voters: &[u64], view: RaftView, now: Duration) {
        if view.role != Role::Follower || view.leader != dead || self.armed.is_some() {
            return;
        }
        if self.last.is_some_and(|last| now < last + CAMPAIGN_INTERVAL_MIN) {
            return;
        }
        let mut order: Vec<u64> = voters.iter().copied().filter(|id| *id != dead).collect();
        order.sort_by_key(|id| (*id != first, *id));
        if let Some(rank) = order.iter().position(|id| *id == me) {
            let wait = STAGGER_MS.saturating_mul(rank as u64);
            self.armed = Some(Armed {
                dead,
                term: view.term,
                at: now + Duration::from_millis(wait),
            });
        }
    }

    /// Returns when the scheduled campaign is due.
    pub(crate) fn due_at(&self) -> Option<Duration> {
        self.armed.map(|armed| armed.at)
    }

    /// Returns whether to campaign now. Cancels the campaign if this node has voted or knows a new leader.
    pub(crate) fn due(&mut self, view: RaftView, now: Duration) -> bool {
        let Some(armed) = self.armed else {
            return false;
        };
        let replaced = view.leader != 0 && view.leader != armed.dead;
        let voted = view.term > armed.term && view.vote != 0;
        if view.role != Role::Follower || replaced || voted {
            self.armed = None;
            return false;
        }
        // A newer term without a vote means that a candidate with a shorter log was rejected, so do not wait.
        if now < armed.at && view.term == armed.term {
            return false;
        }
        self.armed = None;
        self.last = Some(now);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VOTERS: [u64; 3] = [1, 2, 3];

    fn follower(term: u64, leader: u64, vote: u64) -> RaftView {
        RaftView {
            role: Role::Follower,
            term,
            leader,
            vote,
        }
    }

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn armed(me: u64, dead: u64, first: u64) -> Failover {
        let mut plan = Failover::default();
        plan.arm((me, dead, first), &VOTERS, follower(5, 3, 3), ms(1000));
        plan
    }

    #[test]
    fn survivors_go_in_order_and_a_successor_first() {
        let at = |me, first| armed(me, 3, first).due_at().unwrap();
        assert_eq!((at(1, 0), at(2, 0)), (ms(1000), ms(1020)));
        assert_eq!((at(1, 2), at(2, 2)), (ms(1020), ms(1000)));
        assert_eq!(armed(1, 2, 0).due_at(), None, "the dead node was not the leader");
        assert_eq!(armed(4, 3, 0).due_at(), None, "not a voter");
    }

    #[test]
    fn no_campaign_after_voting_or_finding_a_leader() {
        for view in [follower(6, 1, 1), follower(6, 0, 1), follower(5, 1, 1)] {
            let mut plan = armed(2, 3, 0);
            assert!(!plan.due(view, ms(2000)));
            assert_eq!(plan.due_at(), None);
        }
        let mut plan = armed(2, 3, 0);
        let leads = RaftView {
            role: Role::Leader,
            ..follower(6, 2, 2)
        };
        assert!(!plan.due(leads, ms(2000)));
    }

    #[test]
    fn campaigns_immediately_after_rejecting_a_vote() {
        let mut plan = armed(2, 3, 0);
        assert!(!plan.due(follower(5, 3, 3), ms(1001)));
        assert!(plan.due(follower(6, 0, 0), ms(1002)));
    }

    #[test]
    fn campaigns_are_rate_limited() {
        let mut plan = armed(1, 3, 0);
        assert!(plan.due(follower(5, 3, 3), ms(1000)));
        plan.arm((1, 3, 0), &VOTERS, follower(6, 3, 0), ms(1199));
        assert_eq!(plan.due_at(), None);
        plan.arm((1, 3, 0), &VOTERS, follower(6, 3, 0), ms(1200));
        assert_eq!(plan.due_at(), Some(ms(1200)));
    }
}
