//! Dispatches client and operator calls. Every limit is checked before anything is proposed.

use std::time::Duration;

use chat_state::chat::{Refused, validate};
use firedrill_proto::chat::v1::{
    AcknowledgeCommand, AcknowledgeResponse, Caller, FenceCommand, FenceRequest, GroupCommand, ImportContactsCommand,
    OpenSessionCommand, PostStoryCommand, ReceiptCommand, SendCommand, SendRequest, SignUpCommand, Story,
    command::Command,
};

use crate::{
    InjectedBug,
    admin::restore::is_restored_epoch,
    config::STREAMS_MAX,
    features::FeatureRead,
    protocol::Build,
    replication::{
        replicas::Replicas,
        shard::{PendingRead, Shard},
    },
    serving::{
        answer::{Answer, RETRY_BUSY, Reason, Refusal},
        api::ReplyTo,
        inbox::{Inbox, QueuedCall},
        requests::Request,
        waiters::Waiter,
    },
    startup::recover::no_quorum_timeout,
    state::Node,
    telemetry::entries::Parent,
};

/// Linearizable reads awaiting confirmation, per shard.
const READS_MAX: usize = 4096;
/// The lower limit for those that hold a chunk of a file.
const CHUNKS_MAX: usize = 256;

/// The target shard, route epoch and deadline of a call.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CallTarget {
    pub(crate) shard: u32,
    pub(crate) epoch: u64,
    /// Routes with an older epoch are stale. 0 means no lower bound.
    pub(crate) since: u64,
    pub(crate) deadline: Option<Duration>,
}

impl Node {
    /// Handles a call: replies at once, or registers it to wait for a proposal or a read.
    pub(crate) fn call(&mut self, queued: QueuedCall, inbox: &Inbox) {
        self.ingress.call_trace = queued.trace;
        let QueuedCall {
            mut request,
            to,
            deadline,
            protocol,
            ..
        } = queued;
        match self.validate(&mut request, deadline, protocol) {
            Ok((target, caller)) => self.dispatch(request, target, caller, to, inbox),
            Err(refusal) => self.ingress.refuse(to, refusal),
        }
        self.ingress.call_trace = None;
    }

    /// Checks a request's fields. Returns its target and its caller, which is zero if it has none.
    fn validate(
        &self,
        request: &mut Request,
        deadline: Option<Duration>,
        protocol: u32,
    ) -> Answer<(CallTarget, Caller)> {
        let (routes, refusal) = (&self.shard_map.routes, |refused| self.shard_map.refusal_of(&refused));
        let (shard, since) = routes.locate(request.routing_key()).map_err(refusal)?;
        let epoch = request.epoch_mut().map_or(0, |epoch| *epoch);
        let (user, device, session) = request.caller_mut().map_or((0, 0, 0), |it| (it.0, it.1, *it.2));
        let shards = routes.shards();
        let own_device = || validate::own_device(user, device, shard, shards);
        let checked = match request {
            Request::OpenSession(it) => validate::open_session(it.user, it.device, shard, shards),
            Request::Acknowledge(_) | Request::Subscribe(_) | Request::UpdateReceipt(_) => own_device(),
            Request::ImportContacts(it) => own_device().and_then(|()| validate::import(&it.phones).map(drop)),
            Request::Send(it) if it.ttl_ms != 0 && !validate::TTL_MS.contains(&it.ttl_ms) => {
                let message = format!(
                    "a lifetime of {} ms is out of range: use one second to 31 days",
                    it.ttl_ms
                );
                return Err(Refusal::new(Reason::Invalid, message));
            }
            Request::Fence(it) => validate::fence(it.sessions.len()),
            Request::Send(_) if protocol >= 2 && self.config.versions.build == Build::SecondBad => {
                let message = "sending is broken in this build of protocol version 2";
                return Err(Refusal::new(Reason::BrokenBuild, message));
            }
            _ => Ok(()),
        };
        checked.map_err(refusal)?;
        Ok((
            CallTarget {
                shard,
                epoch,
                since,
                deadline,
            },
            Caller { user, device, session },
        ))
    }

