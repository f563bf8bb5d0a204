//! Runs a gateway's session registry: one event loop that owns the members, and one sender task per peer gateway. All
//! queues are bounded.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use chat_node::{Answer, Reason, Refusal};
use chat_state::env::{Clock, Streams};
use firedrill_proto::chat::v1::{RegistryBatch, RegistryEnvelope, RegistryStatus};
use tokio::sync::{mpsc, oneshot, watch};

use super::{GatewayConfig, config::SESSIONS_MAX, lock, registry_wire};
use crate::{
    client::EdgeClient,
    registry::{Envelope, Host, Member, MemberId, MemberOptions, Mode},
};

/// Maximum messages per batch. Batches are also limited to a quarter of the receiver's queue.
const BATCH_MAX: usize = 256;
/// Capacity of the outbound queue per peer. Excess messages are dropped.
const OUTBOUND_QUEUE_MAX: usize = 4096;
/// Timeout of one exchange with a peer.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between heartbeats to an idle peer.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
/// Retry interval after a failed exchange.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How long a naive-mode registry stays unresponsive after its queue overflows.
const OVERFLOW_BLACKOUT: Duration = Duration::from_millis(150);
/// Maximum batch size in bytes. A very large full state exceeds it, which limits the naive mode.
pub(super) const BATCH_BYTES_MAX: usize = 16 << 20;
/// Full session-set copies that each member may process per round. This limits the registry's CPU use.
const COPIES_PER_ROUND: i64 = 80;
/// Maximum number of missed rounds that a delayed loop makes up for.
const ROUNDS_LATE_MAX: u128 = 20;
/// Retry delay for callers while the registry is behind.
const RETRY_FULL: Duration = Duration::from_millis(200);

enum Command {
    Open(u64, oneshot::Sender<bool>),
    Batch(Vec<Envelope>),
    Link(usize, bool),
}

/// Handle to a gateway's registry loop. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Registry {
    commands: mpsc::Sender<Command>,
    /// Ended sessions. Opening a session reserves a slot in this channel, because `Drop` cannot wait.
    ends: mpsc::Sender<u64>,
    snapshot: Arc<Mutex<RegistryStatus>>,
    dropped: Arc<AtomicU64>,
    waiting: Arc<Backlog>,
    /// Time until which the registry is unresponsive after an overflow.
    blackout_until: Arc<watch::Sender<Duration>>,
    clock: Clock,
    mode: Mode,
    queue_max: usize,
}

/// Counts of unprocessed messages.
#[derive(Debug, Default)]
struct Backlog {
    /// Messages in the channel to the loop.
    in_channel: AtomicUsize,
    /// Messages in the host's queue.
    queued: AtomicUsize,
}

impl Backlog {
    fn all(&self) -> usize {
        self.in_channel.load(Ordering::Relaxed) + self.queued.load(Ordering::Relaxed)
    }
}

/// The queue overflowed, so the registry appears dead to its peers.
#[derive(Debug)]
pub(super) struct QueueOverflow;

/// Keeps a session registered until dropped.
#[derive(Debug)]
pub(super) struct SessionGuard {
    session: u64,
    end: Option<mpsc::OwnedPermit<u64>>,
}

impl Drop for SessionGuard {
    fn drop(&mut self) {
        if let Some(end) = self.end.take() {
            end.send(self.session);
        }
    }
}

impl Registry {
    /// Starts the registry for the gateway in `config`. Must be called on a tokio runtime, and runs until that shuts
    /// down.
    pub(super) fn start(config: &GatewayConfig, incarnation: u64, clock: &Clock) -> Self {
        let gateway_names = config.gateway_names();
        let streams = Streams::new(config.seed);
        let all_members: Vec<MemberId> = (0..gateway_names.len())
            .flat_map(|gateway_index| config.members_of(gateway_index))
            .collect();
        let own = gateway_names.iter().position(|name| *name == config.name).unwrap_or(0);
        let members = config.members_of(own).into_iter().map(|id| {
            let options = MemberOptions {
                mode: config.registry.mode,
                sessions_max: SESSIONS_MAX,
                ..MemberOptions::default()
            };
            let rng = streams.stream(&format!("{} member {id}", config.name));
            Member::new(id, all_members.iter().copied(), incarnation, options, rng)
        });
        let host = Host::new(members, config.registry.queue);
        let (commands, command_receiver) = mpsc::channel(config.registry.queue);
        let (ends, ended) = mpsc::channel(SESSIONS_MAX);
        let registry = Self {
            commands,
            ends,
            snapshot: Arc::default(),
            dropped: Arc::default(),
            waiting: Arc::default(),
            blackout_until: Arc::default(),
            clock: clock.clone(),
            mode: config.registry.mode,
            queue_max: config.registry.queue,
        };
        let mut senders = BTreeMap::new();
        for (gateway_index, name) in gateway_names.iter().enumerate() {
            let Some(address) = config.gateways.get(name).filter(|_| gateway_index != own) else {
                continue;
            };
            let (outbound_sender, outbound) = mpsc::channel(OUTBOUND_QUEUE_MAX);
            senders.insert(gateway_index, outbound_sender);
            let sender = PeerSender {
                gateway_index,
                from: config.name.clone(),
                address: address.clone(),
                link_events: registry.commands.clone(),
                clock: clock.clone(),
                blackout_until: registry.blackout_until.subscribe(),
                batch_max: (config.registry.queue / 4).clamp(1, BATCH_MAX),
            };
            tokio::spawn(crate::host::task(sender.run(outbound)));
        }
        let peers = (0..gateway_names.len())
            .map(|gateway_index| (gateway_index, config.members_of(gateway_index)))
            .collect();
        let event_loop = RegistryLoop {
            host,
            peers,
            senders,
            up: BTreeMap::new(),
            streams: BTreeMap::new(),
            snapshot: registry.snapshot.clone(),
            lost: registry.dropped.clone(),
            waiting: registry.waiting.clone(),
            copies: COPIES_PER_ROUND * i64::from(config.registry.members),
            copies_left: 0,
        };
        let round = Duration::from_millis(config.registry.round_ms);
        tokio::spawn(crate::host::task(event_loop.run(
            command_receiver,
            ended,
            round,
            clock.clone(),
        )));
        registry
    }

