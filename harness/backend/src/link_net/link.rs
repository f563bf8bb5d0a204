//! One link: accepts connections, relays them under its rules, and probes itself.

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, SocketAddr},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
};

use firedrill_core::base::{RngStreams, RunClock, lock};
use tokio::{
    net::{TcpListener, TcpStream},
    runtime::Handle,
    sync::{Semaphore, watch},
    task::JoinSet,
};

use super::{
    connection::{self, Context},
    half::Half,
    probe::{PendingProbe, Probe},
};
use crate::{BackendError, ProbeResult};

/// Maximum concurrent connections per link, including held ones. Further ones are reset.
pub(super) const CONNECTIONS_MAX: usize = 1024;

/// Routing for an expected probe connection.
#[derive(Clone, Copy)]
struct ProbeRoute {
    /// The upstream address to use in place of the node's.
    far_end: SocketAddr,
    /// Whether it counts towards the connection limit.
    counts: bool,
}

/// A link's addresses, rules and connections.
pub(super) struct Link {
    pub(super) name: String,
    pub(super) address: SocketAddr,
    pub(super) upstream: Mutex<SocketAddr>,
    pub(super) halves: [Half; 2],
    pub(super) resets: watch::Sender<u64>,
    open: Semaphore,
    accepted: AtomicU64,
    /// Open connections that count towards the connection limit.
    pub(super) connected: AtomicU32,
    /// Expected probe connections, by source address.
    probe_routes: Mutex<BTreeMap<SocketAddr, ProbeRoute>>,
    probe: tokio::sync::Mutex<Option<Probe>>,
    /// The accept tasks, one per listen address.
    accepting: Mutex<Vec<tokio::task::AbortHandle>>,
}

impl Link {
    pub(super) async fn open(
        name: String,
        on: IpAddr,
        upstream: SocketAddr,
        runtime: &Handle,
        clock: RunClock,
        streams: RngStreams,
    ) -> Result<Arc<Self>, BackendError> {
        let (listener, address) = listen(&name, on, runtime).await?;
        let link = Arc::new(Self {
            name,
            address,
            upstream: Mutex::new(upstream),
            halves: Default::default(),
            resets: watch::Sender::new(0),
            open: Semaphore::new(CONNECTIONS_MAX),
            accepted: AtomicU64::new(0),
            connected: AtomicU32::new(0),
            probe_routes: Mutex::default(),
            probe: tokio::sync::Mutex::default(),
            accepting: Mutex::default(),
        });
        link.spawn_acceptor(listener, runtime, clock, streams);
        Ok(link)
    }

    /// Accepts connections on `listener` until the link is closed.
    pub(super) fn spawn_acceptor(
        self: &Arc<Self>,
        listener: TcpListener,
        runtime: &Handle,
        clock: RunClock,
        streams: RngStreams,
    ) {
        let task = runtime.spawn(Arc::clone(self).accept(listener, clock, streams));
        lock(&self.accepting).push(task.abort_handle());
    }

    async fn accept(self: Arc<Self>, listener: TcpListener, clock: RunClock, streams: RngStreams) {
        let mut connections = JoinSet::new();
        loop {
            let (client, peer) = connection::accept_next(&listener, &mut connections, clock).await;
            let link = Arc::clone(&self);
            let probe_routes = self.probe_routes().remove(&peer);
            connections.spawn(async move {
                let upstream = probe_routes.map_or_else(|| *lock(&link.upstream), |probe_routes| probe_routes.far_end);
                if probe_routes.is_some_and(|probe_routes| !probe_routes.counts) {
                    return link.serve(client, upstream, clock, streams).await;
                }
                match link.slot() {
                    Some(_slot) => link.serve(client, upstream, clock, streams).await,
                    None => connection::reset(&client),
                }
            });
        }
    }