    fn dispatch(&mut self, request: Request, target: CallTarget, caller: Caller, to: ReplyTo, inbox: &Inbox) {
        let (Caller { user, device, session }, (name, _)) = (caller, request.name_and_class());
        let command = match request {
            Request::SignUp(request) => Command::SignUp(SignUpCommand {
                phone: request.phone,
                verified: self.config.verification.required,
                code: request.code,
                monotonic_ms: self.proposer.monotonic_ms(),
            }),
            Request::OpenSession(request) => Command::OpenSession(OpenSessionCommand {
                user: request.user,
                device: request.device,
                client_nonce: request.client_nonce,
            }),
            Request::Acknowledge(request) => {
                let command = AcknowledgeCommand {
                    user,
                    device,
                    session,
                    sequence: request.sequence,
                };
                if let Some(acknowledged) = self.record_keepalive(target, &command) {
                    return to.send(Ok(AcknowledgeResponse { acknowledged }));
                }
                Command::Acknowledge(command)
            }
            Request::UpdateReceipt(request) => Command::Receipt(ReceiptCommand {
                user,
                device,
                session,
                conversation: request.conversation,
                delivered: request.delivered,
                read: request.read,
            }),
            Request::ImportContacts(request) => Command::ImportContacts(ImportContactsCommand {
                user,
                device,
                session,
                phones: request.phones,
            }),
            Request::ChangeGroup(request) => {
                let command = GroupCommand {
                    actor: user,
                    device,
                    session,
                    client_id: request.client_id,
                    kind: request.kind,
                    conversation: request.group,
                    users: request.users,
                    open: request.open,
                    newest_session: self.replicas.newest_session(&caller, &self.shard_map),
                };
                if let Err(refused) = validate::change_group(&command, self.shard_map.routes.shards()) {
                    return self.ingress.refuse(to, self.shard_map.refusal_of(&refused));
                }
                Command::ChangeGroup(command)
            }
            Request::Fence(FenceRequest { sessions, .. }) => Command::Fence(FenceCommand { sessions }),
            Request::SetPins(request) => Command::SetPins(request),
            Request::PublishKeys(request) => Command::PublishKeys(request),
            Request::ClaimKey(request) => Command::ClaimKey(request),
            Request::CreateFile(request) => Command::CreateFile(request),
            Request::DeleteFile(request) => Command::DeleteFile(request),
            Request::PostStory(request) => match self.expiry_after(validate::STORY_MS, target) {
                Ok(expires_ms) => Command::PostStory(PostStoryCommand {
                    caller: request.caller,
                    story: Some(Story {
                        id: request.id,
                        body: request.body,
                        expires_ms,
                    }),
                }),
                Err(refusal) => return self.ingress.refuse(to, refusal),
            },
            Request::Pins(_) => return self.read_feature(target, caller, FeatureRead::Pins, to),
            Request::Stories(it) => return self.read_feature(target, caller, FeatureRead::Stories(it.user), to),
            Request::WriteFile(it) => return self.read_feature(target, caller, FeatureRead::WriteFile(it), to),
            Request::ReadFile(it) => return self.read_feature(target, caller, FeatureRead::ReadFile(it), to),
            Request::Send(request) => return self.send(request, target, caller, to),
            Request::RequestCode(request) => return self.request_code(request.phone, target, to),
            Request::Open(request) => return self.open_app(request, target, to),
            Request::Subscribe(request) => return self.read(target, caller, PendingRead::Subscribe(request, to)),
            Request::Presence(request) => return self.read(target, caller, PendingRead::Presence(request, to)),
            Request::Contacts(request) => return self.read(target, caller, PendingRead::Contacts(request, to)),
            Request::Audit(request) => return self.read(target, caller, PendingRead::Audit(request, to)),
            Request::History(request) => match self.replicas.stale_history(&request, &self.shard_map) {
                Some(answer) => return to.send(answer),
                None => return self.read(target, caller, PendingRead::History(request, to)),
            },
            Request::Routes(_) => return to.send(Ok(self.replicas.routes_response(&self.shard_map))),
            Request::Status(_) => return to.send(Ok(self.status(inbox))),
            Request::SetVerification(request) => return to.send(Ok(self.ingress.set_verification(&request))),
            Request::StartOperation(request) => return self.start_operation(request, to),
            Request::Digest(request) => return self.digest(&request, to),
            Request::AbortOperation(request) => match &mut self.replicas.placement {
                Some(placement) => return placement.abort(request, to),
                None => return self.ingress.refuse(to, self.shard_map.not_placement_member()),
            },
            Request::TransferLeader(request) => {
                let answer = self.transfer(&request, target);
                return self.ingress.answer(to, answer);
            }
            Request::RampLogins(request) => {
                let answer = self.ingress.ramp_logins(&request);
                return self.ingress.answer(to, answer);
            }
            Request::Backup(request) => {
                let answer = self.backups.handle(&request, &self.replicas, &self.shard_map);
                return self.ingress.answer(to, answer);
            }
        };
        self.propose(target, command, Waiter::Client(name, to));
    }

