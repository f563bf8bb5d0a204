//! Dispatches client and operator calls. Every limit is checked before anything is proposed.

use std::time::Duration;

use chat_state::chat::{
    Refused, ids,
    validate::{self, SendShape},
};
use firedrill_proto::chat::v1::{
    AcknowledgeCommand, Caller, ImportContactsCommand, OpenSessionCommand, ReceiptCommand, SendCommand, SendRequest,
    SignUpCommand, command,
};

use crate::{
    admin::restore::is_restored_epoch,
    config::STREAMS_MAX,
    protocol::Build,
    replication::{
        replicas::Replicas,
        shard::{PendingRead, Shard},
    },
    serving::{
        answer::{Answer, RETRY_BUSY, Reason, Refusal},
        inbox::{Inbox, QueuedCall},
        ingress_state::Ingress,
        requests::Request,
        shard_map::ShardMap,
        verification::CodeRequest,
        waiters::Waiter,
    },
    startup::recover::no_quorum_timeout,
    state::Node,
    telemetry::entries::Parent,
};

/// Linearizable reads awaiting confirmation, per shard.
const READS_MAX: usize = 4096;

/// The target shard, route epoch and deadline of a call.
#[derive(Clone, Copy)]
pub(crate) struct CallTarget {
    pub(crate) shard: u32,
    pub(crate) epoch: u64,
    /// Routes with an older epoch are stale. 0 means no lower bound.
    pub(crate) since: u64,
    pub(crate) deadline: Option<Duration>,
}

impl CallTarget {
    /// Returns a target on `shard` for which routes of any age are accepted.
    pub(crate) const fn new(shard: u32, epoch: u64, deadline: Option<Duration>) -> Self {
        Self {
            shard,
            epoch,
            since: 0,
            deadline,
        }
    }
}

impl Node {
    /// Handles a call: replies at once, or registers it to wait for a proposal or a read.
    pub(crate) fn call(&mut self, queued: QueuedCall, inbox: &Inbox) {
        self.ingress.call_trace = queued.trace;
        self.dispatch(queued, inbox);
        self.ingress.call_trace = None;
    }

