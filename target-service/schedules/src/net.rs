//! Simulated network. Each directed pair of nodes is a link that can be delayed, lossy or cut.
//!
//! Links behave like TCP connections. Data arrives in order and stalls during a cut. After the heal, it either arrives
//! late or is lost, followed by a reconnect delay. When a process dies, reachable peers promptly see a connection
//! reset.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use chat_node::{NodeHandle, Observer, PLACEMENT};
use chat_state::env::{Clock, Transport};
use firedrill_proto::chat::v1::PeerMessage;
use prost::Message as _;
use rand::RngExt as _;
use rand_chacha::ChaCha8Rng;
use tokio::sync::Notify;
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    durability::DurabilityChecker,
    ownership::OwnershipChecker,
    raft_safety::{self, RaftSafetyChecker},
    trace::Trace,
};

/// Batches buffered on a stalled link. Later ones are dropped, as if the send queue were full.
const STALLED_MAX: usize = 256;

/// The simulated network. Clones share the same state.
#[derive(Clone)]
pub(crate) struct Network {
    inner: Arc<Inner>,
}

struct Inner {
    state: Mutex<State>,
    wake: Notify,
    clock: Clock,
    trace: Trace,
}

struct State {
    rng: ChaCha8Rng,
    nodes: BTreeMap<u64, LiveNode>,
    boots: u64,
    links: BTreeMap<(u64, u64), Link>,
    /// Scheduled events by time and serial number.
    due: BTreeMap<(Duration, u64), ScheduledEvent>,
    serial: u64,
    raft_safety: RaftSafetyChecker,
    durability: DurabilityChecker,
    ownership: OwnershipChecker,
    delay_us_max: u64,
    loss: f64,
    /// Adds unseeded randomness to delays, as a positive control for the determinism test.
    thread_rng: bool,
}

struct LiveNode {
    handle: NodeHandle,
    boot: u64,
}

#[derive(Default)]
struct Link {
    cut: bool,
    /// Latest scheduled arrival, which keeps delivery in order.
    last: Duration,
    /// Batches sent before this time are dropped.
    reconnected_at: Duration,
    stalled: VecDeque<Batch>,
}

struct Batch {
    to_boot: u64,
    messages: Vec<PeerMessage>,
}

enum ScheduledEvent {
    Deliver { from: u64, to: u64, batch: Batch },
    Reset { gone: u64, boot: u64, to: u64 },
}

