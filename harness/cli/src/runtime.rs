//! The tokio runtime for asynchronous subcommands.

use std::pin::Pin;

use firedrill_core::base::Exit;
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

/// Counts SIGINT and SIGTERM over the lifetime of the command.
pub(crate) struct Signals {
    interrupt: Signal,
    terminate: Signal,
    count: u32,
}

impl Signals {
    pub(crate) fn listen() -> std::io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            count: 0,
        })
    }

    /// Like [`Signals::listen`], but prints the error.
    pub(crate) fn listen_or_report() -> Ended<Self> {
        Self::listen().or_fail_to("listen for Ctrl-C and SIGTERM", Exit::Internal)
    }

    /// Waits for the next signal and returns the total so far.
    pub(crate) async fn next(&mut self) -> u32 {
        tokio::select! {
        biased;
        _ = self.interrupt.recv() => {}
        _ = self.terminate.recv() => {}
        }
        self.count += 1;
        self.count
    }

    /// Returns whether any signal has arrived.
    pub(crate) fn any_received(&mut self) -> bool {
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        for signal in [&mut self.interrupt, &mut self.terminate] {
            if signal.poll_recv(&mut context).is_ready() {
                self.count += 1;
            }
        }
        self.count > 0
    }
}
