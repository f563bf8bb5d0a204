//! Client calls that need special handling: verification codes, keepalives, group changes and opening the app.

use std::time::Duration;

use chat_state::chat::{Refused, ids, validate};
use firedrill_proto::chat::v1::{
    AcknowledgeCommand, AcknowledgeResponse, Caller, ChangeGroupRequest, GroupChangeKind, GroupCommand,
    IssueCodeCommand, OpenRequest, OpenResponse, command,
};

use crate::{
    replication::{replicas::Replicas, shard::PendingRead},
    serving::{
        answer::{Answer, Reason, Reply},
        calls::CallTarget,
        shard_map::ShardMap,
        waiters::Waiter,
    },
    state::Node,
};

/// How long `Open` waits for a linearizable read before it falls back to local state.
const OPEN_READ_TIMEOUT: Duration = Duration::from_millis(250);

impl Node {
    pub(crate) fn change_group(&mut self, request: ChangeGroupRequest, deadline: Option<Duration>, waiter: Waiter) {
        let caller = request.caller.unwrap_or_default();
        let command = GroupCommand {
            actor: caller.user,
            device: caller.device,
            session: caller.session,
            client_id: request.client_id,
            kind: request.kind,
            conversation: request.group,
            users: request.users,
            open: request.open,
            newest_session: self.replicas.newest_session(&caller, &self.shard_map),
        };
        let id = match command.kind() {
            GroupChangeKind::GroupCreate => ids::group_id(caller.user, caller.device, request.client_id),
            _ => request.group,
        };
        let target = self.shard_map.target_for_conversation(id, request.epoch, deadline);
        if let Err(refused) = validate::change_group(&command, self.shard_map.routes.shards()) {
            return self.refuse(waiter, &refused);
        }
        self.propose(target, command::Command::ChangeGroup(command), waiter);
    }

    /// Rejects a read if this node knows that the caller's session was replaced.
    pub(crate) fn check_read_session(&self, caller: Option<Caller>) -> Answer<()> {
        let it = caller.unwrap_or_default();
        match it.session < self.replicas.newest_session(&it, &self.shard_map) {
            true => Err(self
                .shard_map
                .refusal_of(&Refused::SessionEnded { session: it.session })),
            false => Ok(()),
        }
    }

    /// Handles `Open` with a linearizable read if possible, and from local state otherwise.
    pub(crate) fn open_app(&mut self, request: OpenRequest, deadline: Option<Duration>, to: Reply<OpenResponse>) {
        let caller = request.caller.unwrap_or_default();
        let target = self.shard_map.target_for_user(caller.user, request.epoch, deadline);
        match self.admit(target, false) {
            Ok(()) => self.replicas.read(
                target.shard,
                PendingRead::Open(request, to, self.clock.now() + OPEN_READ_TIMEOUT),
            ),
            Err(refusal)
                if matches!(
                    refusal.reason,
                    Reason::NotLeader | Reason::NoQuorum | Reason::Overloaded
                ) =>
            {
                match self.replicas.shards.get(&target.shard) {
                    Some(shard) => shard.open_stale(&request, to),
                    None => self.ingress.answer(to, Err(refusal)),
                }
            }
            Err(refusal) => self.ingress.answer(to, Err(refusal)),
        }
    }

    /// Treats an acknowledgement as a keepalive. Returns a waiter if it must be proposed. One that does not advance the
    /// cursor is answered at once, which is safe under any leader because cursors never move back.
    pub(crate) fn handle_keepalive(
        &mut self,
        target: CallTarget,
        command: &AcknowledgeCommand,
        to: Reply<AcknowledgeResponse>,
    ) -> Option<Waiter> {
        let now = self.clock.now();
        let known = match (self.admit(target, true), self.replicas.shards.get_mut(&target.shard)) {
            (Ok(()), Some(shard)) => shard.record_activity(command, now),
            _ => None,
        };
        match known {
            Some(acknowledged) => {
                self.ingress.answer(to, Ok(AcknowledgeResponse { acknowledged }));
                None
            }
            None => Some(Waiter::Acknowledge(to)),
        }
    }

    /// Proposes the verification codes that have been delivered by now.
    pub(crate) fn issue_code(&mut self) {
        let now = self.clock.now();
        while let Some((issue_code, code)) = self.ingress.sms_provider.next_delivered(now) {
            let waiter = Waiter::RequestCode(issue_code.to);
            match ids::phone_shard(&issue_code.phone, self.shard_map.routes.shards()) {
                Ok(shard) => {
                    let target = CallTarget::new(shard, issue_code.epoch, issue_code.deadline);
                    let command = IssueCodeCommand {
                        phone: issue_code.phone,
                        code,
                        monotonic_ms: self.proposer.stamper.monotonic_ms(self.clock.wall_ms(), now),
                    };
                    self.ingress.call_trace = issue_code.trace;
                    self.propose(target, command::Command::IssueCode(command), waiter);
                    self.ingress.call_trace = None;
                }
                Err(refused) => self.refuse(waiter, &refused),
            }
        }
    }
}

impl Replicas {
    /// Returns the newest session of the caller's device according to the local replica of the account's shard, or 0 if
    /// unknown.
    pub(crate) fn newest_session(&self, caller: &Caller, shard_map: &ShardMap) -> u64 {
        let account = self.shards.get(&shard_map.routes.owner(caller.user));
        let state = account.map(|shard| shard.machine.device_state(caller.user, caller.device));
        // A database error will surface on the next apply.
        state.and_then(Result::ok).flatten().map_or(0, |state| state.session)
    }
}
