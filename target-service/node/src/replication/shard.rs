//! One shard on this node: its Raft replica, its state machine, and its pending proposals and reads.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use chat_state::{
    chat::{self, Applied, ChatError, DigestBuilder, Machine, Refused, Reply, validate},
    consensus::{Read, Replica},
};
use firedrill_proto::chat::v1::{
    AcceptOutboxCommand, AcknowledgeCommand, AuditRequest, Caller, Command, ContactsRequest, ContactsResponse,
    HistoryRequest, OpenRequest, OpenResponse, OutboxAck, OutboxBatch, PresenceRequest, PresenceResponse, ShardStatus,
    StoredMessage, SubscribeRequest, TraceTag, TrimOutboxCommand, TrimOutboxesCommand, command, peer_message::Message,
};
use prost::Message as _;
use rand_chacha::ChaCha8Rng;

use crate::{
    admin::{comparison_state::Comparison, handoff_pacer::HandoffPacer},
    config::{NodeConfig, RESEND_AFTER},
    features::{FeatureRead, files::FileStore},
    replication::{
        catch_up::CatchUp,
        digest_queue::Digests,
        failover::Failover,
        net::Net,
        outbox::{BatchAction, Intake, Outbox},
        transfer_state::LeaderTransfer,
    },
    serving::{
        answer::{RETRY_BUSY, Reason, Refusal},
        api::{ReplyTo, Response, Subscription},
        streams::{DeviceKey, Streams},
        waiters::{Waiter, reason_of},
    },
    snapshots::{SnapshotStore, StagedSnapshot},
    telemetry::{
        entries::{EntryTraces, Parent},
        messages::parents_of,
        span::Span,
    },
};

/// Interval between heartbeats on a device's stream.
const STREAM_HEARTBEAT: Duration = Duration::from_secs(1);
/// Events queued in one device's stream before pushing pauses.
const STREAM_QUEUE_MAX: usize = 64;
/// Items in one outbox batch.
const OUTBOX_BATCH_MAX: usize = 128;

/// Bytes of state processed per tick. This takes a few milliseconds at most, and exceeds what is sent in one tick.
pub(crate) const SNAPSHOT_STEP_BYTES: usize = 512 << 10;

/// A pending proposal.
#[derive(Debug)]
pub(crate) struct Pending {
    pub(crate) ticket: u64,
    pub(crate) waiting: Waiter,
    /// One for each trace that the proposal is part of.
    spans: Vec<Span>,
}

impl Pending {
    /// Fails a proposal whose entry was not seen to commit.
    pub(crate) fn refuse(self, refusal: Refusal) {
        for span in self.spans {
            span.fail(refusal.reason.as_str(), &refusal.message);
        }
        self.waiting.refuse(refusal);
    }
}

/// A request waiting for a linearizable read.
#[derive(Debug)]
pub(crate) enum PendingRead {
    History(HistoryRequest, ReplyTo),
    Subscribe(SubscribeRequest, ReplyTo),
    Presence(PresenceRequest, ReplyTo),
    /// Includes the time at which it falls back to local state.
    Open(OpenRequest, ReplyTo, Duration),
    Contacts(ContactsRequest, ReplyTo),
    Audit(AuditRequest, ReplyTo),
    Feature((Caller, FeatureRead), ReplyTo),
    Heartbeat(DeviceKey, u64),
}

impl PendingRead {
    fn is_gone(&self) -> bool {
        match self {
            Self::History(_, to)
            | Self::Subscribe(_, to)
            | Self::Open(_, to, _)
            | Self::Contacts(_, to)
            | Self::Audit(_, to)
            | Self::Feature(_, to)
            | Self::Presence(_, to) => to.is_closed(),
            Self::Heartbeat(..) => false,
        }
    }

    pub(crate) fn refuse(self, refusal: Refusal) {
        match self {
            Self::History(_, to)
            | Self::Subscribe(_, to)
            | Self::Open(_, to, _)
            | Self::Contacts(_, to)
            | Self::Audit(_, to)
            | Self::Feature(_, to)
            | Self::Presence(_, to) => to.refuse(refusal),
            Self::Heartbeat(..) => {}
        }
    }
}

