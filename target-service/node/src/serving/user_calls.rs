//! Client calls that need special handling: verification codes, keepalives and opening the app.

use std::time::Duration;

use firedrill_proto::chat::v1::{AcknowledgeCommand, Caller, IssueCodeCommand, OpenRequest, command};

use crate::{
    replication::{replicas::Replicas, shard::PendingRead},
    serving::{
        answer::Reason, api::ReplyTo, calls::CallTarget, shard_map::ShardMap, verification::CodeRequest,
        waiters::Waiter,
    },
    state::Node,
};

/// How long `Open` waits for a linearizable read before it falls back to local state.
const OPEN_READ_TIMEOUT: Duration = Duration::from_millis(250);

impl Node {
    /// Handles `Open` with a linearizable read if possible, and from local state otherwise.
    pub(crate) fn open_app(&mut self, request: OpenRequest, target: CallTarget, to: ReplyTo) {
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
                    None => self.ingress.refuse(to, refusal),
                }
            }
            Err(refusal) => self.ingress.refuse(to, refusal),
        }
    }

    /// Treats an acknowledgement as a keepalive. Returns the device's cursor if it does not advance it. That answer is safe
    /// under any leader, because cursors never move back.
    pub(crate) fn record_keepalive(&mut self, target: CallTarget, command: &AcknowledgeCommand) -> Option<u64> {
        self.admit(target, true).ok()?;
        let shard = self.replicas.shards.get_mut(&target.shard)?;
        shard.record_activity(command, self.clock.now())
    }

    pub(crate) fn request_code(&mut self, phone: String, target: CallTarget, to: ReplyTo) {
        if let Err(refusal) = self.admit(target, true) {
            return self.ingress.refuse(to, refusal);
        }
        let request = CodeRequest {
            phone,
            target,
            trace: self.ingress.call_trace,
            to,
        };
        self.ingress.sms_provider.send_code(request, self.clock.now());
    }

    /// Proposes the verification codes that have been delivered by now.
    pub(crate) fn issue_code(&mut self) {
        while let Some((request, code)) = self.ingress.sms_provider.next_delivered(self.clock.now()) {
            let command = IssueCodeCommand {
                phone: request.phone,
                code,
                monotonic_ms: self.proposer.monotonic_ms(),
            };
            self.ingress.call_trace = request.trace;
            let waiter = Waiter::Client("request_code", request.to);
            self.propose(request.target, command::Command::IssueCode(command), waiter);
            self.ingress.call_trace = None;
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