impl Network {
    pub(crate) fn new(
        rng: ChaCha8Rng,
        clock: Clock,
        trace: Trace,
        thread_rng: bool,
        ownership: OwnershipChecker,
    ) -> Self {
        let state = State {
            rng,
            nodes: BTreeMap::new(),
            boots: 0,
            links: BTreeMap::new(),
            due: BTreeMap::new(),
            serial: 0,
            raft_safety: RaftSafetyChecker::default(),
            durability: DurabilityChecker::default(),
            ownership,
            delay_us_max: 2000,
            loss: 0.0,
            thread_rng,
        };
        let inner = Inner {
            state: Mutex::new(state),
            wake: Notify::new(),
            clock,
            trace,
        };
        Self { inner: Arc::new(inner) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.inner.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Calls `with` on the Raft safety checker.
    pub(crate) fn raft_safety<T>(&self, with: impl FnOnce(&mut RaftSafetyChecker) -> T) -> T {
        with(&mut self.state().raft_safety)
    }

    /// Calls `with` on the ownership checker.
    pub(crate) fn owners<T>(&self, with: impl FnOnce(&mut OwnershipChecker) -> T) -> T {
        with(&mut self.state().ownership)
    }

    /// Calls `with` on the durability checker.
    pub(crate) fn durability<T>(&self, with: impl FnOnce(&DurabilityChecker) -> T) -> T {
        with(&self.state().durability)
    }

    /// Registers a started node. Only a [`transport`](Self::transport) created after this call can send for it.
    pub(crate) fn up(&self, node: u64, handle: NodeHandle) {
        let mut state = self.state();
        state.boots += 1;
        let boot = state.boots;
        state.nodes.insert(node, LiveNode { handle, boot });
    }

    /// Returns an observer that passes nodes' consensus events to the checkers.
    pub(crate) fn observer(&self) -> Arc<dyn Observer> {
        Arc::new(self.clone())
    }

    /// Returns the transport of a running node.
    pub(crate) fn transport(&self, node: u64) -> Arc<dyn Transport> {
        let boot = self.state().nodes.get(&node).map_or(0, |up| up.boot);
        Arc::new(NodeTransport {
            network: self.clone(),
            node,
            boot,
        })
    }

    /// Returns the handle of a node, or `None` if it is down.
    pub(crate) fn handle(&self, node: u64) -> Option<NodeHandle> {
        self.state().nodes.get(&node).map(|up| up.handle.clone())
    }

    /// Marks a node as down. Messages in flight to it are lost, and reachable peers see a connection reset.
    pub(crate) fn down(&self, node: u64) {
        let now = self.inner.clock.now();
        let mut guard = self.state();
        let state = &mut *guard;
        let Some(up) = state.nodes.remove(&node) else { return };
        let peers: Vec<u64> = state.nodes.keys().copied().collect();
        for peer in peers {
            let cut = |a, b| state.links.get(&(a, b)).is_some_and(|l| l.cut);
            if !cut(node, peer) && !cut(peer, node) {
                let at = now + Duration::from_micros(state.rng.random_range(300..3000));
                state.push(
                    at,
                    ScheduledEvent::Reset {
                        gone: node,
                        boot: up.boot,
                        to: peer,
                    },
                );
            }
            // Peers back off before reconnecting to a dead node.
            let back_off = Duration::from_millis(state.rng.random_range(10..500));
            state.links.entry((peer, node)).or_default().reconnected_at = now + back_off;
        }
        drop(guard);
        self.inner.wake.notify_one();
    }

    /// Cuts the link from one node to another.
    pub(crate) fn cut(&self, from: u64, to: u64) {
        self.state().links.entry((from, to)).or_default().cut = true;
    }

    /// Heals all cuts and resets loss and delay.
    pub(crate) fn heal(&self) {
        let now = self.inner.clock.now();
        let mut guard = self.state();
        let state = &mut *guard;
        state.loss = 0.0;
        state.delay_us_max = 2000;
        let cut: Vec<(u64, u64)> = state.links.iter().filter(|(_, l)| l.cut).map(|(k, _)| *k).collect();
        for (from, to) in cut {
            let survives = state.rng.random_bool(0.5);
            let later = Duration::from_millis(state.rng.random_range(0..500));
            let Some(link) = state.links.get_mut(&(from, to)) else {
                continue;
            };
            link.cut = false;
            let stalled = std::mem::take(&mut link.stalled);
            if survives {
                for batch in stalled {
                    let at = state.arrival(now, from, to);
                    state.push(at, ScheduledEvent::Deliver { from, to, batch });
                }
            } else {
                link.reconnected_at = now + later;
            }
        }
        drop(guard);
        self.inner.wake.notify_one();
    }

    /// Sets the batch loss rate and the maximum delay on all links.
    pub(crate) fn degrade(&self, loss: f64, delay: Duration) {
        let mut state = self.state();
        state.loss = loss;
        state.delay_us_max = u64::try_from(delay.as_micros()).unwrap_or(u64::MAX).max(200);
    }

    fn send(&self, from: u64, boot: u64, to: u64, messages: Vec<PeerMessage>) {
        let now = self.inner.clock.now();
        let mut guard = self.state();
        let state = &mut *guard;
        if state.nodes.get(&from).is_none_or(|up| up.boot != boot) {
            return;
        }
        for message in &messages {
            state.raft_safety.observe(from, message);
            state.durability.observe(from, message);
        }
        let Some(to_boot) = state.nodes.get(&to).map(|up| up.boot) else {
            return;
        };
        if state.loss > 0.0 && state.rng.random_bool(state.loss) {
            return;
        }
        let link = state.links.entry((from, to)).or_default();
        if now < link.reconnected_at {
            return;
        }
        let batch = Batch { to_boot, messages };
        if link.cut {
            if link.stalled.len() < STALLED_MAX {
                link.stalled.push_back(batch);
            }
            return;
        }
        let at = state.arrival(now, from, to);
        state.push(at, ScheduledEvent::Deliver { from, to, batch });
        drop(guard);
        self.inner.wake.notify_one();
    }

    /// Delivers messages forever. This is the network's only task, and node crashes do not affect it.
    pub(crate) async fn run(self) {
        loop {
            let next = self.deliver_due();
            let wake = self.inner.wake.notified();
            match next {
                None => wake.await,
                Some(at) => tokio::select! {
                    biased;
                    () = wake => {}
                    () = self.inner.clock.sleep_until(at) => {}
                },
            }
        }
    }

    /// Delivers all due events and returns the time of the next one.
    fn deliver_due(&self) -> Option<Duration> {
        loop {
            let now = self.inner.clock.now();
            let mut guard = self.state();
            let state = &mut *guard;
            let (&(at, serial), _) = state.due.first_key_value()?;
            if at > now {
                return Some(at);
            }
            let due = state.due.remove(&(at, serial))?;
            match due {
                ScheduledEvent::Reset { gone, boot, to } => {
                    let restarted = state.nodes.get(&gone).is_some_and(|up| up.boot != boot);
                    let handle = state.nodes.get(&to).map(|up| up.handle.clone());
                    drop(guard);
                    // If the peer has restarted, a new connection succeeds and no reset is reported.
                    if !restarted && let Some(handle) = handle {
                        self.inner.trace.event(format_args!("reset {gone} seen by {to}"));
                        handle.peer_reset(gone);
                    }
                }
                ScheduledEvent::Deliver { from, to, batch } => {
                    let link = state.links.entry((from, to)).or_default();
                    if link.cut {
                        if link.stalled.len() < STALLED_MAX {
                            link.stalled.push_back(batch);
                        }
                        continue;
                    }
                    let up = state.nodes.get(&to).filter(|up| up.boot == batch.to_boot);
                    let handle = up.map(|up| up.handle.clone());
                    drop(guard);
                    if let Some(handle) = handle {
                        self.trace_batch(from, to, &batch.messages);
                        handle.deliver(from, batch.messages);
                    }
                }
            }
        }
    }

    fn trace_batch(&self, from: u64, to: u64, messages: &[PeerMessage]) {
        for message in messages {
            let bytes = message.encode_to_vec();
            let (shard, len, hash) = (message.shard, bytes.len(), xxh3_64(&bytes));
            self.inner
                .trace
                .event(format_args!("{from}->{to} shard {shard} {len} bytes {hash:016x}"));
        }
    }
}

impl State {
    fn arrival(&mut self, now: Duration, from: u64, to: u64) -> Duration {
        let mut delay = self.rng.random_range(100..=self.delay_us_max);
        if self.thread_rng {
            delay += thread_randomness() % 500;
        }
        let link = self.links.entry((from, to)).or_default();
        link.last = link.last.max(now + Duration::from_micros(delay));
        link.last
    }

    fn push(&mut self, at: Duration, due: ScheduledEvent) {
        self.serial += 1;
        self.due.insert((at, self.serial), due);
    }
}

/// Returns a value that differs between processes, which breaks determinism on purpose.
#[expect(clippy::disallowed_types, reason = "injected bug for the determinism test")]
fn thread_randomness() -> u64 {
    use std::hash::BuildHasher as _;
    std::hash::RandomState::new().hash_one(0)
}

impl Observer for Network {
    fn leads(&self, node: u64, shard: u32, term: u64) {
        self.inner
            .trace
            .event(format_args!("node {node} leads shard {shard} in term {term}"));
        self.state().raft_safety.leads(node, shard, term);
    }

    fn applied(&self, node: u64, shard: u32, index: u64, term: u64, data: &[u8]) {
        let source = format_args!("node {node}, applying");
        let fingerprint = raft_safety::fingerprint(term, data);
        let mut state = self.state();
        state.raft_safety.commit(shard, index, fingerprint, source);
        if shard == PLACEMENT {
            for (shard, node) in state.ownership.applied(index, term, data) {
                state.durability.reset_log(node, shard);
            }
        }
    }
}

struct NodeTransport {
    network: Network,
    node: u64,
    boot: u64,
}

impl Transport for NodeTransport {
    fn send(&self, to: u64, messages: Vec<PeerMessage>) {
        if !messages.is_empty() {
            self.network.send(self.node, self.boot, to, messages);
        }
    }
}
