//! Simulated links and TCP connections. Data is never dropped or reordered: a cut holds back bytes and the end of the stream
//! alike, and a delay or loss makes them late.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt::Debug,
    future::poll_fn,
    io::{self, IoSlice},
    pin::Pin,
    sync::{Arc, Mutex, Weak},
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use firedrill_backend::{Count, Effect, LinkRule, SLICES_PER_S, Traffic};
use firedrill_core::base::{RunClock, lock};
use rand::RngExt as _;
use rand_chacha::ChaCha8Rng;
use target_service::host::Socket;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::Notify,
    task::AbortHandle,
    time::{Instant, Sleep},
};

/// Unread bytes in one direction at which the writer blocks. It is Linux's default limit of a send buffer.
const BUFFERED_MAX: usize = 4 << 20;
/// The one-way latency of every connection. It is the resolution of tokio's timers.
pub(crate) const LATENCY: Duration = Duration::from_millis(1);
/// Maximum consecutive losses of one write, as in the proxy.
const RETRANSMITS_MAX: u32 = 4;

/// A path between two parties, to which faults apply.
#[derive(Debug, Default)]
pub(crate) struct Link {
    /// Indexed by the side that writes.
    halves: [Mutex<Half>; 2],
    /// Connections that neither side has closed.
    open: Mutex<BTreeMap<u64, Weak<Connection>>>,
    /// Connections with data in flight, which include closed ones.
    all: Mutex<BTreeMap<u64, Weak<Connection>>>,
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
    pub(crate) async fn handshake(&self) {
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

/// One end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Side {
    Client,
    Server,
}

impl Side {
    pub(crate) const BOTH: [Self; 2] = [Self::Client, Self::Server];

    const fn other(self) -> Self {
        match self {
            Self::Client => Self::Server,
            Self::Server => Self::Client,
        }
    }
}

#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) id: u64,
    link: Arc<Link>,
    /// Whether the harness made it, so that it does not count as traffic.
    is_probe: bool,
    /// Indexed by the side that writes.
    pipes: [Mutex<Pipe>; 2],
}

/// The data in flight in one direction.
#[derive(Debug)]
struct Pipe {
    bytes: VecDeque<u8>,
    /// The arrival time and size of each write. A size of zero ends the stream.
    writes: VecDeque<(Instant, usize)>,
    /// Under a bandwidth limit, when the next slice may be read, and its size.
    slice: Option<(Instant, usize)>,
    is_shut_down: bool,
    is_reset: bool,
    has_reader: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
    timer: Pin<Box<Sleep>>,
}

impl Pipe {
    #[expect(clippy::disallowed_methods, reason = "this is the simulation's own clock")]
    fn new() -> Self {
        Self {
            bytes: VecDeque::new(),
            writes: VecDeque::new(),
            slice: None,
            is_shut_down: false,
            is_reset: false,
            has_reader: true,
            reader: None,
            writer: None,
            timer: Box::pin(tokio::time::sleep_until(Instant::now())),
        }
    }

    fn wake(&mut self) {
        self.reader
            .take()
            .into_iter()
            .chain(self.writer.take())
            .for_each(Waker::wake);
    }

    /// Wakes the waiting reader at `due`. Waking it now, only to start a timer, would double the work per message.
    fn wake_reader_at(&mut self, due: Instant) {
        let Some(reader) = &self.reader else { return };
        self.timer.as_mut().reset(due);
        if self.timer.as_mut().poll(&mut Context::from_waker(reader)).is_ready() {
            reader.wake_by_ref();
        }
    }
}

impl Connection {
    /// Returns `None` if the link's connection limit is reached.
    pub(crate) fn open(id: u64, link: &Arc<Link>, is_probe: bool) -> Option<Arc<Self>> {
        link.has_room().then(|| Self::open_unlimited(id, link, is_probe))
    }

    pub(crate) fn open_unlimited(id: u64, link: &Arc<Link>, is_probe: bool) -> Arc<Self> {
        let connection = Arc::new(Self {
            id,
            link: Arc::clone(link),
            is_probe,
            pipes: Side::BOTH.map(|_| Mutex::new(Pipe::new())),
        });
        for connections in [&link.open, &link.all] {
            lock(connections).insert(id, Arc::downgrade(&connection));
        }
        connection
    }

