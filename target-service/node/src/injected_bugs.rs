//! Injected bugs in the node itself. They are off unless the configuration sets `inject_bug`.

use std::time::Duration;

use chat_state::{
    chat::validate::QUERY_ITEMS_MAX,
    injected_bug::{InjectedBug, InjectedBugs},
};
use firedrill_proto::chat::v1::{HistoryRequest, HistoryResponse, SendResponse};

use crate::{
    error::NodeError,
    serving::{
        answer::{Reason, Refusal, Reply as To},
        waiters::Waiter,
    },
    state::Node,
};

/// Returns whether log syncs are skipped (`ack-before-durable` and `forget-after-power-loss`).
///
/// The loop skips the sync instead of using a disk that ignores it, because the log would detect such a disk and refuse
/// to start. The log then stays in memory, so a process crash has the effect of a power loss.
pub(crate) fn never_syncs(bugs: InjectedBugs) -> bool {
    bugs.has_any(&[InjectedBug::AckBeforeDurable, InjectedBug::ForgetAfterPowerLoss])
}

/// How long the `end-by-itself` node runs after a restart. This is long enough for it to be observed as up.
const EXIT_AFTER: Duration = Duration::from_secs(2);

/// Number of messages after which `drag-along` assumes that shard 0 has a stable leader.
const IN_USE: u64 = 20;

impl Node {
    /// Returns whether `stay-down` or `drag-along` makes a shard reject messages. Other shards keep accepting them.
    pub(crate) fn stays_down(&self, shard: u32) -> bool {
        let bugs = self.config.inject_bug;
        let (first, dragged) = (shard == 0, self.first_shard_leader.is_some_and(|(_, lost)| lost));
        bugs.has(InjectedBug::StayDown) && first && self.restarted
            || bugs.has(InjectedBug::DragAlong) && !first && dragged
    }

    /// Runs the time-based bugs: `end-by-itself` exits, and `drag-along` tracks the leader of shard 0.
    pub(crate) fn tick_injected_bugs(&mut self) -> Result<(), NodeError> {
        let bugs = self.config.inject_bug;
        let ticks = u32::try_from(self.ticks).unwrap_or(u32::MAX);
        let uptime = self.config.timing.tick().saturating_mul(ticks);
        let is_victim = bugs.has(InjectedBug::EndByItself) && self.config.node == 1;
        if is_victim && self.restarted && uptime >= EXIT_AFTER {
            return Err(NodeError::InjectedExit);
        }
        if bugs.has(InjectedBug::DragAlong)
            && let Some(first) = self.shards.get(&0)
            && first.machine.counts().messages >= IN_USE
            && first.replica.leader() != 0
        {
            let (known, lost) = *self.first_shard_leader.get_or_insert((first.replica.leader(), false));
            self.first_shard_leader = Some((known, lost || known != first.replica.leader()));
        }
        Ok(())
    }

    /// `ack-before-durable`: acknowledges a send before it is proposed, with its predicted position.
    pub(crate) fn answer_early(&mut self, shard: u32, conversation: u64, waiter: Waiter) -> Waiter {
        if !self.config.inject_bug.has(InjectedBug::AckBeforeDurable) {
            return waiter;
        }
        let (Some(shard), Waiter::Send(to)) = (self.shards.get_mut(&shard), waiter) else {
            return Waiter::AlreadyAnswered;
        };
        let stored = shard
            .machine
            .history(conversation, u64::MAX, 0)
            .map_or(0, |history| history.last_position);
        let predicted = shard.predicted.entry(conversation).or_default();
        *predicted = stored.max(*predicted) + 1;
        drop(to.send(Ok(SendResponse {
            conversation,
            position: *predicted,
            repeated: false,
        })));
        Waiter::AlreadyAnswered
    }

    /// `stale`: serves a history read from local state without confirming leadership. `serve-after-removal` does the
    /// same once the map has removed the replica. Returns the request if neither applies.
    pub(crate) fn answer_stale(
        &mut self,
        request: HistoryRequest,
        to: To<HistoryResponse>,
    ) -> Option<(HistoryRequest, To<HistoryResponse>)> {
        let owner = self.routes.home(request.conversation).0;
        let bugs = self.config.inject_bug;
        let answers = bugs.has(InjectedBug::Stale)
            || bugs.has(InjectedBug::ServeAfterRemoval)
                && !chat_state::placement::holds(&self.map, owner, self.config.node);
        let Some(shard) = self.shards.get(&owner).filter(|_| answers) else {
            return Some((request, to));
        };
        let limit = match request.limit {
            0 => QUERY_ITEMS_MAX,
            limit => limit as usize,
        };
        let history = shard.machine.history(request.conversation, request.after, limit);
        drop(to.send(history.map_err(|error| Refusal::new(Reason::Maybe, error.to_string()))));
        None
    }
}