/// One shard.
#[derive(Debug)]
pub(crate) struct Shard {
    pub(crate) id: u32,
    pub(crate) replica: Replica,
    pub(crate) machine: Machine,
    /// The term in which this replica leads, as of the last [`Shard::observe`].
    pub(crate) leader_term: Option<u64>,
    /// Pending proposals by log index.
    pub(crate) pending: BTreeMap<u64, Pending>,
    pub(crate) traces: EntryTraces,
    pub(crate) transfer: LeaderTransfer,
    reads_waiting: Vec<PendingRead>,
    reads_requested: BTreeMap<u64, Vec<PendingRead>>,
    reads_confirmed: VecDeque<(u64, Vec<PendingRead>)>,
    next_read: u64,
    pub(crate) streams: Streams,
    pub(crate) files: FileStore,
    pub(crate) outbox: Outbox,
    intake: BTreeMap<u32, Intake>,
    pub(crate) failover: Failover,
    /// The index of the last durable checkpoint.
    pub(crate) checkpointed: u64,
    /// Bytes of the entries applied since then.
    pub(crate) applied_bytes: u64,
    /// Snapshots written for followers.
    pub(crate) snapshots: SnapshotStore,
    /// Pending digest requests.
    pub(crate) digests: Digests,
    /// This replica's side of a state comparison between the leader and a new replica.
    pub(crate) comparison: Option<Comparison>,
    /// A snapshot received from the leader. Raft installs it in this loop iteration or it is dropped.
    pub(crate) staged_snapshot: Option<StagedSnapshot>,
    /// Since when no leader has been known.
    pub(crate) leaderless_since: Option<Duration>,
    /// Progress of a new replica. Leader only.
    pub(crate) catch_up: Option<CatchUp>,
    pub(crate) epoch: u64,
    /// Progress of a slot handoff. Leader only.
    pub(crate) handoff_pacer: HandoffPacer,
    /// The cluster move that froze this shard, and the digest of the frozen state.
    pub(crate) frozen_digest: Option<(u64, u64)>,
    /// The same, while the digest is being computed.
    pub(crate) frozen_hasher: Option<(u64, Box<DigestBuilder>)>,
    shards: u32,
    pub(crate) predicted: BTreeMap<u64, u64>,
}

impl Shard {
    pub(crate) fn new(
        id: u32,
        replica: Replica,
        machine: Machine,
        config: &NodeConfig,
        epoch: u64,
        rng: ChaCha8Rng,
    ) -> Self {
        let presence = Duration::from_millis(config.timing.presence_ms);
        let streams = Streams::new(id, STREAM_QUEUE_MAX, STREAM_HEARTBEAT, presence, rng);
        let streams = streams.with_bugs(config.inject_bug);
        Self {
            id,
            checkpointed: machine.applied().0,
            replica,
            machine,
            leader_term: None,
            snapshots: SnapshotStore::default(),
            digests: Digests::default(),
            comparison: None,
            staged_snapshot: None,
            pending: BTreeMap::new(),
            traces: EntryTraces::new(id),
            transfer: LeaderTransfer::new(Duration::from_millis(config.timing.election_ms_max)),
            reads_waiting: Vec::new(),
            reads_requested: BTreeMap::new(),
            reads_confirmed: VecDeque::new(),
            next_read: 0,
            files: FileStore::new(id, config),
            streams,
            outbox: Outbox::new(
                id,
                OUTBOX_BATCH_MAX,
                config.protections.fanout.then_some(config.bounds.outbox_bytes),
                RESEND_AFTER,
            ),
            intake: BTreeMap::new(),
            failover: Failover::default(),
            applied_bytes: 0,
            leaderless_since: Some(Duration::ZERO),
            catch_up: None,
            epoch,
            handoff_pacer: HandoffPacer::default(),
            frozen_digest: None,
            frozen_hasher: None,
            shards: config.shards,
            predicted: BTreeMap::new(),
        }
    }

    /// Returns a refusal with this shard's routing hints.
    pub(crate) fn refusal(&self, reason: Reason, message: impl Into<String>) -> Refusal {
        Refusal {
            shard: Some(self.id),
            leader: Some(self.replica.leader()).filter(|leader| *leader != 0),
            term: self.replica.term(),
            epoch: self.epoch,
            ..Refusal::new(reason, message)
        }
    }

    /// Proposes a command. If that fails, the call is rejected, or held during a leader transfer.
    pub(crate) fn propose(&mut self, command: Command, waiting: Waiter) {
        self.propose_traced(command, waiting, &[]);
    }