    /// Registers a session until the returned guard is dropped. The request queues behind inbound messages, so a storm
    /// blocks new sessions.
    ///
    /// # Errors
    /// Returns [`Reason::Overloaded`] if the queue is full or the session limit is reached.
    pub(super) async fn open(&self, session: u64) -> Answer<SessionGuard> {
        let full = |what| Err(Refusal::new(Reason::Overloaded, what).with_retry_after(RETRY_FULL));
        let Ok(end) = self.ends.clone().try_reserve_owned() else {
            return full("the session registry is at its session limit");
        };
        let (answer, opened) = oneshot::channel();
        if self.commands.try_send(Command::Open(session, answer)).is_err() {
            return full("the session registry is behind: its queue is full");
        }
        let registered = SessionGuard {
            session,
            end: Some(end),
        };
        match opened.await {
            Ok(true) => Ok(registered),
            _ => full("the session registry is at its session limit"),
        }
    }

    /// Checks that the registry is up to date, meaning that its queue is at most half full.
    ///
    /// # Errors
    /// Returns [`Reason::Overloaded`] with a retry delay.
    pub(super) fn check_up_to_date(&self) -> Answer<()> {
        let waiting = self.waiting.all();
        if waiting * 2 <= self.queue_max {
            return Ok(());
        }
        let why = format!("the session registry is behind: {waiting} messages are queued");
        Err(Refusal::new(Reason::Overloaded, why).with_retry_after(RETRY_FULL))
    }

    /// Enqueues a batch from another gateway and returns the number of dropped messages.
    ///
    /// # Errors
    /// In naive mode, fails if the batch does not fit. It is then dropped, and the registry is unresponsive for a
    /// while.
    pub(super) fn deliver(&self, batch: Vec<RegistryEnvelope>) -> Result<u64, QueueOverflow> {
        let batch = registry_wire::from_wire(batch);
        let count = batch.len();
        let fits = self.waiting.all() + count.max(1) <= self.queue_max;
        if self.mode.disconnects_on_overflow() {
            let now = self.clock.now();
            let in_blackout = *self.blackout_until.borrow() > now;
            if in_blackout || !fits {
                if !in_blackout {
                    self.blackout_until.send_replace(now + OVERFLOW_BLACKOUT);
                }
                self.dropped.fetch_add(count as u64, Ordering::Relaxed);
                return Err(QueueOverflow);
            }
        }
        if count == 0 {
            return Ok(0);
        }
        self.waiting.in_channel.fetch_add(count, Ordering::Relaxed);
        if self.commands.try_send(Command::Batch(batch)).is_ok() {
            return Ok(0);
        }
        self.waiting.in_channel.fetch_sub(count, Ordering::Relaxed);
        self.dropped.fetch_add(count as u64, Ordering::Relaxed);
        Ok(count as u64)
    }

    /// Returns the current status.
    pub(super) fn status(&self) -> RegistryStatus {
        let mut status = *lock(&self.snapshot);
        status.dropped += self.dropped.load(Ordering::Relaxed);
        status
    }
}

/// State of the event loop.
struct RegistryLoop {
    host: Host,
    peers: BTreeMap<usize, Vec<MemberId>>,
    senders: BTreeMap<usize, mpsc::Sender<Envelope>>,
    up: BTreeMap<usize, bool>,
    /// Number of streams per session. A reconnected device has two until its old stream is found dead.
    streams: BTreeMap<u64, u32>,
    snapshot: Arc<Mutex<RegistryStatus>>,
    lost: Arc<AtomicU64>,
    waiting: Arc<Backlog>,
    /// Budget of full copies per round. `copies_left` is what remains; a deficit carries over to the next round.
    copies: i64,
    copies_left: i64,
}

