//! A simulated process: the tasks and sockets that freeze and die together.

use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    pin::Pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker},
};

use firedrill_core::base::lock;
use target_service::{
    env::WallClock,
    host::{self, BoxFuture, Host, Socket},
};
use tokio::sync::mpsc;
use tracing::Dispatch;

use crate::{
    clocks::NodeClock,
    connection::{Connection, Side, SocketOwner},
    network::Network,
};

#[derive(Debug)]
pub(crate) struct Process {
    pub(crate) network: Arc<Network>,
    clock: Arc<NodeClock>,
    log: Dispatch,
    has_ended: AtomicBool,
    is_frozen: AtomicBool,
    resources: Mutex<Resources>,
}

#[derive(Debug, Default)]
struct Resources {
    tasks: BTreeMap<u64, Waker>,
    sockets: BTreeMap<(u64, Side), Arc<Connection>>,
    /// Sockets that were dropped during a freeze. The other end must not notice before the process resumes.
    closing: Vec<(Arc<Connection>, Side)>,
}

impl Process {
    pub(crate) fn new(network: Arc<Network>, clock: Arc<NodeClock>, log: Dispatch) -> Arc<Self> {
        Arc::new(Self {
            network,
            clock,
            log,
            has_ended: AtomicBool::new(false),
            is_frozen: AtomicBool::new(false),
            resources: Mutex::default(),
        })
    }

    /// Returns the number of tasks that have started and not been dropped.
    pub(crate) fn tasks(&self) -> usize {
        lock(&self.resources).tasks.len()
    }

    pub(crate) fn freeze(&self) {
        self.is_frozen.store(true, Relaxed);
    }

    pub(crate) fn resume(&self) {
        self.is_frozen.store(false, Relaxed);
        let mut resources = lock(&self.resources);
        for (connection, side) in resources.closing.drain(..) {
            connection.close(side);
        }
        resources.tasks.values().for_each(Waker::wake_by_ref);
        resources.sockets.values().for_each(|connection| connection.wake());
    }

    /// Closes all sockets. Each task is dropped instead of being polled again.
    pub(crate) fn end(&self) {
        self.has_ended.store(true, Relaxed);
        self.resume();
        for ((_, side), connection) in std::mem::take(&mut lock(&self.resources).sockets) {
            connection.close(side);
        }
    }
}

impl SocketOwner for Process {
    fn is_alive(&self) -> bool {
        !self.has_ended.load(Relaxed)
    }

    fn is_frozen(&self) -> bool {
        self.is_frozen.load(Relaxed)
    }

    fn add_socket(&self, connection: &Arc<Connection>, side: Side) {
        let key = (connection.id, side);
        lock(&self.resources).sockets.insert(key, Arc::clone(connection));
    }

    fn close_socket(&self, connection: &Arc<Connection>, side: Side) {
        let mut resources = lock(&self.resources);
        resources.sockets.remove(&(connection.id, side));
        match self.is_frozen() {
            true => resources.closing.push((Arc::clone(connection), side)),
            false => connection.close(side),
        }
    }
}

impl WallClock for Process {
    fn now_ms(&self) -> u64 {
        self.clock.read()
    }
}

impl Host for Process {
    fn connect(self: Arc<Self>, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Socket>>> {
        Box::pin(async move {
            if !self.is_alive() {
                return Err(io::Error::other("the process has ended"));
            }
            let socket = self.network.connect(self.clone(), address).await?;
            Ok(Box::new(socket) as Box<dyn Socket>)
        })
    }

    fn listen(self: Arc<Self>, address: SocketAddr) -> io::Result<mpsc::Receiver<Box<dyn Socket>>> {
        self.network.listen(Arc::<Self>::downgrade(&self), address)
    }

    fn adopt(self: Arc<Self>, future: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        Box::pin(Task {
            id: None,
            future,
            process: self,
        })
    }

    fn has_ended(&self) -> bool {
        !self.is_alive()
    }
}

/// A spawned task of a process.
struct Task {
    /// Set by the first poll.
    id: Option<u64>,
    future: BoxFuture<'static, ()>,
    process: Arc<Process>,
}

impl Future for Task {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let Self { id, future, process } = &mut *self;
        if !process.is_alive() {
            return Poll::Ready(());
        }
        id.get_or_insert_with(|| {
            let id = process.network.next_id();
            lock(&process.resources).tasks.insert(id, cx.waker().clone());
            id
        });
        if process.is_frozen() {
            return Poll::Pending;
        }
        let _restore = RestoreHost(host::replace(Some(Arc::clone(process) as Arc<dyn Host>)));
        tracing::dispatcher::with_default(&process.log, || future.as_mut().poll(cx))
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            lock(&self.process.resources).tasks.remove(&id);
        }
    }
}

/// Restores the current host even if the task panics.
struct RestoreHost(Option<Arc<dyn Host>>);

impl Drop for RestoreHost {
    fn drop(&mut self) {
        host::replace(self.0.take());
    }
}