    fn dispatch(&mut self, queued: QueuedCall, inbox: &Inbox) {
        let QueuedCall {
            request,
            deadline,
            protocol,
            trace,
        } = queued;
        let shards = self.shard_map.routes.shards();
        match request {
            Request::Code(request, to) => {
                let target = match ids::phone_shard(&request.phone, shards) {
                    Ok(shard) => CallTarget::new(shard, request.epoch, deadline),
                    Err(refused) => return self.refuse(Waiter::RequestCode(to), &refused),
                };
                if let Err(refusal) = self.admit(target, true) {
                    return self.ingress.answer(to, Err(refusal));
                }
                let code_request = CodeRequest {
                    phone: request.phone,
                    epoch: request.epoch,
                    deadline,
                    trace,
                    to,
                };
                self.ingress.sms_provider.send_code(code_request, self.clock.now());
            }
            Request::SignUp(request, to) => {
                let waiting = Waiter::SignUp(to);
                let shard = match ids::phone_shard(&request.phone, shards) {
                    Ok(shard) => shard,
                    Err(refused) => return self.refuse(waiting, &refused),
                };
                let target = CallTarget::new(shard, request.epoch, deadline);
                let command = SignUpCommand {
                    phone: request.phone,
                    verified: self.config.verification.required,
                    code: request.code,
                    monotonic_ms: self
                        .proposer
                        .stamper
                        .monotonic_ms(self.clock.wall_ms(), self.clock.now()),
                };
                self.propose(target, command::Command::SignUp(command), waiting);
            }
            Request::OpenSession(request, to) => {
                let target = self.shard_map.target_for_user(request.user, request.epoch, deadline);
                let waiting = Waiter::OpenSession(to);
                if let Err(refused) = validate::open_session(request.user, request.device, target.shard, shards) {
                    return self.refuse(waiting, &refused);
                }
                let command = OpenSessionCommand {
                    user: request.user,
                    device: request.device,
                    client_nonce: request.client_nonce,
                };
                self.propose(target, command::Command::OpenSession(command), waiting);
            }
            Request::Send(_, to) if protocol >= 2 && self.config.versions.build == Build::SecondBad => {
                let message = "sending is broken in this build of protocol version 2";
                self.ingress.answer(to, Err(Refusal::new(Reason::BrokenBuild, message)));
            }
            Request::Send(request, to) => self.send(request, deadline, Waiter::Send(to)),
            Request::Acknowledge(request, to) => {
                let target = self.shard_map.target_for_user(request.user, request.epoch, deadline);
                if let Err(refused) = validate::own_device(request.user, request.device, target.shard, shards) {
                    return self.refuse(Waiter::Acknowledge(to), &refused);
                }
                let command = AcknowledgeCommand {
                    user: request.user,
                    device: request.device,
                    session: request.session,
                    sequence: request.sequence,
                };
                if let Some(waiting) = self.handle_keepalive(target, &command, to) {
                    self.propose(target, command::Command::Acknowledge(command), waiting);
                }
            }
            Request::Presence(request, to) => {
                let target = self.shard_map.target_for_user(request.user, request.epoch, deadline);
                match self.admit_read(target, request.caller) {
                    Ok(()) => self.replicas.read(target.shard, PendingRead::Presence(request, to)),
                    Err(refusal) => self.ingress.answer(to, Err(refusal)),
                }
            }
            Request::Fence(request, to) => self.fence(request, deadline, Waiter::Fence(to)),
            Request::Subscribe(request, to) => {
                let target = self.shard_map.target_for_user(request.user, request.epoch, deadline);
                let checked = validate::own_device(request.user, request.device, target.shard, shards)
                    .map_err(|refused| self.shard_map.refusal_of(&refused))
                    .and_then(|()| self.admit(target, false))
                    .and_then(|()| self.replicas.check_stream_limit());
                match checked {
                    Ok(()) => self.replicas.read(target.shard, PendingRead::Subscribe(request, to)),
                    Err(refusal) => self.ingress.answer(to, Err(refusal)),
                }
            }
            Request::UpdateReceipt(request, to) => {
                let waiting = Waiter::UpdateReceipt(to);
                let caller = request.caller.unwrap_or_default();
                let target = self.shard_map.target_for_user(caller.user, request.epoch, deadline);
                if let Err(refused) = validate::own_device(caller.user, caller.device, target.shard, shards) {
                    return self.refuse(waiting, &refused);
                }
                let command = ReceiptCommand {
                    user: caller.user,
                    device: caller.device,
                    session: caller.session,
                    conversation: request.conversation,
                    delivered: request.delivered,
                    read: request.read,
                };
                self.propose(target, command::Command::Receipt(command), waiting);
            }
            Request::ImportContacts(request, to) => {
                let waiting = Waiter::ImportContacts(to);
                let caller = request.caller.unwrap_or_default();
                let target = self.shard_map.target_for_user(caller.user, request.epoch, deadline);
                let checked = validate::own_device(caller.user, caller.device, target.shard, shards)
                    .and_then(|()| validate::import(&request.phones));
                if let Err(refused) = checked {
                    return self.refuse(waiting, &refused);
                }
                let command = ImportContactsCommand {
                    user: caller.user,
                    device: caller.device,
                    session: caller.session,
                    phones: request.phones,
                };
                self.propose(target, command::Command::ImportContacts(command), waiting);
            }
            Request::ChangeGroup(request, to) => self.change_group(request, deadline, Waiter::ChangeGroup(to)),
            Request::Open(request, to) => self.open_app(request, deadline, to),
            Request::Sync(request, to) => {
                let caller = request.caller.unwrap_or_default();
                let target = self.shard_map.target_for_user(caller.user, request.epoch, deadline);
                let now = self.clock.now();
                let admitted = self.admit(target, false);
                let allowed = admitted.and_then(|()| match self.replicas.rejects_session(target.shard, &caller) {
                    // The read will reject this caller anyway, so do not spend a token on it.
                    true => Ok(()),
                    false => self.ingress.take_sync_token(now),
                });
                match allowed {
                    Ok(()) => self.replicas.read(target.shard, PendingRead::Sync(request, to)),
                    Err(refusal) => self.ingress.answer(to, Err(refusal)),
                }
            }
            Request::Contacts(request, to) => {
                let caller = request.caller.unwrap_or_default();
                let target = self.shard_map.target_for_user(caller.user, request.epoch, deadline);
                match self.admit(target, false) {
                    Ok(()) => self.replicas.read(target.shard, PendingRead::Contacts(request, to)),
                    Err(refusal) => self.ingress.answer(to, Err(refusal)),
                }
            }
            Request::Members(request, to) => {
                let target = self
                    .shard_map
                    .target_for_conversation(request.group, request.epoch, deadline);
                match self.admit_read(target, request.caller) {
                    Ok(()) => self.replicas.read(target.shard, PendingRead::Members(request, to)),
                    Err(refusal) => self.ingress.answer(to, Err(refusal)),
                }
            }
            Request::Audit(request, to) => {
                let target = self
                    .shard_map
                    .target_for_conversation(request.conversation, request.epoch, deadline);
                match self.admit(target, false) {
                    Ok(()) => self.replicas.read(target.shard, PendingRead::Audit(request, to)),
                    Err(refusal) => self.ingress.answer(to, Err(refusal)),
                }
            }
            Request::History(request, to) => {
                let Some((request, to)) = self.replicas.answer_stale(request, to, &self.shard_map) else {
                    return;
                };
                let target = self
                    .shard_map
                    .target_for_conversation(request.conversation, request.epoch, deadline);
                match self.admit_read(target, request.caller) {
                    Ok(()) => self.replicas.read(target.shard, PendingRead::History(request, to)),
                    Err(refusal) => self.ingress.answer(to, Err(refusal)),
                }
            }
            Request::Routes(_, to) => self
                .ingress
                .answer(to, Ok(self.replicas.routes_response(&self.shard_map))),
            Request::Status(_, to) => self.ingress.answer(to, Ok(self.status(inbox))),
            Request::TransferLeader(request, to) => {
                let answer = self.transfer(&request);
                self.ingress.answer(to, answer);
            }
            Request::SetVerification(request, to) => {
                let before = self.ingress.set_verification(&request);
                self.ingress.answer(to, Ok(before));
            }
            Request::StartOperation(request, to) => self.start_operation(request, to),
            Request::AbortOperation(request, to) => match &mut self.replicas.placement {
                Some(council) => council.abort(request, to),
                None => self.ingress.answer(to, Err(self.shard_map.not_placement_member())),
            },
            Request::RampLogins(request, to) => {
                let answer = self.ingress.ramp_logins(&request);
                self.ingress.answer(to, answer);
            }
            Request::Backup(request, to) => {
                let answer = self.backups.handle(&request, &self.replicas, &self.shard_map);
                self.ingress.answer(to, answer);
            }
            Request::Digest(request, to) => self.digest(&request, to),
        }
    }