impl RegistryLoop {
    async fn run(
        mut self,
        mut command_receiver: mpsc::Receiver<Command>,
        mut ended: mpsc::Receiver<u64>,
        round: Duration,
        clock: Clock,
    ) {
        let mut next_round = clock.now() + round;
        loop {
            // Process one message at a time, and only when no command or round is due, so that a storm shows in the
            // bounded queue rather than in response times. The per-round budget keeps a storm from using up the CPU.
            let has_work = self.host.queue() > 0 && self.copies_left > 0;
            tokio::select! {
                biased;
                session = ended.recv() => match session {
                    Some(session) => self.end(session),
                    None => return,
                },
                () = clock.sleep_until(next_round) => {
                    self.host.tick();
                    let late = clock.now().saturating_sub(next_round).as_nanos() / round.as_nanos().max(1);
                    let rounds = i64::try_from(late.min(ROUNDS_LATE_MAX)).unwrap_or(0) + 1;
                    self.copies_left = self.copies_left.min(0) + self.copies * rounds;
                    next_round = clock.now() + round;
                }
                command = command_receiver.recv() => match command {
                    Some(command) => self.answer(command),
                    None => return,
                },
                () = std::future::ready(()), if has_work => {
                    let copies = self.host.process_next().unwrap_or_default();
                    self.copies_left -= i64::try_from(copies).unwrap_or(i64::MAX / 2);
                }
            }
            self.send();
            self.waiting.queued.store(self.host.queue(), Ordering::Relaxed);
            *lock(&self.snapshot) = RegistryStatus {
                peers_up: self.up.values().filter(|up| **up).count() as u64,
                ..self.host.status()
            };
        }
    }

    fn answer(&mut self, command: Command) {
        match command {
            Command::Open(session, answer) => {
                // A caller that has gone already sent its end, before the session was open, so end the session here.
                let opened = self.host.open(session);
                if opened {
                    *self.streams.entry(session).or_default() += 1;
                }
                if answer.send(opened).is_err() && opened {
                    self.end(session);
                }
            }
            Command::Batch(batch) => {
                let count = batch.len();
                for envelope in batch {
                    self.host.deliver(envelope);
                }
                self.waiting.queued.store(self.host.queue(), Ordering::Relaxed);
                self.waiting.in_channel.fetch_sub(count, Ordering::Relaxed);
            }
            Command::Link(gateway_index, up) => {
                self.up.insert(gateway_index, up);
                if let Some(members) = self.peers.get(&gateway_index) {
                    self.host.link(members, up);
                }
            }
        }
    }

    fn end(&mut self, session: u64) {
        let Some(streams) = self.streams.get_mut(&session) else {
            return;
        };
        *streams -= 1;
        if *streams == 0 {
            self.streams.remove(&session);
            self.host.end(session);
        }
    }

    fn send(&mut self) {
        for envelope in self.host.drain() {
            let gateway_index = self.peers.iter().find(|(_, members)| members.contains(&envelope.to));
            let sender = gateway_index.and_then(|(gateway_index, _)| self.senders.get(gateway_index));
            if sender.is_none_or(|sender| sender.try_send(envelope).is_err()) {
                self.lost.fetch_add(1, Ordering::Relaxed);
            }
        }
    }
}

/// Sends messages to one peer gateway and reports whether the link is up.
struct PeerSender {
    gateway_index: usize,
    from: String,
    address: String,
    link_events: mpsc::Sender<Command>,
    clock: Clock,
    /// Time until which this gateway is cut off from all peers after an overflow.
    blackout_until: watch::Receiver<Duration>,
    batch_max: usize,
}

impl PeerSender {
    async fn run(mut self, mut outbound: mpsc::Receiver<Envelope>) {
        let client = EdgeClient::new(&self.address, EXCHANGE_TIMEOUT / 2, EXCHANGE_TIMEOUT);
        let mut up = false;
        loop {
            let mut batch = Vec::new();
            tokio::select! {
                biased;
                count = outbound.recv_many(&mut batch, self.batch_max) => if count == 0 { return },
                lost = self.blackout_until.changed() => if lost.is_err() { return },
                () = self.clock.sleep(if up { HEARTBEAT_INTERVAL } else { RETRY_INTERVAL }) => {}
            }
            let request = RegistryBatch {
                from: self.from.clone(),
                envelopes: registry_wire::to_wire(&batch),
            };
            let in_blackout = *self.blackout_until.borrow_and_update() > self.clock.now();
            let reachable = !in_blackout && client.exchange(request).await.is_ok();
            if reachable != up {
                up = reachable;
                if !up {
                    // Drop the messages queued for the broken link.
                    while outbound.try_recv().is_ok() {}
                }
                // The loop always drains its channel, so this wait is bounded.
                if self
                    .link_events
                    .send(Command::Link(self.gateway_index, up))
                    .await
                    .is_err()
                {
                    return;
                }
            }
        }
    }
}