    /// Like [`Shard::propose`], and records the replication under each of `parents`.
    pub(crate) fn propose_traced(&mut self, command: Command, waiting: Waiter, parents: &[Parent]) {
        let ticket = command.ticket;
        match self.replica.propose(command.encode_to_vec().into()) {
            Some(index) => {
                let spans = self
                    .traces
                    .proposed((index, self.replica.term()), waiting.kind(), parents);
                let pending = Pending { ticket, waiting, spans };
                if let Some(earlier) = self.pending.insert(index, pending) {
                    // The earlier proposal is from a past term and can no longer commit at this index.
                    let lost = self.refusal(Reason::Maybe, "the proposal was overwritten by another one");
                    earlier.refuse(lost);
                }
            }
            None if !self.replica.is_leader() || self.replica.is_transferring() => {
                if let Err(waiting) = self.hold(command, waiting, parents) {
                    let refusal = self.refusal(Reason::NotLeader, "leadership is being transferred");
                    waiting.refuse(
                        Refusal {
                            leader: None,
                            ..refusal
                        }
                        .with_retry_after(Duration::from_millis(20)),
                    );
                }
            }
            None => {
                let full = self.refusal(Reason::Overloaded, "too many bytes of uncommitted proposals");
                waiting.refuse(full.with_retry_after(RETRY_BUSY));
            }
        }
    }

    pub(crate) fn read(&mut self, wait: PendingRead) {
        self.reads_waiting.push(wait);
    }

    /// Returns the number of unconfirmed reads, including stream heartbeats.
    pub(crate) fn reads(&self) -> usize {
        self.reads_waiting.len() + self.reads_requested.values().map(Vec::len).sum::<usize>()
    }

    /// Returns whether a read index should be requested.
    pub(crate) fn wants_read(&self) -> bool {
        !self.reads_waiting.is_empty() && self.replica.can_read()
    }

    /// Requests one read index for all waiting reads, so that they share a heartbeat round.
    pub(crate) fn request_read_index(&mut self) {
        if self.wants_read() {
            self.next_read += 1;
            let waiting = std::mem::take(&mut self.reads_waiting);
            self.reads_requested.insert(self.next_read, waiting);
            self.replica.read_index(self.next_read);
        }
    }

    pub(crate) fn on_read_confirmed(&mut self, read: Read) {
        if let Some(waiting) = self.reads_requested.remove(&read.context) {
            self.reads_confirmed.push_back((read.index, waiting));
        }
    }

    /// Drops reads whose callers have gone away.
    pub(crate) fn sweep_reads(&mut self) {
        self.reads_waiting.retain(|wait| !wait.is_gone());
        for requested in self.reads_requested.values_mut() {
            requested.retain(|wait| !wait.is_gone());
        }
    }

