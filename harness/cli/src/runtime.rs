//! The tokio runtime for asynchronous subcommands.

use std::pin::Pin;

use firedrill_core::base::{Exit, REPEATED_SIGNAL_WINDOW, RunClock};
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::error::{Ended, OrExit as _};

/// Number of worker threads. More threads than cores would not reduce the load generator's lag.
const WORKERS: usize = 2;

/// Runs `work` to completion.
pub(crate) fn block_on(work: impl Future<Output = Exit>) -> Exit {
    let work = Box::pin(work);
    try_block_on(async { Ok(work.await) }).unwrap_or_else(|exit| exit)
}

/// Like [`block_on`], for work that can end early.
pub(crate) fn try_block_on(work: impl Future<Output = Ended>) -> Ended {
    // Boxed because a run's future is too large for the main thread's stack.
    let work: Pin<Box<dyn Future<Output = Ended>>> = Box::pin(work);
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(WORKERS).enable_all().build();
    runtime.or_fail_to("start the runtime", Exit::Internal)?.block_on(work)
}

/// Counts SIGINT and SIGTERM over the lifetime of the command. Those that closely follow the first count as one.
pub(crate) struct Signals {
    interrupt: Signal,
    terminate: Signal,
    count: u32,
    /// Started by the first signal.
    since_first: Option<RunClock>,
}

impl Signals {
    pub(crate) fn listen() -> std::io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            count: 0,
            since_first: None,
        })
    }

    /// Like [`Signals::listen`], but prints the error.
    pub(crate) fn listen_or_report() -> Ended<Self> {
        Self::listen().or_fail_to("listen for Ctrl-C and SIGTERM", Exit::Internal)
    }

    /// Waits for the next signal and returns the total so far.
    pub(crate) async fn next(&mut self) -> u32 {
        loop {
            tokio::select! {
                biased;
                _ = self.interrupt.recv() => {}
                _ = self.terminate.recv() => {}
            }
            if self.add() {
                return self.count;
            }
        }
    }

    /// Counts a signal that has just arrived, unless it repeats the first. Returns whether it counted.
    fn add(&mut self) -> bool {
        let elapsed = self.since_first.map(|clock| clock.now().since(Default::default()));
        self.since_first.get_or_insert_with(RunClock::start);
        let is_new = elapsed.is_none_or(|elapsed| elapsed >= REPEATED_SIGNAL_WINDOW);
        self.count += u32::from(is_new);
        is_new
    }

    /// Returns whether any signal has arrived.
    pub(crate) fn any_received(&mut self) -> bool {
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        let arrived = [&mut self.interrupt, &mut self.terminate].map(|it| it.poll_recv(&mut context).is_ready());
        if arrived.contains(&true) {
            self.add();
        }
        self.count > 0
    }
}
