//! The thread that receives diverted frames and sends them on when the shaper says so.

use std::{
    io::{self, Read as _, Write as _},
    net::SocketAddrV4,
    os::{fd::AsFd as _, unix::net::UnixStream},
    sync::{Arc, Mutex},
};

use firedrill_core::base::{RunClock, lock, set_realtime_priority};
use nix::poll::{PollFd, PollFlags, ppoll};
use socket2::Socket;

use super::{
    addresses::{HostIndex, Pair},
    frame::{self, Frame},
    shaper::Shaper,
    wiring::take_overflows,
};
use crate::{Bypass, Count, Effect, LinkRule, Traffic};

/// Frames handled per turn, so that a flood cannot keep rules from changing.
const BATCH: usize = 64;

/// A handle to the switch. Dropping it ends the thread.
pub(super) struct Switch {
    shared: Arc<Shared>,
    waker: UnixStream,
    overflow: Mutex<Option<Bypass>>,
}

struct Shared {
    socket: Socket,
    clock: RunClock,
    shaper: Mutex<Shaper>,
}

impl Switch {
    pub(super) fn start(socket: Socket, shaper: Shaper, clock: RunClock) -> io::Result<Self> {
        let shaper = Mutex::new(shaper);
        let shared = Arc::new(Shared { socket, clock, shaper });
        let (waker, woken) = UnixStream::pair()?;
        waker.set_nonblocking(true)?;
        woken.set_nonblocking(true)?;
        let thread = Arc::clone(&shared);
        let name = "switch".to_owned();
        std::thread::Builder::new()
            .name(name)
            .spawn(move || thread.run(&woken))?;
        let overflow = Mutex::default();
        Ok(Self {
            shared,
            waker,
            overflow,
        })
    }

    /// Sets the rules of several paths at once.
    pub(super) fn set_rules(&self, rules: &[(Pair, LinkRule)]) {
        let mut shaper = lock(&self.shared.shaper);
        for (pair, rule) in rules {
            shaper.set_rule(*pair, *rule, self.shared.clock.now());
        }
        self.flush(&mut shaper);
    }

    /// Delivers what healed cuts dropped last on each client connection.
    pub(super) fn retransmit(&self) {
        let mut shaper = lock(&self.shared.shaper);
        for reply in shaper.retransmit(self.shared.clock.now()) {
            self.shared.send(&reply);
        }
        self.flush(&mut shaper);
    }

    fn flush(&self, shaper: &mut Shaper) {
        self.shared.send_due(shaper);
        // If the buffer is full, the thread is about to wake anyway.
        let _ = (&self.waker).write(&[0]);
    }

    /// Describes the last time that frames were lost because the switch could not keep up.
    pub(super) fn overflow(&self) -> Option<Bypass> {
        let mut last = lock(&self.overflow);
        if let lost @ 1.. = take_overflows(&self.shared.socket) {
            let text = format!("the harness lost {lost} packets; raise the sysctl net.core.rmem_max");
            let seen = self.shared.clock.now();
            *last = Some(Bypass { seen, text });
        }
        last.clone()
    }

    /// Returns the last outside service that `node` tried to reach since the previous call.
    pub(super) fn take_refused(&self, node: HostIndex) -> Option<SocketAddrV4> {
        lock(&self.shared.shaper).take_refused(node)
    }

    pub(super) fn count(&self, pair: Pair, effect: Effect, count: Count) {
        lock(&self.shared.shaper).count(pair, effect, count);
    }

    pub(super) fn traffic(&self, pair: Pair) -> Traffic {
        lock(&self.shared.shaper).traffic(pair).cloned().unwrap_or_default()
    }
}

impl Shared {
    fn run(&self, mut woken: &UnixStream) {
        // A delay should be the configured one, not that plus the wait for a busy CPU.
        set_realtime_priority();
        let mut buffer = vec![0; frame::BYTES_MAX];
        loop {
            let next = {
                let mut shaper = lock(&self.shaper);
                for _ in 0..BATCH {
                    let Ok(length) = (&self.socket).read(&mut buffer) else {
                        break;
                    };
                    if let Some(frame) = Frame::parse(&buffer[..length]) {
                        for reply in shaper.receive(&frame, self.clock.now()) {
                            self.send(&reply);
                        }
                    }
                }
                self.send_due(&mut shaper);
                shaper.next_due()
            };
            let mut sources = [self.socket.as_fd(), woken.as_fd()].map(|it| PollFd::new(it, PollFlags::POLLIN));
            // Unlike the async runtime's timers, this timeout is not rounded to milliseconds.
            let _ = ppoll(&mut sources, next.map(|due| due.since(self.clock.now()).into()), None);
            if sources[1].any() == Some(true) && matches!(woken.read(&mut buffer), Ok(0)) {
                return;
            }
        }
    }

    fn send_due(&self, shaper: &mut Shaper) {
        let now = self.clock.now();
        while let Some(frame) = shaper.pop_due(now) {
            self.send(&frame);
        }
    }

    fn send(&self, frame: &[u8]) {
        // A frame that the kernel does not take is lost, as on any network.
        let _ = self.socket.send(frame);
    }
}
