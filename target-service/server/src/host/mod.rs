//! The machine that a process runs on: the operating system, or a simulator that runs many processes on one thread.
//!
//! A simulator implements [`Host`] for each process and makes it [`current`] while that process's tasks run. Sockets,
//! long-lived tasks, the wall clock and disks go through this module, so the same servers run in both cases.

mod disk;
mod socket;

use std::{cell::RefCell, fmt::Debug, io, net::SocketAddr, pin::Pin, sync::Arc};

use chat_state::env::{Clock, WallClock};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::mpsc,
    task::JoinError,
};

pub(crate) use disk::fenced;
pub use socket::{Connection, Listener};

/// A boxed future.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// One end of a simulated connection.
pub trait Socket: AsyncRead + AsyncWrite + Debug + Send + Unpin {}

/// One simulated process.
pub trait Host: WallClock + Debug {
    /// Connects to `address`, and completes when the server's first byte has arrived.
    fn connect(self: Arc<Self>, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Socket>>>;

    /// Accepts connections to `address` until the process ends.
    ///
    /// # Errors
    /// Fails if the address is in use.
    fn listen(self: Arc<Self>, address: SocketAddr) -> io::Result<mpsc::Receiver<Box<dyn Socket>>>;

    /// Makes `task` part of the process: it pauses while the process is frozen, and is dropped when the process ends.
    fn adopt(self: Arc<Self>, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()>;

    /// Returns whether the process has ended.
    fn has_ended(&self) -> bool;
}

thread_local! {
    static CURRENT: RefCell<Option<Arc<dyn Host>>> = const { RefCell::new(None) };
}

/// Returns the simulated process that is running on this thread, or `None` on the operating system.
#[must_use]
pub fn current() -> Option<Arc<dyn Host>> {
    CURRENT.with_borrow(Clone::clone)
}

/// Sets the [`current`] process and returns the previous one.
pub fn replace(host: Option<Arc<dyn Host>>) -> Option<Arc<dyn Host>> {
    CURRENT.replace(host)
}

/// Returns a clock that starts now and uses the current process's wall clock.
#[must_use]
pub fn clock() -> Clock {
    current().map_or_else(Clock::system, |host| Clock::new(host))
}

/// Ties `task` to the current process. Use it for every spawned task that does not end with a connection.
pub(crate) fn task(task: impl Future<Output = ()> + Send + 'static) -> BoxFuture<'static, ()> {
    match current() {
        Some(host) => host.adopt(Box::pin(task)),
        None => Box::pin(task),
    }
}

/// Runs `work` on a blocking thread. A simulation runs it in place, because a second thread would make it unrepeatable.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, JoinError> {
    match current().is_some() {
        true => Ok(work()),
        false => tokio::task::spawn_blocking(work).await,
    }
}
