//! Injected bugs in the node itself. They are off unless the configuration sets `inject_bug`.

use std::{sync::Arc, time::Duration};

use chat_state::{
    chat::{ids, validate::QUERY_ITEMS_MAX},
    injected_bug::InjectedBug,
};
use firedrill_proto::chat::v1::{HistoryRequest, HistoryResponse, SendCommand, SendResponse};

use crate::{
    config::NodeConfig,
    error::NodeError,
    replication::replicas::Replicas,
    serving::{
        answer::{Answer, Reason, Refusal},
        api::ReplyTo,
        shard_map::ShardMap,
    },
};

/// How long the `unexpected-exit` node runs after a restart. This is long enough for it to be observed as up.
const EXIT_AFTER: Duration = Duration::from_secs(2);

/// Number of messages after which `cascade-shard-failure` assumes that shard 0 has a stable leader.
const IN_USE: u64 = 20;

/// The state of the bugs that depend on a node's past.
pub(crate) struct NodeBugs {
    config: Arc<NodeConfig>,
    /// Whether the node started with an existing log.
    restarted: bool,
    /// The first stable leader of shard 0, and whether it has changed.
    first_shard_leader: Option<(u64, bool)>,
}

impl NodeBugs {
    pub(crate) fn new(replicas: &Replicas) -> Self {
        Self {
            config: replicas.config.clone(),
            restarted: replicas.shards.values().any(|shard| shard.replica.last_index() > 0),
            first_shard_leader: None,
        }
    }

    /// Returns whether `ack-before-sync` is in effect.
    pub(crate) fn acks_before_sync(&self) -> bool {
        self.restarted && self.config.inject_bug.has(InjectedBug::AckBeforeSync)
    }

    /// Returns whether `stay-down` or `cascade-shard-failure` makes a shard reject messages. Other shards keep accepting them.
    pub(crate) fn stays_down(&self, shard: u32) -> bool {
        let bugs = self.config.inject_bug;
        let (first, dragged) = (shard == 0, self.first_shard_leader.is_some_and(|(_, lost)| lost));
        bugs.has(InjectedBug::StayDown) && first && self.restarted
            || bugs.has(InjectedBug::CascadeShardFailure) && !first && dragged
    }

    /// Runs the time-based bugs: `unexpected-exit` exits, and `cascade-shard-failure` tracks the leader of shard 0.
    pub(crate) fn tick(&mut self, replicas: &Replicas, ticks: u64) -> Result<(), NodeError> {
        let bugs = self.config.inject_bug;
        let ticks = u32::try_from(ticks).unwrap_or(u32::MAX);
        let uptime = self.config.timing.tick().saturating_mul(ticks);
        let is_victim = bugs.has(InjectedBug::UnexpectedExit) && self.config.node == 1;
        if is_victim && self.restarted && uptime >= EXIT_AFTER {
            return Err(NodeError::InjectedExit);
        }
        if bugs.has(InjectedBug::CascadeShardFailure)
            && let Some(first) = replicas.shards.get(&0)
            && first.machine.counts().messages >= IN_USE
            && first.replica.leader() != 0
        {
            let (known, lost) = *self.first_shard_leader.get_or_insert((first.replica.leader(), false));
            self.first_shard_leader = Some((known, lost || known != first.replica.leader()));
        }
        Ok(())
    }
}

impl Replicas {
    /// `ack-before-durable`: acknowledges a send before it is proposed, with its predicted position.
    pub(crate) fn answer_early(&mut self, shard: u32, send: &SendCommand, to: ReplyTo) {
        let Some(shard) = self.shards.get_mut(&shard) else {
            return;
        };
        let conversation = match send.group {
            0 => ids::conversation_id(send.sender, send.recipient),
            group => group,
        };
        let stored = shard.machine.history(conversation, u64::MAX, 0);
        let predicted = shard.predicted.entry(conversation).or_default();
        *predicted = stored.map_or(0, |history| history.last_position).max(*predicted) + 1;
        to.send(Ok(SendResponse {
            conversation,
            position: *predicted,
            repeated: false,
        }));
    }

    /// `stale`: serves a history read from local state without confirming leadership. `serve-after-removal` does the
    /// same once the map has removed the replica. Returns `None` if neither applies.
    pub(crate) fn stale_history(
        &self,
        request: &HistoryRequest,
        shard_map: &ShardMap,
    ) -> Option<Answer<HistoryResponse>> {
        let owner = shard_map.routes.home(request.conversation).0;
        let bugs = self.config.inject_bug;
        let answers = bugs.has(InjectedBug::Stale)
            || bugs.has(InjectedBug::ServeAfterRemoval)
                && !chat_state::placement::holds(&shard_map.map, owner, self.config.node);
        let shard = self.shards.get(&owner).filter(|_| answers)?;
        let limit = match request.limit {
            0 => QUERY_ITEMS_MAX,
            limit => limit as usize,
        };
        let history = shard.machine.history(request.conversation, request.after, limit);
        Some(history.map_err(|error| Refusal::new(Reason::Maybe, error.to_string())))
    }
}
