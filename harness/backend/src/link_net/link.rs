//! One link: accepts connections, relays them under its rules, and probes itself.
//!
//! Unless a rule sets a limit, only the limit on open files bounds the number of connections.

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
use tokio::{net::TcpStream, runtime::Handle, sync::watch, task::JoinSet};

use super::{
    connection::{self, Context},
    half::Half,
    listener::Listener,
    probe::{PendingProbe, Probe},
};
use crate::{BackendError, Count, Effect, ProbeResult, connect::Dialer};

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
    dialer: Dialer,
    pub(super) on_dialled: std::sync::OnceLock<Box<connection::OnDialled>>,
    pub(super) halves: [Half; 2],
    pub(super) resets: watch::Sender<u64>,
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
        (upstream, dialer): (SocketAddr, Dialer),
        runtime: &Handle,
        clock: RunClock,
        streams: RngStreams,
    ) -> Result<Arc<Self>, BackendError> {
        // Probes dial this listener, so it stays open while the node is down.
        let listener = listen(&name, on, watch::channel(true).1, runtime).await?;
        let link = Arc::new(Self {
            name,
            address: listener.address,
            upstream: Mutex::new(upstream),
            dialer,
            on_dialled: std::sync::OnceLock::new(),
            halves: Default::default(),
            resets: watch::Sender::new(0),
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
        listener: Listener,
        runtime: &Handle,
        clock: RunClock,
        streams: RngStreams,
    ) {
        let task = runtime.spawn(Arc::clone(self).accept(listener, clock, streams));
        lock(&self.accepting).push(task.abort_handle());
    }

    async fn accept(self: Arc<Self>, mut listener: Listener, clock: RunClock, streams: RngStreams) {
        let mut connections = JoinSet::new();
        loop {
            let (client, peer) = listener.accept(&mut connections, clock).await;
            let link = Arc::clone(&self);
            let probe = self.probe_routes().remove(&peer);
            connections.spawn(async move {
                let Some(probe) = probe else {
                    let upstream = *lock(&link.upstream);
                    return link.relay(client, upstream, clock, streams).await;
                };
                match probe.counts.then(|| link.slot()) {
                    Some(None) => connection::reset(&client),
                    _slot => link.serve(client, (probe.far_end, true), clock, streams).await,
                }
            });
        }
    }

    /// Relays a connection of the target to `upstream`, unless it exceeds the connection limit.
    pub(super) async fn relay(&self, client: TcpStream, upstream: SocketAddr, clock: RunClock, streams: RngStreams) {
        let Some(_slot) = self.slot() else {
            self.halves[0].count(Effect::Reset, Count::connections(1));
            return connection::reset(&client);
        };
        self.serve(client, (upstream, false), clock, streams).await;
    }

    /// Records that traffic escaped the rules of this link, if it has any.
    pub(super) fn note_bypass(&self, text: &str, clock: RunClock) {
        self.halves.iter().for_each(|half| half.note_bypass(text, clock));
    }

    /// Takes a connection slot, or returns `None` if the limit is reached.
    fn slot(&self) -> Option<ConnectionSlot<'_>> {
        let limit = self.halves.iter().filter_map(|half| half.rule().connections_max);
        let limit = limit.min().unwrap_or(u32::MAX);
        let slot = ConnectionSlot(&self.connected);
        (self.connected.fetch_add(1, Ordering::Relaxed) < limit).then_some(slot)
    }

    /// Relays a connection to `upstream` under this link's rules until it ends.
    async fn serve(
        &self,
        client: TcpStream,
        (upstream, is_probe): (SocketAddr, bool),
        clock: RunClock,
        streams: RngStreams,
    ) {
        let number = self.accepted.fetch_add(1, Ordering::Relaxed);
        let context = Context {
            halves: &self.halves,
            upstream,
            dialer: if is_probe { &Dialer::default() } else { &self.dialer },
            on_dialled: self.on_dialled.get().map(Box::as_ref).filter(|_| !is_probe),
            is_probe,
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

/// Binds a listener on the link runtime. It refuses connections while `node_is_up` is false.
pub(super) async fn listen(
    name: &str,
    on: IpAddr,
    node_is_up: watch::Receiver<bool>,
    runtime: &Handle,
) -> Result<Listener, BackendError> {
    // A socket is registered with the runtime that creates it.
    let bound = runtime.spawn(async move { Listener::bind(on, node_is_up) }).await;
    let bound = bound.map_err(|_| BackendError::Closed)?;
    bound.map_err(BackendError::os(&format!("listen for `{name}`")))
}