    fn read_feature(&mut self, target: CallTarget, caller: Caller, read: FeatureRead, to: ReplyTo) {
        let waiting = self.replicas.shards.get(&target.shard).map_or(0, Shard::reads);
        if waiting >= CHUNKS_MAX && matches!(read, FeatureRead::WriteFile(_) | FeatureRead::ReadFile(_)) {
            let message = format!("{waiting} reads are already pending on shard {}", target.shard);
            return self.ingress.refuse(
                to,
                Refusal::new(Reason::Overloaded, message).with_retry_after(RETRY_BUSY),
            );
        }
        self.read(target, caller, PendingRead::Feature((caller, read), to));
    }

    /// Queues a linearizable read.
    fn read(&mut self, target: CallTarget, caller: Caller, read: PendingRead) {
        let admitted = self.admit(target, false).and_then(|()| match read {
            PendingRead::Subscribe(..) => self.replicas.check_stream_limit(),
            // These shards may not hold the account, so they cannot tell that a session was replaced.
            PendingRead::History(..) | PendingRead::Presence(..) | PendingRead::Feature(..)
                if caller.session < self.replicas.newest_session(&caller, &self.shard_map) =>
            {
                let session = caller.session;
                Err(self.shard_map.refusal_of(&Refused::SessionEnded { session }))
            }
            _ => Ok(()),
        });
        match admitted {
            Ok(()) => self.replicas.read(target.shard, read),
            Err(refusal) => {
                self.ingress.refused += 1;
                read.refuse(refusal);
            }
        }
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

    pub(crate) fn propose(&mut self, target: CallTarget, command: Command, waiting: Waiter) {
        if self.config.protections.deadlines && waiting.is_gone() {
            return;
        }
        if let Err(refusal) = self.admit(target, true) {
            self.ingress.refused += 1;
            return waiting.refuse(refusal);
        }
        let command = self.proposer.command(command);
        if let Some(shard) = self.replicas.shards.get_mut(&target.shard) {
            let parent = self.ingress.call_trace.map(|context| Parent { context, message: None });
            shard.propose_traced(command, waiting, parent.as_slice());
        }
    }

    fn send(&mut self, request: SendRequest, target: CallTarget, caller: Caller, to: ReplyTo) {
        let expires_ms = match (request.ttl_ms > 0).then(|| self.expiry_after(request.ttl_ms, target)) {
            None => 0,
            Some(Ok(at)) => at,
            Some(Err(refusal)) => return self.ingress.refuse(to, refusal),
        };
        let command = SendCommand {
            expires_ms,
            sender: request.sender,
            device: request.device,
            session: request.session,
            recipient: request.recipient,
            client_id: request.client_id,
            body: request.body,
            group: request.group,
            newest_session: self.replicas.newest_session(&caller, &self.shard_map),
        };
        if let Err(refused) = validate::send(&command, self.shard_map.routes.shards()) {
            return self.ingress.refuse(to, self.shard_map.refusal_of(&refused));
        }
        if self.bugs.stays_down(target.shard) {
            let down = Refusal::new(Reason::Overloaded, "injected bug: the shard stays down");
            return self.ingress.refuse(to, down);
        }
        let waiting = if self.config.inject_bug.has(InjectedBug::AckBeforeDurable) && self.admit(target, true).is_ok() {
            self.replicas.answer_early(target.shard, &command, to);
            Waiter::AlreadyAnswered
        } else {
            Waiter::Client("send", to)
        };
        self.propose(target, Command::Send(command), waiting);
    }
}

impl Replicas {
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