    /// Takes a connection slot, or returns `None` if the limit is reached.
    fn slot(&self) -> Option<ConnectionSlot<'_>> {
        let limit = self
            .halves
            .iter()
            .filter_map(|half| half.subscribe().borrow().connections_max);
        let limit = limit.min().unwrap_or(u32::MAX);
        let slot = ConnectionSlot(&self.connected);
        (self.connected.fetch_add(1, Ordering::Relaxed) < limit).then_some(slot)
    }

    /// Relays a connection to `upstream` under this link's rules until it ends.
    pub(super) async fn serve(&self, client: TcpStream, upstream: SocketAddr, clock: RunClock, streams: RngStreams) {
        let Ok(_permit) = self.open.try_acquire() else {
            return connection::reset(&client);
        };
        let number = self.accepted.fetch_add(1, Ordering::Relaxed);
        let context = Context {
            halves: &self.halves,
            upstream,
            clock,
            streams,
            name: format!("{}#{number}", self.name),
        };
        connection::serve(client, context, self.resets.subscribe()).await;
    }

    pub(super) async fn probe_round(
        &self,
        clock: RunClock,
        bytes: usize,
        deadline: impl Future<Output = ()>,
    ) -> io::Result<ProbeResult> {
        let mut probe = self.probe.lock().await;
        tokio::pin!(deadline);
        // Try twice, because the persistent probe connection may have been reset since its last use.
        for attempt in 0..2 {
            if probe.is_none() {
                tokio::select! {
                    biased;
                    opened = self.open_probe(clock) => *probe = opened?,
                    () = &mut deadline => {}
                }
            }
            let Some(open) = probe.as_mut() else { break };
            match open.round(clock, bytes, &mut deadline).await {
                Ok(result) => {
                    if !open.is_reusable() {
                        *probe = None;
                    }
                    return Ok(result);
                }
                Err(error) => {
                    *probe = None;
                    if attempt == 1 {
                        return Err(error);
                    }
                }
            }
        }
        // The link is holding back new connections, so nothing passes in either direction.
        let now = clock.now();
        let nothing = crate::HalfProbe {
            sent: now,
            arrived: None,
        };
        Ok(ProbeResult {
            forward: nothing,
            backward: nothing,
            tried: true,
        })
    }

    /// Opens `times` concurrent probe connections and returns how many were admitted.
    pub(super) async fn probe_connections(self: Arc<Self>, times: u32, clock: RunClock) -> io::Result<u32> {
        let mut attempts = JoinSet::new();
        for _ in 0..times {
            let link = Arc::clone(&self);
            attempts.spawn(async move {
                let dialling = PendingProbe::new(link.address.ip()).await?;
                let (from, far_end) = (dialling.source()?, dialling.far_end()?);
                let _route_guard = ProbeRouteGuard { link: &link, from };
                let probe_routes = ProbeRoute { far_end, counts: true };
                link.probe_routes().insert(from, probe_routes);
                dialling.try_connect(link.address, clock).await
            });
        }
        // Keep them all open until the last attempt has finished.
        let mut connected = Vec::new();
        while let Some(outcome) = attempts.join_next().await {
            connected.extend(outcome.map_err(io::Error::other)??);
        }
        Ok(u32::try_from(connected.len()).unwrap_or(u32::MAX))
    }

    async fn open_probe(&self, clock: RunClock) -> io::Result<Option<Probe>> {
        let dialling = PendingProbe::new(self.address.ip()).await?;
        let (from, far_end) = (dialling.source()?, dialling.far_end()?);
        let _route_guard = ProbeRouteGuard { link: self, from };
        let probe_routes = ProbeRoute { far_end, counts: false };
        self.probe_routes().insert(from, probe_routes);
        dialling.dial(self.address, clock).await
    }

    fn probe_routes(&self) -> MutexGuard<'_, BTreeMap<SocketAddr, ProbeRoute>> {
        lock(&self.probe_routes)
    }

    pub(super) fn close(&self) {
        for task in lock(&self.accepting).drain(..) {
            task.abort();
        }
    }
}

/// An occupied connection slot, released on drop.
struct ConnectionSlot<'a>(&'a AtomicU32);

impl Drop for ConnectionSlot<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Unregisters an expected probe connection on drop.
struct ProbeRouteGuard<'a> {
    link: &'a Link,
    from: SocketAddr,
}

impl Drop for ProbeRouteGuard<'_> {
    fn drop(&mut self) {
        self.link.probe_routes().remove(&self.from);
    }
}

/// Binds a listener on the link runtime and returns it with its address.
pub(super) async fn listen(
    name: &str,
    on: IpAddr,
    runtime: &Handle,
) -> Result<(TcpListener, SocketAddr), BackendError> {
    // A socket is registered with the runtime that creates it.
    let bound = runtime.spawn(async move { TcpListener::bind((on, 0)).await }).await;
    let what = format!("listen for link `{name}`");
    let listener = bound.map_err(|_| BackendError::Closed)?.map_err(os_error(&what))?;
    let address = listener.local_addr().map_err(os_error(&what))?;
    Ok((listener, address))
}

pub(super) fn os_error(what: &str) -> impl FnOnce(io::Error) -> BackendError {
    let what = what.to_owned();
    move |source| BackendError::Os { what, source }
}