    /// Serves confirmed reads whose index is applied.
    /// `agreed_ms` is the time by which messages expire. Reads that need more than the state go to `serve_feature`.
    pub(crate) fn serve_reads(
        &mut self,
        now: Duration,
        agreed_ms: Option<u64>,
        mut serve_feature: impl FnMut(&mut Self, Caller, FeatureRead, ReplyTo) -> Result<(), ChatError>,
    ) -> Result<(), ChatError> {
        let first_expiry = |page: &[StoredMessage]| {
            page.iter()
                .filter(|it| it.expires_ms > 0 && !it.body.is_empty())
                .map(|it| it.expires_ms)
                .min()
        };
        let applied = self.machine.applied().0;
        while let Some((index, _)) = self.reads_confirmed.front()
            && *index <= applied
            && let Some((_, waiting)) = self.reads_confirmed.pop_front()
        {
            for wait in waiting {
                if self.machine.retired() != 0 {
                    wait.refuse(self.retired_refusal());
                    continue;
                }
                match wait {
                    PendingRead::History(request, to) => {
                        let (after, limit) = (request.after, request.limit as usize);
                        let limit = if limit == 0 { validate::QUERY_ITEMS_MAX } else { limit };
                        let page = self.machine.history_of(&HistoryRequest { after, ..request }, limit)?;
                        to.send(
                            self.to_answer(page)
                                .and_then(|it| self.unless_due(first_expiry(&it.messages), agreed_ms, it)),
                        );
                    }
                    PendingRead::Subscribe(request, to) => {
                        to.respond(self.subscribe(&request, now)?.map(Response::Stream))
                    }
                    PendingRead::Open(request, to, _) => {
                        let page = self
                            .threads(&request)?
                            .map(|page| OpenResponse { current: true, ..page });
                        to.send(self.to_answer(page));
                    }
                    PendingRead::Contacts(request, to) => {
                        let it = request.caller.unwrap_or_default();
                        let found = self.machine.contacts(it.user, it.device, it.session, &request.after)?;
                        let found = found.map(|contacts| ContactsResponse { contacts });
                        to.send(self.to_answer(found));
                    }
                    PendingRead::Audit(request, to) => {
                        let limit = request.limit as usize;
                        let limit = if limit == 0 { validate::QUERY_ITEMS_MAX } else { limit };
                        let page = match self.machine.owns(request.conversation)? {
                            Ok(()) => Ok(self.machine.audit(request.conversation, request.after, limit)?),
                            Err(refused) => Err(refused),
                        };
                        to.send(
                            self.to_answer(page)
                                .and_then(|it| self.unless_due(first_expiry(&it.messages), agreed_ms, it)),
                        );
                    }
                    PendingRead::Feature((it, read), to) => {
                        match self.to_answer(self.machine.authorize_query(it.user, it.device, it.session)?) {
                            Ok(()) => serve_feature(self, it, read, to)?,
                            Err(refusal) => to.refuse(refusal),
                        }
                    }
                    PendingRead::Presence(request, to) => to.send(self.presence(&request, now)?),
                    PendingRead::Heartbeat(device, session) => {
                        self.streams.send_heartbeat(device, session, &self.machine)?
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns the refusal used while the shard is frozen for a cluster move.
    pub(crate) fn retired_refusal(&self) -> Refusal {
        let refused = Refused::Retired;
        self.refusal(reason_of(&refused), refused.to_string())
            .with_retry_after(RETRY_BUSY)
    }

    fn to_answer<T>(&self, answer: Result<T, Refused>) -> Result<T, Refusal> {
        answer.map_err(|refused| {
            let refusal = self.refusal(reason_of(&refused), refused.to_string());
            match refused {
                Refused::Moving { .. } => refusal.with_retry_after(RETRY_BUSY),
                _ => refusal,
            }
        })
    }

    fn threads(&self, request: &OpenRequest) -> Result<Result<OpenResponse, Refused>, ChatError> {
        let it = request.caller.unwrap_or_default();
        self.machine.threads(it.user, it.device, it.session, request.after)
    }

    /// Serves `Open` from local state, marked as not current. A newly opened session may not be applied here yet, in
    /// which case the caller must try another node.
    pub(crate) fn open_stale(&self, request: &OpenRequest, to: ReplyTo) {
        let page = match self.threads(request) {
            _ if self.machine.retired() != 0 => Err(self.retired_refusal()),
            _ if self.machine.awaits_generation() => {
                Err(self.refusal(Reason::NotLeader, "the shard was restored and is still starting"))
            }
            Ok(Ok(page)) => Ok(page),
            Ok(Err(refused)) => {
                let message = format!("no linearizable read is possible here, and the local read failed: {refused}");
                Err(self.refusal(Reason::NotLeader, message))
            }
            Err(error) => Err(self.refusal(Reason::NotLeader, format!("failed to read the state: {error}"))),
        };
        to.send(page);
    }

    /// Serves timed-out `Open` requests from local state.
    pub(crate) fn serve_overdue_opens(&mut self, now: Duration) {
        let overdue = |wait: &mut PendingRead| matches!(wait, PendingRead::Open(_, _, until) if *until <= now);
        let mut late: Vec<_> = self.reads_waiting.extract_if(.., overdue).collect();
        for requested in self.reads_requested.values_mut() {
            late.extend(requested.extract_if(.., overdue));
        }
        self.answer_stale(late);
    }

    fn answer_stale(&self, late: Vec<PendingRead>) {
        for wait in late {
            if let PendingRead::Open(request, to, _) = wait {
                self.open_stale(&request, to);
            }
        }
    }

    fn subscribe(
        &mut self,
        request: &SubscribeRequest,
        now: Duration,
    ) -> Result<Result<Subscription, Refusal>, ChatError> {
        let device = (request.user, request.device);
        let state = match self
            .machine
            .check_session(request.user, request.device, request.session)?
        {
            Ok(state) => state,
            Err(refused) => return Ok(Err(self.refusal(reason_of(&refused), refused.to_string()))),
        };
        if request.incarnation != 0 && request.incarnation != state.incarnation {
            let (theirs, ours) = (request.incarnation, state.incarnation);
            let message = format!("the cursor has incarnation {theirs}, but the stream has {ours}: resync required");
            return Ok(Err(self.refusal(Reason::Resync, message)));
        }
        if request.after < state.acknowledged {
            let (theirs, ours) = (request.after, state.acknowledged);
            let message = format!(
                "the cursor is {theirs}, but entries up to {ours} were acknowledged and deleted: resync required"
            );
            return Ok(Err(self.refusal(Reason::Resync, message)));
        }
        if request.after > state.last_sequence {
            let (theirs, ours) = (request.after, state.last_sequence);
            let message = format!("the cursor is {theirs}, but the stream ends at {ours}: resync required");
            return Ok(Err(self.refusal(Reason::Resync, message)));
        }
        let replaced = self.refusal(Reason::SessionEnded, "replaced by a newer stream of this device");
        let subscription = self.streams.open(device, request.session, request.after, replaced, now);
        self.streams.apply_open_bugs(device, state.incarnation);
        self.streams.push(device, &self.machine)?;
        Ok(Ok(subscription))
    }

    /// Records device activity. Returns the acknowledged sequence if `command` does not advance it.
    pub(crate) fn record_activity(&mut self, command: &AcknowledgeCommand, now: Duration) -> Option<u64> {
        let session = self
            .machine
            .check_session(command.user, command.device, command.session);
        // A database error will surface when the command is applied.
        let state = session.ok()?.ok()?;
        self.streams.record_activity((command.user, command.device), now);
        (command.sequence <= state.acknowledged).then_some(state.acknowledged)
    }

    fn presence(
        &self,
        request: &PresenceRequest,
        now: Duration,
    ) -> Result<Result<PresenceResponse, Refusal>, ChatError> {
        let (user, it) = (request.user, request.caller.unwrap_or_default());
        if let Err(refused) = self.machine.authorize_query(it.user, it.device, it.session)? {
            return Ok(Err(self.refusal(reason_of(&refused), refused.to_string())));
        }
        let Some(devices) = self.machine.devices(user)? else {
            let refused = Refused::NoSuchUser { user };
            return Ok(Err(self.refusal(reason_of(&refused), refused.to_string())));
        };
        let devices = devices
            .into_iter()
            .map(|(device, state)| self.streams.presence((user, device), state, now));
        Ok(Ok(PresenceResponse {
            devices: devices.collect(),
        }))
    }

    /// Replies to waiters and updates streams after a batch of entries was applied.
    pub(crate) fn after_apply(&mut self, applied: Applied, net: &mut Net, now: Duration) -> Result<(), ChatError> {
        if applied.freed_capacity {
            self.intake.values_mut().for_each(Intake::note_space_freed);
        }
        for outcome in applied.outcomes {
            let Some(pending) = self.pending.remove(&outcome.index) else {
                continue;
            };
            if outcome.proposer != net.me() || outcome.ticket != pending.ticket {
                // Another leader's entry took this index. Ours cannot commit here, but a copy of it may commit
                // elsewhere.
                let lost = self.refusal(Reason::Maybe, "the proposal was overwritten by another leader's entry");
                pending.refuse(lost);
                continue;
            }
            pending.spans.into_iter().for_each(Span::end);
            match (pending.waiting, outcome.reply) {
                (Waiter::Accept { from_shard, through }, reply) => {
                    self.accepted((from_shard, through), &reply, net, now)?;
                }
                (Waiter::Trim { to_shard }, reply) => {
                    let through = match reply {
                        Reply::Trimmed { through, .. } => Some(through),
                        _ => None,
                    };
                    self.outbox.trimmed(to_shard, through, now);
                }
                (Waiter::TrimAll { to_shards }, reply) => {
                    let trimmed = match reply {
                        Reply::TrimmedAll(trimmed) => trimmed,
                        _ => BTreeMap::new(),
                    };
                    for to_shard in to_shards {
                        self.outbox.trimmed(to_shard, trimmed.get(&to_shard).copied(), now);
                    }
                }
                (Waiter::Version | Waiter::Generation | Waiter::Slots | Waiter::Compare | Waiter::Retire, _) => {}
                (waiting, reply) => {
                    let template = self.refusal(Reason::Maybe, "");
                    waiting.answer(reply, |reason, message| Refusal {
                        reason,
                        message,
                        ..template
                    });
                }
            }
        }
        for session in applied.ended_sessions {
            let ended = self.refusal(
                Reason::SessionEnded,
                format!("session {session} has ended: open a new one"),
            );
            self.streams.end_session(session, ended);
        }
        for device in applied.left_behind {
            let state = self.machine.device_state(device.0, device.1)?;
            let message = "the user's log was full and this device's next entries were dropped: resync required";
            let behind = self.refusal(Reason::Resync, message);
            self.streams
                .end_if_behind(device, state.map_or(0, |it| it.acknowledged), behind);
        }
        for user in applied.delivered {
            self.streams.push_all(user, &self.machine)?;
        }
        Ok(())
    }

    /// Handles an outbox batch for this shard, which this node leads.
    pub(crate) fn receive_outbox_batch(
        &mut self,
        from_node: u64,
        batch: OutboxBatch,
        tags: &[TraceTag],
        make: impl FnOnce(command::Command) -> Command,
        net: &mut Net,
        now: Duration,
    ) -> Result<(), ChatError> {
        let from_shard = batch.from_shard;
        let misrouted =
            validate::outbox(from_shard, batch.items.len(), self.shards).is_err() || batch.to_shard != self.id;
        // After the freeze, undelivered items belong to the sender's copy.
        if misrouted || self.machine.retired() != 0 {
            return Ok(());
        }
        let accepted = self.machine.accepted_through(from_shard)?;
        let intake = self.intake.entry(from_shard).or_default();
        (intake.origin, intake.version) = (from_node, self.machine.version());
        match intake.decide(batch.items, accepted, self.outbox.bytes_max, now) {
            BatchAction::Wait => {}
            BatchAction::Acknowledge => self.acknowledge(from_shard, accepted, net),
            BatchAction::Propose(items) => {
                let through = items.last().map_or(0, |item| item.outbox_sequence);
                let parents = parents_of(&items, tags, from_node != net.me());
                let command = make(command::Command::AcceptOutbox(AcceptOutboxCommand {
                    from_shard,
                    items,
                }));
                let before = self.pending.len();
                self.propose_traced(command, Waiter::Accept { from_shard, through }, &parents);
                if self.pending.len() > before {
                    self.intake.entry(from_shard).or_default().proposed = through;
                }
            }
        }
        Ok(())
    }

    fn accepted(
        &mut self,
        (from_shard, through): (u32, u64),
        reply: &Reply,
        net: &mut Net,
        now: Duration,
    ) -> Result<(), ChatError> {
        let accepted = match reply {
            Reply::Accepted { through, .. } => *through,
            _ => self.machine.accepted_through(from_shard)?,
        };
        let intake = self.intake.entry(from_shard).or_default();
        if accepted < through {
            intake.mark_full(accepted, now);
        } else {
            intake.clear_full();
        }
        self.acknowledge(from_shard, accepted, net);
        Ok(())
    }

    fn acknowledge(&mut self, from_shard: u32, through: u64, net: &mut Net) {
        let origin = self.intake.get(&from_shard).map_or(0, |intake| intake.origin);
        let ack = OutboxAck {
            from_shard,
            to_shard: self.id,
            through,
        };
        net.send(origin, from_shard, Message::OutboxAck(ack));
    }

    /// Proposes the outbox trims that are due.
    pub(crate) fn trim(&mut self, now: Duration, mut make: impl FnMut(command::Command) -> Command) {
        if self.leader_term.is_none() {
            return;
        }
        let due = self.outbox.due_for_trim(now);
        if due.len() > 1 && self.machine.version() >= 2 {
            return self.trim_all(due, now, make);
        }
        for (to_shard, through) in due {
            let command = make(command::Command::TrimOutbox(TrimOutboxCommand { to_shard, through }));
            let before = self.pending.len();
            self.propose(command, Waiter::Trim { to_shard });
            if self.pending.len() == before {
                self.outbox.trimmed(to_shard, None, now);
            }
        }
    }

    /// Trims several outboxes with one entry. Requires protocol version 2.
    fn trim_all(&mut self, due: Vec<(u32, u64)>, now: Duration, mut make: impl FnMut(command::Command) -> Command) {
        let to_shards: Vec<u32> = due.iter().map(|(to_shard, _)| *to_shard).collect();
        let outboxes = due
            .into_iter()
            .map(|(to_shard, through)| TrimOutboxCommand { to_shard, through });
        let command = make(command::Command::TrimOutboxes(TrimOutboxesCommand {
            outboxes: outboxes.collect(),
        }));
        let before = self.pending.len();
        let waiting = Waiter::TrimAll {
            to_shards: to_shards.clone(),
        };
        self.propose(command, waiting);
        if self.pending.len() == before {
            for to_shard in to_shards {
                self.outbox.trimmed(to_shard, None, now);
            }
        }
    }

    /// Proposes a new generation after a restore, unless one is already pending.
    pub(crate) fn begin_generation(&mut self, make: impl FnOnce() -> Command) {
        let waits = |pending: &Pending| matches!(pending.waiting, Waiter::Generation);
        if self.leader_term.is_some() && self.machine.awaits_generation() && !self.pending.values().any(waits) {
            self.propose(make(), Waiter::Generation);
        }
    }

    /// Processes a gain or loss of leadership and notifies the affected callers. Returns whether there was one.
    pub(crate) fn observe(&mut self, now: Duration) -> Result<bool, ChatError> {
        if self.replica.leader() != 0 {
            self.leaderless_since = None;
        } else if self.leaderless_since.is_none() {
            self.leaderless_since = Some(now);
        }
        let leads = self.replica.is_leader().then(|| self.replica.term());
        if leads == self.leader_term {
            if leads.is_some() {
                self.track_transfer();
            }
            self.poll_transfer(now);
            return Ok(false);
        }
        if let Some(term) = self.leader_term.take() {
            tracing::info!(shard = self.id, term, now_term = self.replica.term(), "leadership lost");
            self.release_proposals(now);
            self.stop_leading();
        }
        self.poll_transfer(now);
        if let Some(term) = leads {
            self.track_transfer();
            tracing::info!(
                shard = self.id,
                term,
                index = self.replica.last_index(),
                "leadership won"
            );
            self.outbox.start(&self.machine, now)?;
            self.leader_term = leads;
        }
        Ok(true)
    }

    /// Fails all waiting callers because this node no longer holds the shard.
    pub(crate) fn step_down(&mut self) {
        self.refuse_proposals();
        self.reject_held_calls();
        self.stop_leading();
    }

    /// Clears leader-only state and ends reads and streams.
    fn stop_leading(&mut self) {
        self.catch_up = None;
        self.handoff_pacer = HandoffPacer::default();
        let not_leader = self.refusal(Reason::NotLeader, "leadership was lost");
        let requested = std::mem::take(&mut self.reads_requested).into_values().flatten();
        for wait in std::mem::take(&mut self.reads_waiting).into_iter().chain(requested) {
            match wait {
                PendingRead::Open(request, to, _) => self.open_stale(&request, to),
                wait => wait.refuse(not_leader.clone()),
            }
        }
        self.streams.end_all(&not_leader);
        self.files
            .refuse_writes(&self.refusal(Reason::Maybe, "leadership was lost"));
        self.outbox.stop();
        self.intake.clear();
        self.predicted.clear();
    }

    /// Returns the shard's status.
    pub(crate) fn status(&self) -> ShardStatus {
        let counts: chat::Counts = self.machine.counts();
        ShardStatus {
            shard: self.id,
            role: self.replica.role().into(),
            term: self.replica.term(),
            leader: self.replica.leader(),
            commit: self.replica.commit(),
            applied: self.machine.applied().0,
            last_index: self.replica.last_index(),
            first_index: self.replica.first_index(),
            voters: self.replica.voters(),
            outbox_backlog: counts.outbox_backlog,
            delivery_backlog: counts.delivery_backlog,
            accounts: counts.accounts,
            messages: counts.messages,
            checkpoint: self.checkpointed,
            log_bytes: self.replica.log_bytes(),
            version: self.machine.version(),
            retired: self.machine.retired(),
        }
    }
}
