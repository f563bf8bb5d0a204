//! Copies one direction of a connection between two sockets, under a rule that may change at any time.
//!
//! Data is never dropped or reordered. A cut holds back bytes, end-of-stream and resets alike. A delay stamps each
//! piece with its earliest departure time. A reset travels like data: when one half finds its receiver dead, the other
//! half carries the reset back under its own rule.

use std::{
    cell::RefCell,
    collections::VecDeque,
    io::{self, Read as _},
    net::Shutdown,
    sync::atomic::Ordering,
    time::Duration,
};

use firedrill_core::base::{Nanos, RunClock};
use rand::RngExt as _;
use rand_chacha::ChaCha8Rng;
use socket2::SockRef;
use tokio::{io::Interest, net::TcpStream, sync::watch};

use super::half::Half;
use crate::{Count, Effect, LinkRule, ReplyDrop, SLICES_PER_S, reply_drop::RequestScanner};

/// Bytes per read.
const READ_BYTES: usize = 64 * 1024;
/// Buffer limit while the half is cut or its receiver is slow. Beyond it, the sender's socket buffer fills.
const HELD_BYTES_MAX: usize = 64 * 1024;
/// Buffer limit while the half adds latency: 100 ms at 40 MB/s.
const DELAYED_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum consecutive losses of one piece, which caps its extra delay at 3 s.
const RETRANSMITS_MAX: u32 = 4;

thread_local! {
    /// Shared by all pumps, so that an idle connection costs no buffer.
    static BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES]);
}

/// State shared by both halves of a connection. Index 0 is forward and 1 is backward.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ConnState {
    /// The other half found that this half's source was reset.
    reset: [bool; 2],
    /// This half has delivered its end-of-stream.
    ended: [bool; 2],
    /// The next data of this half is the reply to a selected request.
    drops_reply: [bool; 2],
}

/// How a connection ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// Both halves delivered end-of-stream.
    Closed,
    /// A reset was delivered.
    Reset,
}

/// The copy loop of one direction.
pub(super) struct Pump<'a> {
    pub(super) half: usize,
    pub(super) from: &'a TcpStream,
    pub(super) to: &'a TcpStream,
    pub(super) rules: watch::Receiver<LinkRule>,
    pub(super) conn: &'a watch::Sender<ConnState>,
    pub(super) clock: RunClock,
    pub(super) rng: ChaCha8Rng,
    pub(super) link: &'a Half,
    /// The opposite direction.
    pub(super) reverse: &'a Half,
    pub(super) is_probe: bool,
}

struct Piece {
    due: Nanos,
    bytes: Vec<u8>,
    written: usize,
}

#[derive(Clone, Copy)]
enum Source {
    Open,
    Ended { due: Nanos, reset: bool },
}

/// Data in flight.
struct Queue {
    pieces: VecDeque<Piece>,
    bytes: usize,
    last_due: Nanos,
    source: Source,
    /// The source was reset. Its remaining data is still read, and the reset follows it.
    broken: bool,
    /// The receiver is dead, so nothing more can be delivered.
    sink_dead: bool,
    /// End-of-stream was delivered.
    end_delivered: bool,
    /// Under a bandwidth limit, the reserved departure time of the next slice.
    slot: Option<Nanos>,
}

impl Queue {
    /// Returns when the next item may be delivered, or `None` if there is none.
    fn due(&self) -> Option<Nanos> {
        if self.sink_dead {
            return None;
        }
        match (self.pieces.front(), self.source) {
            (Some(piece), _) => Some(self.slot.map_or(piece.due, |slot| piece.due.max(slot))),
            (None, Source::Ended { due, reset }) if reset || !self.end_delivered => Some(due),
            _ => None,
        }
    }

    fn may_read(&self, rule: &LinkRule) -> bool {
        let max = if rule.adds_latency() {
            DELAYED_BYTES_MAX
        } else {
            HELD_BYTES_MAX
        };
        matches!(self.source, Source::Open) && !self.sink_dead && self.bytes < max
    }
}