    fn admit_read(&self, target: CallTarget, caller: Option<Caller>) -> Answer<()> {
        self.admit(target, false)?;
        self.check_read_session(caller)
    }

    pub(crate) fn refuse(&mut self, waiting: Waiter, refused: &Refused) {
        let refusal = self.shard_map.refusal_of(refused);
        self.ingress.reject(waiting, refusal);
    }

    /// Checks a call's deadline and route, this node's leadership, and the shard's queue limits.
    pub(crate) fn admit(&self, target: CallTarget, proposes: bool) -> Answer<()> {
        let now = self.clock.now();
        let epoch = self.shard_map.routes.epoch();
        if self.config.protections.deadlines && target.deadline.is_some_and(|deadline| deadline <= now) {
            return Err(Refusal::new(
                Reason::Expired,
                "the deadline passed while the call was queued",
            ));
        }
        if let Some(moved) = self.shard_map.moved() {
            return Err(self.shard_map.redirect_to_successor(moved, target.shard));
        }
        let moved = target.epoch != 0 && target.epoch < target.since;
        if moved || self.shard_map.routes.is_stale(target.shard, target.epoch) {
            // If the caller has a newer map, request it on the next tick.
            self.shard_map.refresh_needed.set(target.epoch > epoch);
            let mut message = format!(
                "the route has epoch {}, but the shard map has epoch {epoch}",
                target.epoch
            );
            if target.epoch > epoch && is_restored_epoch(epoch) {
                message.push_str(
                    "; this cluster was restored from a backup, and the route belongs to another restored \
                     cluster: restore with an `epoch` above the route's on all initial members",
                );
            }
            return Err(Refusal {
                shard: Some(target.shard),
                epoch,
                ..Refusal::new(Reason::StaleRoute, message)
            });
        }
        let Some(shard) = self.replicas.shards.get(&target.shard) else {
            let (reason, message) = if target.shard < self.shard_map.routes.shards() {
                (Reason::NotLeader, self.replicas.not_held_message(target.shard))
            } else {
                (Reason::Invalid, format!("there is no shard {}", target.shard))
            };
            return Err(Refusal {
                shard: Some(target.shard),
                epoch,
                ..Refusal::new(reason, message)
            });
        };
        if shard.leader_term.is_none() || self.is_stopping() {
            return Err(self.replicas.not_leader(shard, now));
        }
        if shard.machine.awaits_generation() {
            let retry_delay = Duration::from_millis(self.config.timing.heartbeat_ms);
            return Err(shard
                .refusal(Reason::NotLeader, "the shard was restored and is still starting")
                .with_retry_after(retry_delay));
        }
        if shard.machine.retired() != 0 {
            return Err(shard.retired_refusal());
        }
        let (bound, waiting, what) = match proposes {
            true => (self.config.bounds.proposals_per_shard, shard.pending.len(), "proposals"),
            false => (READS_MAX, shard.reads(), "reads"),
        };
        if waiting >= bound {
            let message = format!("{waiting} {what} are already pending on shard {}", target.shard);
            return Err(shard.refusal(Reason::Overloaded, message).with_retry_after(RETRY_BUSY));
        }
        Ok(())
    }