    fn pipe(&self, writer: Side) -> std::sync::MutexGuard<'_, Pipe> {
        lock(&self.pipes[writer as usize])
    }

    pub(crate) fn rule_changed(&self, writer: Side) {
        let mut pipe = self.pipe(writer);
        pipe.slice = None;
        pipe.wake();
    }

    /// Wakes the tasks that wait on either end.
    pub(crate) fn wake(&self) {
        Side::BOTH.into_iter().for_each(|side| self.pipe(side).wake());
    }

    /// Fails both ends at once.
    pub(crate) fn reset(&self) {
        lock(&self.link.open).remove(&self.id);
        Side::BOTH.into_iter().for_each(|side| self.pipe(side).is_reset = true);
        self.wake();
    }

    /// Closes one end. The other reads what is in flight, and then the end of the stream.
    pub(crate) fn close(&self, side: Side) {
        lock(&self.link.open).remove(&self.id);
        self.shut_down(side);
        let mut incoming = self.pipe(side.other());
        (incoming.has_reader, incoming.bytes, incoming.writes) = (false, VecDeque::new(), VecDeque::new());
        incoming.wake();
        drop(incoming);
        self.pipe(side).writer.take().into_iter().for_each(Waker::wake);
    }

    fn shut_down(&self, side: Side) {
        let mut pipe = self.pipe(side);
        if !std::mem::replace(&mut pipe.is_shut_down, true) {
            self.send(&mut pipe, side, 0);
        }
    }

    /// Schedules the arrival of the last `count` bytes. It is never before that of earlier ones.
    fn send(&self, pipe: &mut Pipe, side: Side, count: usize) {
        let due = Instant::now() + self.link.half(side).transit_time(count, self.is_probe);
        match pipe.writes.back_mut() {
            Some((last, size)) if *last >= due && count > 0 => *size += count,
            Some((last, _)) => {
                let due = due.max(*last);
                pipe.writes.push_back((due, count));
            }
            None => {
                pipe.writes.push_back((due, count));
                pipe.wake_reader_at(due);
            }
        }
    }

    /// Returns how many bytes from `writer` have arrived, or 0 at the end of the stream.
    fn poll_arrived(&self, pipe: &mut Pipe, writer: Side, cx: &Context<'_>) -> Poll<usize> {
        let (now, mut half) = (Instant::now(), self.link.half(writer));
        let passes = |(due, _): &(Instant, usize)| half.cut_since.is_none_or(|since| *due <= since);
        let mut next = pipe.writes.front().copied().filter(passes);
        if let Some((_, size)) = next.filter(|(due, size)| *due <= now && *size > 0) {
            pipe.slice = pipe.slice.or_else(|| half.reserve(size, now));
            next = pipe.slice.or(next);
        }
        if let Some((_, size)) = next.filter(|(due, _)| *due <= now) {
            return Poll::Ready(size);
        }
        pipe.reader = Some(cx.waker().clone());
        if let Some((due, _)) = next {
            pipe.wake_reader_at(due);
        }
        Poll::Pending
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        for connections in [&self.link.open, &self.link.all] {
            lock(connections).remove(&self.id);
        }
    }
}

/// The process that a socket belongs to.
pub(crate) trait SocketOwner: Debug + Send + Sync {
    fn is_alive(&self) -> bool;
    fn is_frozen(&self) -> bool;
    fn add_socket(&self, connection: &Arc<Connection>, side: Side);
    fn close_socket(&self, connection: &Arc<Connection>, side: Side);
}

/// A process's end of a connection.
#[derive(Debug)]
pub(crate) struct SimSocket {
    connection: Arc<Connection>,
    side: Side,
    process: Arc<dyn SocketOwner>,
}

impl Socket for SimSocket {}

impl SimSocket {
    pub(crate) fn new(connection: Arc<Connection>, side: Side, process: Arc<dyn SocketOwner>) -> Self {
        process.add_socket(&connection, side);
        Self {
            connection,
            side,
            process,
        }
    }

    /// Waits until a byte can be read.
    pub(crate) async fn first_byte(&mut self) -> io::Result<()> {
        let writer = self.side.other();
        match poll_fn(|cx| self.poll_readable(&mut self.connection.pipe(writer), cx)).await? {
            0 => Err(io::ErrorKind::ConnectionReset.into()),
            _ => Ok(()),
        }
    }

    fn poll_readable(&self, pipe: &mut Pipe, cx: &Context<'_>) -> Poll<io::Result<usize>> {
        ready!(self.poll_usable(pipe.is_reset, &mut pipe.reader, cx))?;
        self.connection.poll_arrived(pipe, self.side.other(), cx).map(Ok)
    }

    /// A frozen process neither reads nor writes, even through tasks that it does not own.
    fn poll_usable(&self, is_reset: bool, waker: &mut Option<Waker>, cx: &Context<'_>) -> Poll<io::Result<()>> {
        if self.process.is_frozen() {
            *waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(match is_reset || !self.process.is_alive() {
            true => Err(io::ErrorKind::ConnectionReset.into()),
            false => Ok(()),
        })
    }
}

impl Drop for SimSocket {
    fn drop(&mut self) {
        self.process.close_socket(&self.connection, self.side);
    }
}

impl AsyncRead for SimSocket {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let pipe = &mut *self.connection.pipe(self.side.other());
        let arrived = ready!(self.poll_readable(pipe, cx))?;
        let count = arrived.min(buffer.remaining()).min(pipe.bytes.as_slices().0.len());
        if count > 0 {
            buffer.put_slice(&pipe.bytes.as_slices().0[..count]);
            pipe.bytes.drain(..count);
            pipe.slice = pipe.slice.map(|(at, size)| (at, size - count)).filter(|it| it.1 > 0);
            pipe.writes[0].1 -= count;
            if pipe.writes[0].1 == 0 {
                pipe.writes.pop_front();
            }
            pipe.writer.take().into_iter().for_each(Waker::wake);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for SimSocket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let (connection, count) = (&self.connection, slices.iter().map(|slice| slice.len()).sum());
        let mut pipe = connection.pipe(self.side);
        ready!(self.poll_usable(pipe.is_reset, &mut pipe.writer, cx))?;
        if pipe.is_shut_down {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        if pipe.bytes.len() >= BUFFERED_MAX {
            pipe.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let mut half = connection.link.half(self.side);
        if half.rule.reset && !half.rule.cut && !connection.is_probe {
            half.count(Effect::Reset, Count::connections(1));
            drop((half, pipe));
            connection.reset();
            return Poll::Ready(Ok(count));
        }
        drop(half);
        if count > 0 && pipe.has_reader {
            slices.iter().for_each(|slice| pipe.bytes.extend(&**slice));
            connection.send(&mut pipe, self.side, count);
        }
        Poll::Ready(Ok(count))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_usable(false, &mut self.connection.pipe(self.side).writer, cx))?;
        self.connection.shut_down(self.side);
        Poll::Ready(Ok(()))
    }
}
