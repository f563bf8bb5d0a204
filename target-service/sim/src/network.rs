//! The addresses, listeners and links that all systems of a simulated run share.

use std::{
    collections::BTreeMap,
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use firedrill_backend::{Count, Effect, LinkRule, SLICES_PER_S, Traffic};
use firedrill_core::base::{RunClock, lock};
use rand::RngExt as _;
use rand_chacha::ChaCha8Rng;
use target_service::host::Socket;
use tokio::{
    sync::{Notify, mpsc},
    task::AbortHandle,
    time::Instant,
};

use crate::{
    connection::{Connection, Side, SimSocket},
    process::Process,
};

/// The one-way latency of every connection. It is the resolution of tokio's timers.
pub(crate) const LATENCY: Duration = Duration::from_millis(1);
/// Connections that a listener has not accepted yet. Further ones are refused.
const BACKLOG_MAX: usize = 4096;
/// Maximum consecutive losses of one write, as in the proxy.
const RETRANSMITS_MAX: u32 = 4;
/// Ports below this are never given out, so a scenario can rely on nothing listening there.
const FIRST_PORT: u16 = 1024;

type AcceptQueue = mpsc::Sender<Box<dyn Socket>>;

/// The simulated network.
#[derive(Debug, Default)]
pub(crate) struct Network(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    ports_used: u16,
    last_id: u64,
    listeners: BTreeMap<SocketAddr, (Weak<Process>, AcceptQueue)>,
    /// The link that each address leads through, and the address at its far end.
    links: BTreeMap<SocketAddr, (Arc<Link>, SocketAddr)>,
}

impl Network {
    /// Returns a number that no process, task or connection has.
    pub(crate) fn next_id(&self) -> u64 {
        let mut state = lock(&self.0);
        state.last_id += 1;
        state.last_id
    }

    /// Returns an unused address, or `None` if there is none left.
    pub(crate) fn reserve(&self) -> Option<SocketAddr> {
        let mut state = lock(&self.0);
        let port = FIRST_PORT.checked_add(state.ports_used)?;
        state.ports_used += 1;
        Some((Ipv4Addr::LOCALHOST, port).into())
    }

    /// Returns an address that leads through `link` to `upstream`.
    pub(crate) fn route(&self, link: Arc<Link>, upstream: SocketAddr) -> Option<SocketAddr> {
        let address = self.reserve()?;
        lock(&self.0).links.insert(address, (link, upstream));
        Some(address)
    }

    pub(crate) fn listen(
        &self,
        process: &Arc<Process>,
        address: SocketAddr,
    ) -> io::Result<mpsc::Receiver<Box<dyn Socket>>> {
        if self.listener(address).is_some() {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        let (accept, accepted) = mpsc::channel(BACKLOG_MAX);
        let listener = (Arc::downgrade(process), accept);
        lock(&self.0).listeners.insert(address, listener);
        Ok(accepted)
    }

    /// Returns the process that listens on `address`, and its accept queue.
    pub(crate) fn listener(&self, address: SocketAddr) -> Option<(Arc<Process>, AcceptQueue)> {
        let (process, accept) = lock(&self.0).listeners.get(&address)?.clone();
        Some((process.upgrade().filter(|it| it.is_alive())?, accept)).filter(|(_, accept)| !accept.is_closed())
    }

    /// Connects `from` to `address`, and waits for the server's first byte.
    pub(crate) async fn connect(&self, from: Arc<Process>, address: SocketAddr) -> io::Result<SimSocket> {
        let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
        let route = lock(&self.0).links.get(&address).cloned();
        let (link, upstream) = route.unwrap_or_else(|| (Arc::default(), address));
        let Some(connection) = Connection::open(self.next_id(), &link, false) else {
            link.half(Side::Client).count(Effect::Reset, Count::connections(1));
            RunClock::start_virtual().sleep(2 * LATENCY).await;
            return Err(refused());
        };
        let mut socket = SimSocket::new(Arc::clone(&connection), Side::Client, from);
        link.handshake().await;
        let (server, accept) = self.listener(upstream).ok_or_else(refused)?;
        let accepted = SimSocket::new(connection, Side::Server, server);
        accept.try_send(Box::new(accepted)).map_err(|_| refused())?;
        socket.first_byte().await?;
        Ok(socket)
    }
}

/// A path between two parties, to which faults apply.
#[derive(Debug, Default)]
pub(crate) struct Link {
    /// Indexed by the side that writes.
    halves: [Mutex<Half>; 2],
    /// Connections that neither side has closed.
    pub(crate) open: Mutex<BTreeMap<u64, Weak<Connection>>>,
    /// Connections with data in flight, which include closed ones.
    pub(crate) all: Mutex<BTreeMap<u64, Weak<Connection>>>,
    changed: Notify,
}

/// One direction of a link.
#[derive(Debug, Default)]
pub(crate) struct Half {
    pub(crate) rule: LinkRule,
    pub(crate) traffic: Traffic,
    /// Data that was due by then has passed the cut.
    pub(crate) cut_since: Option<Instant>,
    /// The end of the last bandwidth reservation.
    busy_until: Option<Instant>,
    rng: Option<ChaCha8Rng>,
    lease: Option<AbortHandle>,
}

impl Link {
    /// Creates a link whose directions draw jitter and loss from `rngs`.
    pub(crate) fn new(rngs: [ChaCha8Rng; 2]) -> Self {
        let half = |rng| Half {
            rng: Some(rng),
            ..Half::default()
        };
        Self {
            halves: rngs.map(half).map(Mutex::new),
            ..Self::default()
        }
    }

    pub(crate) fn half(&self, writer: Side) -> std::sync::MutexGuard<'_, Half> {
        lock(&self.halves[writer as usize])
    }

    /// Applies `rule` to what `writer` sends, until it expires.
    pub(crate) fn set(self: &Arc<Self>, writer: Side, rule: LinkRule, clock: RunClock) {
        let lease = rule.expires.map(|expires| {
            let link = Arc::clone(self);
            let expire = async move {
                clock.sleep_until(expires).await;
                link.set(writer, LinkRule::default(), clock);
            };
            tokio::spawn(expire).abort_handle()
        });
        let mut half = self.half(writer);
        if let Some(earlier) = std::mem::replace(&mut half.lease, lease) {
            earlier.abort();
        }
        half.cut_since = half.cut_since.or(Some(Instant::now())).filter(|_| rule.cut);
        (half.rule, half.busy_until) = (rule, None);
        drop(half);
        self.changed.notify_waiters();
        let connections: Vec<_> = lock(&self.all).values().filter_map(Weak::upgrade).collect();
        connections.iter().for_each(|it| it.rule_changed(writer));
    }

    /// Resets every open connection, and returns their number.
    pub(crate) fn reset(&self) -> usize {
        let connections: Vec<_> = lock(&self.open).values().filter_map(Weak::upgrade).collect();
        connections.iter().for_each(|it| it.reset());
        connections.len()
    }

    /// Returns whether the connection limit allows one more.
    pub(crate) fn has_room(&self) -> bool {
        let limits = Side::BOTH.map(|side| self.half(side).rule.connections_max);
        let open = lock(&self.open).len();
        limits.into_iter().flatten().all(|max| open < max as usize)
    }

    /// Waits while either direction is cut, and then for one round trip.
    async fn handshake(&self) {
        for side in Side::BOTH {
            let mut half = self.half(side);
            for effect in Effect::of(&half.rule).filter(|it| matches!(it, Effect::Blocked | Effect::Delayed)) {
                half.count(effect, Count::connections(1));
            }
        }
        while Side::BOTH.iter().any(|side| self.half(*side).rule.cut) {
            self.changed.notified().await;
        }
        let [forward, backward] = Side::BOTH.map(|side| self.half(side).rule.delay);
        RunClock::start_virtual().sleep(2 * LATENCY + forward + backward).await;
    }
}

impl Half {
    pub(crate) fn count(&mut self, effect: Effect, count: Count) {
        self.traffic.add(effect, count);
    }

    /// Returns how long `bytes` that are written now travel, and counts them unless they are a probe.
    pub(crate) fn transit_time(&mut self, bytes: usize, is_probe: bool) -> Duration {
        let rule = self.rule;
        let Some(rng) = self.rng.as_mut().filter(|_| !rule.is_clear()) else {
            return LATENCY;
        };
        let jitter = rng.random_range(Duration::ZERO..=rule.jitter);
        let losses = (0..RETRANSMITS_MAX).take_while(|_| rng.random_range(0..100) < rule.loss_percent);
        let retransmission: Duration = losses.map(|loss| LinkRule::RETRANSMIT_TIMEOUT * 2_u32.pow(loss)).sum();
        for effect in Effect::of(&rule).filter(|_| !is_probe) {
            let lost = effect == Effect::Lost && !retransmission.is_zero();
            if lost || matches!(effect, Effect::Blocked | Effect::Delayed | Effect::Throttled) {
                self.count(effect, Count::bytes(bytes));
            }
        }
        LATENCY + rule.delay + jitter + retransmission
    }

    /// Under a bandwidth limit, reserves the link for a slice of `bytes`. Returns its start and size.
    pub(crate) fn reserve(&mut self, bytes: usize, now: Instant) -> Option<(Instant, usize)> {
        let rate = self.rule.bytes_per_s?.max(1);
        let slice = usize::try_from(rate / SLICES_PER_S).map_or(bytes, |slice| bytes.min(slice.max(1)));
        // A reader wakes up to one timer tick late, which must not lower the rate.
        let from = self.busy_until.filter(|until| *until + LATENCY >= now).unwrap_or(now);
        self.busy_until = Some(from + Duration::from_nanos(slice as u64 * 1_000_000_000 / rate));
        Some((from, slice))
    }
}