    pub(crate) fn propose(&mut self, target: CallTarget, command: command::Command, waiting: Waiter) {
        if self.config.protections.deadlines && waiting.is_gone() {
            return;
        }
        if let Err(refusal) = self.admit(target, true) {
            return self.ingress.reject(waiting, refusal);
        }
        let command = self.proposer.command(command);
        if let Some(shard) = self.replicas.shards.get_mut(&target.shard) {
            let parent = self.ingress.call_trace.map(|context| Parent { context, message: None });
            shard.propose_traced(command, waiting, parent.as_slice());
        }
    }

    fn send(&mut self, request: SendRequest, deadline: Option<Duration>, waiting: Waiter) {
        let shards = self.shard_map.routes.shards();
        let conversation = match request.group {
            0 => ids::conversation_id(request.sender, request.recipient),
            group => group,
        };
        let target = self
            .shard_map
            .target_for_conversation(conversation, request.epoch, deadline);
        let shape = SendShape {
            sender: request.sender,
            device: request.device,
            session: request.session,
            recipient: request.recipient,
            group: request.group,
            body_bytes: request.body.len(),
        };
        if let Err(refused) = validate::send(&shape, shards) {
            return self.refuse(waiting, &refused);
        }
        let command = SendCommand {
            sender: request.sender,
            device: request.device,
            session: request.session,
            recipient: request.recipient,
            client_id: request.client_id,
            body: request.body,
            group: request.group,
            newest_session: self.replicas.newest_session(
                &Caller {
                    user: request.sender,
                    device: request.device,
                    session: request.session,
                },
                &self.shard_map,
            ),
        };
        if self.bugs.stays_down(target.shard) {
            return self.ingress.reject(
                waiting,
                Refusal::new(Reason::Overloaded, "injected bug: the shard stays down"),
            );
        }
        let waiting = match self.admit(target, true) {
            Ok(()) => self.replicas.answer_early(target.shard, conversation, waiting),
            Err(_) => waiting,
        };
        self.propose(target, command::Command::Send(command), waiting);
    }
}