impl Pump<'_> {
    /// Runs until the connection has ended in both directions.
    pub(super) async fn run(mut self) -> End {
        let mut state = self.conn.subscribe();
        let mut requests = RequestScanner::default();
        let mut queue = Queue {
            pieces: VecDeque::new(),
            bytes: 0,
            last_due: Nanos(0),
            source: Source::Open,
            broken: false,
            sink_dead: false,
            end_delivered: false,
            slot: None,
        };
        loop {
            let rule = *self.rules.borrow_and_update();
            let conn = *state.borrow_and_update();
            if conn.ended == [true, true] {
                return End::Closed;
            }
            if conn.reset[self.half] && !queue.broken {
                queue.broken = true;
                if matches!(queue.source, Source::Ended { .. }) {
                    self.end(&mut queue, &rule, true);
                }
            }
            let now = self.clock.now();
            self.reserve_slot(&mut queue, &rule, now);
            let due = if rule.cut { None } else { queue.due() };
            let mut blocked = false;
            if due.is_some_and(|due| due <= now) {
                match self.deliver(&mut queue, &rule) {
                    Step::Again => {
                        // Yield, so that a long queue does not starve other connections.
                        tokio::task::consume_budget().await;
                        continue;
                    }
                    Step::Blocked => blocked = true,
                    Step::Over(end) => return end,
                }
            }
            let may_read = queue.may_read(&rule);
            tokio::select! {
                biased;
                changed = self.rules.changed() => if changed.is_err() { return End::Reset },
                _ = state.changed() => {}
                writable = self.to.writable(), if blocked => if writable.is_err() { self.sink_died(&mut queue) },
                () = self.clock.sleep_until(due.unwrap_or_default()), if due.is_some() && !blocked => {}
                readable = self.from.readable(), if may_read => {
                    let read = readable.and_then(|()| BUFFER.with_borrow_mut(|it| read_available(self.from, it)));
                    if rule.reset && !rule.cut && !self.is_probe && matches!(read, Ok(1..)) {
                        self.link.count(Effect::Reset, Count::connections(1));
                        return End::Reset;
                    }
                    if let Ok(count @ 1..) = read
                        && BUFFER.with_borrow(|buffer| self.drops(&mut requests, &rule, &buffer[..count]))
                    {
                        return End::Reset;
                    }
                    BUFFER.with_borrow(|buffer| self.took(&mut queue, &rule, read, buffer));
                }
            }
        }
    }

    /// Returns whether `data` is a reply that must be dropped. If it is a selected request, tells the other half.
    fn drops(&self, requests: &mut RequestScanner, rule: &LinkRule, data: &[u8]) -> bool {
        if self.conn.borrow().drops_reply[self.half] && !rule.cut && self.reverse.rule().drop_reply.is_some() {
            self.reverse.count(Effect::Unanswered, Count::connections(1));
            return true;
        }
        let selects = |it: ReplyDrop| !self.is_probe && requests.selects(&it, data) && self.link.select_request(&it);
        if rule.drop_reply.is_some_and(selects) {
            self.conn.send_modify(|conn| conn.drops_reply[1 - self.half] = true);
        }
        false
    }

    /// Under a bandwidth limit, reserves a time slot for the next slice that is due.
    fn reserve_slot(&self, queue: &mut Queue, rule: &LinkRule, now: Nanos) {
        let Some(rate) = rule.bytes_per_s else {
            queue.slot = None;
            return;
        };
        let head = queue.pieces.front().filter(|piece| piece.due <= now);
        if let (Some(piece), None, false) = (head, queue.slot, rule.cut) {
            let count = per_slice(rate).min(piece.bytes.len() - piece.written) as u64;
            let took = Duration::from_nanos(count.saturating_mul(1_000_000_000) / rate.max(1));
            queue.slot = Some(self.link.schedule().reserve(now, took));
        }
    }

    /// Delivers the head of the queue.
    fn deliver(&self, queue: &mut Queue, rule: &LinkRule) -> Step {
        let Some(piece) = queue.pieces.front_mut() else {
            let Source::Ended { reset, .. } = queue.source else {
                return Step::Again;
            };
            if reset {
                return Step::Over(End::Reset);
            }
            // If the receiver is already gone, the other half reports that.
            let _ = SockRef::from(self.to).shutdown(Shutdown::Write);
            queue.end_delivered = true;
            self.conn.send_modify(|conn| conn.ended[self.half] = true);
            return Step::Again;
        };
        let rest = &piece.bytes[piece.written..];
        let max = rule
            .bytes_per_s
            .map_or(rest.len(), |rate| per_slice(rate).min(rest.len()));
        match self.to.try_write(&rest[..max]) {
            Ok(count) => {
                piece.written += count;
                queue.bytes -= count;
                if piece.written == piece.bytes.len() {
                    queue.pieces.pop_front();
                }
                queue.slot = None;
                self.link.delivered().fetch_add(count as u64, Ordering::Relaxed);
                Step::Again
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Step::Blocked,
            Err(_) => {
                self.sink_died(queue);
                Step::Again
            }
        }
    }

    /// Handles the result of a read. Data is forwarded immediately unless a rule or earlier data holds it back.
    fn took(&mut self, queue: &mut Queue, rule: &LinkRule, read: io::Result<usize>, buffer: &[u8]) {
        match read {
            Ok(0) => self.end(queue, rule, queue.broken),
            Ok(count) => {
                let mut bytes = &buffer[..count];
                if queue.pieces.is_empty() && rule.is_clear() && queue.last_due <= self.clock.now() {
                    match self.to.try_write(bytes) {
                        Ok(count) => {
                            bytes = &bytes[count..];
                            self.link.delivered().fetch_add(count as u64, Ordering::Relaxed);
                        }
                        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                        Err(_) => return self.sink_died(queue),
                    }
                }
                if !bytes.is_empty() {
                    let due = self.departure_time(queue, rule, count);
                    queue.bytes += bytes.len();
                    queue.pieces.push_back(Piece {
                        due,
                        bytes: bytes.to_vec(),
                        written: 0,
                    });
                }
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(_) => self.end(queue, rule, true),
        }
    }

    /// Records that the source has closed or been reset.
    fn end(&mut self, queue: &mut Queue, rule: &LinkRule, reset: bool) {
        let due = self.departure_time(queue, rule, 0);
        queue.source = Source::Ended { due, reset };
    }

    /// Counts `bytes` that were read now, and returns their departure time. It is never before that of earlier data.
    fn departure_time(&mut self, queue: &mut Queue, rule: &LinkRule, bytes: usize) -> Nanos {
        let jitter = match u64::try_from(rule.jitter.as_nanos()).unwrap_or(u64::MAX) {
            0 => 0,
            max => self.rng.random_range(0..=max),
        };
        let retransmission = self.retransmit_delay(rule);
        for effect in Effect::of(rule).filter(|_| !self.is_probe) {
            let lost = effect == Effect::Lost && !retransmission.is_zero();
            if lost || matches!(effect, Effect::Blocked | Effect::Delayed | Effect::Throttled) {
                self.link.count(effect, Count::bytes(bytes));
            }
        }
        let late = rule.delay + Duration::from_nanos(jitter) + retransmission;
        let due = self.clock.now().plus(late);
        queue.last_due = queue.last_due.max(due);
        queue.last_due
    }

    /// Draws the extra delay that simulated packet loss and TCP retransmission add to a piece.
    fn retransmit_delay(&mut self, rule: &LinkRule) -> Duration {
        let mut late = Duration::ZERO;
        for time in 0..RETRANSMITS_MAX {
            if rule.loss_percent == 0 || self.rng.random_range(0..100_u32) >= rule.loss_percent {
                break;
            }
            late += LinkRule::RETRANSMIT_TIMEOUT * 2_u32.pow(time);
        }
        late
    }

    /// Marks the receiver as dead and asks the other half to carry the reset back.
    fn sink_died(&self, queue: &mut Queue) {
        queue.sink_dead = true;
        queue.pieces.clear();
        queue.bytes = 0;
        let other = 1 - self.half;
        self.conn.send_modify(|conn| conn.reset[other] = true);
    }
}

enum Step {
    Again,
    Blocked,
    Over(End),
}

/// Reads without waiting. A short read has emptied the socket, so it clears the readiness instead of leaving that to a
/// second system call.
fn read_available(socket: &TcpStream, buffer: &mut [u8]) -> io::Result<usize> {
    let mut short = None;
    let read = socket.try_io(Interest::READABLE, || match (&*SockRef::from(socket)).read(buffer)? {
        count if (1..buffer.len()).contains(&count) => {
            short = Some(count);
            Err(io::ErrorKind::WouldBlock.into())
        }
        count => Ok(count),
    });
    short.map_or(read, Ok)
}

/// Returns the bytes per slice under a bandwidth limit.
fn per_slice(bytes_per_s: u64) -> usize {
    usize::try_from(bytes_per_s / SLICES_PER_S).unwrap_or(usize::MAX).max(1)
}
