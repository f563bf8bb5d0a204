//! Connects expiry, stories, pinned chats and files to the event loop.

use std::time::Duration;

use chat_state::{chat::ChatError, env::Disk};
use firedrill_proto::chat::v1::{Caller, Done, StoriesResponse, command::Command};

use super::FeatureRead;
use crate::{
    InjectedBug,
    config::NodeConfig,
    error::NodeError,
    replication::{net::Net, shard::Shard},
    serving::{
        answer::{Answer, RETRY_BUSY, Reason, Refusal},
        api::ReplyTo,
        calls::CallTarget,
        proposer::Proposer,
        waiters::Waiter,
    },
    state::Node,
};

/// About the time until a deletion that is due has been committed.
const RETRY_DUE: Duration = Duration::from_millis(20);

impl Node {
    /// Returns when something expires that the shard accepts now.
    pub(crate) fn expiry_after(&mut self, lifetime_ms: u64, target: CallTarget) -> Answer<u64> {
        self.admit(target, true)?;
        self.clocks.sample_if_due(&mut self.peers.net);
        let now_ms = self
            .replicas
            .shards
            .get(&target.shard)
            .and_then(|it| self.clocks.agreed_ms(&it.replica.voters()));
        Ok(now_ms.ok_or_else(no_agreed_time)?.saturating_add(lifetime_ms))
    }

    pub(crate) fn drive_features(&mut self, now: Duration) -> Result<(), NodeError> {
        for (&id, shard) in &mut self.replicas.shards {
            if !shard.files.is_empty() {
                shard.files.forget_stale_reports(&shard.replica);
                shard.files.ask(&shard.replica, &mut self.peers.net, now);
            }
            shard.answer_file_writes(&mut self.proposer);
            if !shard.machine.has_expiries() || shard.machine.retired() != 0 {
                continue;
            }
            self.clocks.sample_if_due(&mut self.peers.net);
            if shard.leader_term.is_some()
                && !shard.replica.is_transferring()
                && !shard.pending.values().any(|it| matches!(it.waiting, Waiter::Expire))
                && let Some(now_ms) = self.clocks.agreed_ms(&shard.replica.voters())
                && shard
                    .machine
                    .is_expiry_due(now_ms)
                    .map_err(|source| NodeError::Chat { shard: id, source })?
            {
                shard.propose(self.proposer.command(Command::Expire(now_ms)), Waiter::Expire);
            }
        }
        Ok(())
    }
}

impl Shard {
    /// Withholds a response in which something has expired. Leaving that out before its deletion is committed would let
    /// the next leader, whose time differs a little, show it again.
    pub(crate) fn unless_due<T>(&self, first_expiry_ms: Option<u64>, agreed_ms: Option<u64>, response: T) -> Answer<T> {
        match first_expiry_ms {
            Some(at_ms) if at_ms <= agreed_ms.ok_or_else(no_agreed_time)? => Err(self
                .refusal(Reason::Overloaded, "something has expired and is being deleted")
                .with_retry_after(RETRY_DUE)),
            _ => Ok(response),
        }
    }

    pub(crate) fn answer_file_writes(&mut self, proposer: &mut Proposer) {
        for deletion in self.files.answer_writes(&self.replica) {
            self.propose(proposer.command(Command::DeleteFile(deletion)), Waiter::AlreadyAnswered);
        }
    }
}

fn no_agreed_time() -> Refusal {
    let message = "no majority of the shard's clocks is known to agree; if this lasts, synchronize them";
    Refusal::new(Reason::Overloaded, message).with_retry_after(RETRY_BUSY)
}

/// What a [`FeatureRead`] needs from the node.
pub(crate) struct ReadContext<'a> {
    pub(crate) config: &'a NodeConfig,
    pub(crate) disk: &'a dyn Disk,
    pub(crate) net: &'a mut Net,
    pub(crate) agreed_ms: Option<u64>,
}

impl ReadContext<'_> {
    pub(crate) fn serve(
        &mut self,
        shard: &mut Shard,
        caller: Caller,
        read: FeatureRead,
        to: ReplyTo,
    ) -> Result<(), ChatError> {
        let hides = self.config.inject_bug.has(InjectedBug::RollbackHidesProfile) && self.config.versions.protocol == 1;
        shard.files.forget_stale_reports(&shard.replica);
        match read {
            FeatureRead::Pins | FeatureRead::Stories(_) if hides => to.send(Ok(Done {})),
            FeatureRead::Pins => to.send(Ok(shard.machine.pins(caller.user)?)),
            FeatureRead::Stories(user) => {
                let stories = shard.machine.stories(user)?;
                let first_expiry_ms = stories.iter().map(|it| it.expires_ms).min();
                to.send(shard.unless_due(first_expiry_ms, self.agreed_ms, StoriesResponse { stories }));
            }
            FeatureRead::ReadFile(request) => to.send(shard.files.read(&request, shard.replica.members(), self.disk)),
            FeatureRead::WriteFile(request) => shard.files.write(request, to, &shard.replica, self.disk, self.net),
        }
        Ok(())
    }
}