impl Replicas {
    /// Returns whether a read is certain to reject the caller's session. Always false until this leader has applied an
    /// entry of its own term, because a newly opened session may not be applied yet.
    fn rejects_session(&self, shard: u32, caller: &Caller) -> bool {
        self.shards.get(&shard).is_some_and(|shard| {
            let up_to_date = shard.machine.applied().1 == shard.replica.term();
            let checked = shard.machine.check_session(caller.user, caller.device, caller.session);
            up_to_date && matches!(checked, Ok(Err(_)))
        })
    }

    fn not_leader(&self, shard: &Shard, now: Duration) -> Refusal {
        let timing = &self.config.timing;
        let retry_delay = Duration::from_millis(timing.heartbeat_ms);
        let leader = shard.replica.leader();
        if leader == self.config.node {
            // This node has just won and has not yet processed that, or it is stopping and transferring leadership.
            let refusal = shard.refusal(Reason::NotLeader, "leadership is changing");
            return Refusal {
                leader: None,
                ..refusal
            }
            .with_retry_after(retry_delay);
        }
        if leader != 0 {
            return shard.refusal(Reason::NotLeader, format!("node {leader} leads shard {}", shard.id));
        }
        let since = shard
            .leaderless_since
            .map_or(Duration::ZERO, |since| now.saturating_sub(since));
        if since < no_quorum_timeout(timing) {
            return shard
                .refusal(Reason::NotLeader, format!("shard {} has no known leader", shard.id))
                .with_retry_after(retry_delay);
        }
        let message = format!(
            "shard {} has had no leader for {since:?}: no majority is reachable",
            shard.id
        );
        shard
            .refusal(Reason::NoQuorum, message)
            .with_retry_after(Duration::from_millis(timing.election_ms_min))
    }

    fn check_stream_limit(&self) -> Answer<()> {
        let streams: usize = self.shards.values().map(|shard| shard.streams.len()).sum();
        if streams < STREAMS_MAX {
            return Ok(());
        }
        let message = format!("this node already has {streams} open streams");
        Err(Refusal::new(Reason::Overloaded, message).with_retry_after(Duration::from_secs(1)))
    }
}

impl Ingress {
    /// Takes a token from the resync rate limiter.
    fn take_sync_token(&mut self, now: Duration) -> Answer<()> {
        self.syncs.take(now).map_err(|delay| {
            let limit = self.config.bounds.syncs_per_second;
            let message = format!("resyncs are limited to {limit} per second on this node");
            Refusal::new(Reason::Overloaded, message).with_retry_after(delay)
        })
    }
}

impl ShardMap {
    /// Returns the target of a call for a conversation, whose slot may have moved to another shard.
    pub(crate) fn target_for_conversation(&self, id: u64, epoch: u64, deadline: Option<Duration>) -> CallTarget {
        let (shard, since) = self.routes.home(id);
        CallTarget {
            shard,
            epoch,
            since,
            deadline,
        }
    }

    /// Returns the target of a call for a user.
    pub(crate) fn target_for_user(&self, id: u64, epoch: u64, deadline: Option<Duration>) -> CallTarget {
        CallTarget::new(self.routes.owner(id), epoch, deadline)
    }
}
