//! A simulated TCP connection. Data is never dropped or reordered: a cut holds back bytes and the end of the stream
//! alike, and a delay or loss makes them late.

use std::{
    collections::VecDeque,
    future::poll_fn,
    io::{self, IoSlice},
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll, Waker, ready},
};

use firedrill_backend::{Count, Effect};
use firedrill_core::base::lock;
use target_service::host::Socket;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Instant, Sleep},
};

use crate::{network::Link, process::Process};

/// Unread bytes in one direction at which the writer blocks. It is Linux's default limit of a send buffer.
const BUFFERED_MAX: usize = 4 << 20;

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

/// A process's end of a connection.
#[derive(Debug)]
pub(crate) struct SimSocket {
    connection: Arc<Connection>,
    side: Side,
    process: Arc<Process>,
}

impl Socket for SimSocket {}

impl SimSocket {
    pub(crate) fn new(connection: Arc<Connection>, side: Side, process: Arc<Process>) -> Self {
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
