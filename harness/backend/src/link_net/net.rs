//! The set of a backend's links, and the thread that runs them.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex, atomic::Ordering},
    time::Duration,
};

use firedrill_core::base::{Nanos, RngStreams, RunClock, lock};
use tokio::{
    runtime::Handle,
    sync::{oneshot, watch},
    task::JoinSet,
};

use super::{
    link::{Link, listen},
    shared_proxy::{Links, PeerResolver, SharedProxy},
};
use crate::{
    BackendError, Count, Direction, Effect, LinkId, LinkRule, Plane, ProbeResult, Traffic,
    connect::{Dialer, Shortcut},
    connection_log::ConnectionLog,
};

/// Maximum nodes whose links all have proxies.
pub const PROXIED_NODES_MAX: usize = 64;
/// Maximum links per backend: enough for every ordered pair of nodes, and for their clients.
const LINKS_MAX: usize = PROXIED_NODES_MAX * PROXIED_NODES_MAX;
/// Timeout for a probe of the fault-free control link.
const CONTROL_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval between searches for traffic that bypasses the proxies, while a rule is set between nodes.
const BYPASS_INTERVAL: Duration = Duration::from_millis(50);

/// Traffic from one node to another that does not pass through a proxy.
pub(crate) struct BypassReport {
    pub(crate) from: String,
    pub(crate) to: String,
    pub(crate) text: String,
}

/// How the proxies reach a node.
struct Upstream {
    dialer: Dialer,
    is_up: watch::Sender<bool>,
}

/// The links of a backend.
pub struct LinkNet {
    clock: RunClock,
    streams: RngStreams,
    runtime: Handle,
    links: Links,
    nodes: Mutex<BTreeMap<String, Upstream>>,
    shared_proxies: Mutex<Vec<tokio::task::AbortHandle>>,
    shortcuts: Mutex<Vec<Shortcut>>,
    /// A link that never has a rule. Probing it distinguishes a cut from a busy machine.
    control: Arc<Link>,
    pub(crate) connections: Arc<ConnectionLog>,
    /// Dropped to end the thread.
    _stop: oneshot::Sender<()>,
    thread: Mutex<Option<std::thread::JoinHandle<()>>>,
}

impl std::fmt::Debug for LinkNet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LinkNet")
            .field("links", &self.names())
            .finish_non_exhaustive()
    }
}

impl LinkNet {
    /// Starts the link thread.
    ///
    /// # Errors
    /// Fails if the thread or a socket cannot be created.
    pub async fn start(clock: RunClock, streams: RngStreams) -> Result<Self, BackendError> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(BackendError::os("create the link runtime"))?;
        let handle = runtime.handle().clone();
        let (stop, stopped) = oneshot::channel::<()>();
        let thread = std::thread::Builder::new()
            .name("links".to_owned())
            .spawn(move || {
                // Returns when the sender is dropped. Dropping the runtime then ends all link tasks.
                let _ = runtime.block_on(stopped);
            })
            .map_err(BackendError::os("start the link thread"))?;
        let nowhere = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
        let here = IpAddr::from(Ipv4Addr::LOCALHOST);
        let control = Link::open(
            "control".to_owned(),
            here,
            (nowhere, Dialer::default()),
            &handle,
            clock,
            streams,
        )
        .await?;
        Ok(Self {
            clock,
            streams,
            runtime: handle,
            links: Links::default(),
            nodes: Mutex::default(),
            shared_proxies: Mutex::default(),
            shortcuts: Mutex::default(),
            control,
            connections: Arc::default(),
            _stop: stop,
            thread: Mutex::new(Some(thread)),
        })
    }

    fn with_node<T>(&self, node: &str, access: impl FnOnce(&mut Upstream) -> T) -> T {
        access(lock(&self.nodes).entry(node.to_owned()).or_insert_with(|| Upstream {
            dialer: Dialer::default(),
            is_up: watch::Sender::new(true),
        }))
    }

    /// Sets how links that are opened later connect to `node`.
    pub(crate) fn set_dialer(&self, node: &str, dialer: Dialer) {
        self.with_node(node, |it| it.dialer = dialer);
    }

    pub(crate) fn dialer(&self, node: &str) -> Dialer {
        self.with_node(node, |it| it.dialer.clone())
    }

    /// Returns a flag that is true at first. While it is false, the node's shared proxies and the addresses from
    /// [`LinkNet::listen_on`] refuse connections.
    pub(crate) fn is_up(&self, node: &str) -> watch::Sender<bool> {
        self.with_node(node, |it| it.is_up.clone())
    }

    /// Waits until the listeners have acted on earlier changes of [`LinkNet::is_up`].
    pub(crate) async fn sync_listeners(&self) {
        // The link thread runs tasks in the order in which they were woken.
        let _ = self.on_link_thread(async {}).await;
    }

    /// Opens a link to `upstream` that listens on the local address `on`. Returns the address to dial.
    ///
    /// # Errors
    /// Fails if the link is already open, there are too many links, or no socket is available.
    pub async fn open(&self, id: LinkId, on: IpAddr, upstream: SocketAddr) -> Result<SocketAddr, BackendError> {
        {
            let links = lock(&self.links);
            if links.contains_key(&id) {
                return Err(BackendError::Limit(format!("link `{id}` is already open")));
            }
            if links.len() >= LINKS_MAX {
                return Err(BackendError::Limit(format!("cannot open more than {LINKS_MAX} links")));
            }
        }
        let upstream = (upstream, self.dialer(&id.to));
        let link = Link::open(id.to_string(), on, upstream, &self.runtime, self.clock, self.streams).await?;
        if let crate::Endpoint::Node(from) = &id.from {
            let (log, from, to, clock) = (Arc::clone(&self.connections), from.clone(), id.to.clone(), self.clock);
            let record = move |began, refused| log.add(&from, &to, refused, (began, clock.now()));
            link.on_dialled.get_or_init(|| Box::new(record));
        }
        let address = link.address;
        lock(&self.links).insert(id, link);
        Ok(address)
    }

    /// Makes a link also listen on the local address `on`, under the same rules. Returns the address to dial.
    ///
    /// # Errors
    /// Fails if the link is not open or no socket is available.
    pub async fn listen_on(&self, id: &LinkId, on: IpAddr) -> Result<SocketAddr, BackendError> {
        let link = self.find(id)?;
        let listener = listen(&link.name, on, self.is_up(&id.to).subscribe(), &self.runtime).await?;
        let address = listener.address;
        link.spawn_acceptor(listener, &self.runtime, self.clock, self.streams);
        Ok(address)
    }

    /// Opens a shared proxy on the local address `on` for all nodes that dial node `to` at `upstream`. Returns the
    /// address to dial. Each connection uses the link of the node that `resolver` identifies, if any.
    ///
    /// # Errors
    /// Fails if there are too many shared proxies or no socket is available.
    pub async fn open_shared_proxy(
        &self,
        to: &str,
        on: IpAddr,
        upstream: SocketAddr,
        resolver: Option<PeerResolver>,
    ) -> Result<SocketAddr, BackendError> {
        self.spawn_shared_proxy(to, on, (upstream, self.dialer(to)), resolver)
            .await
    }

    /// Opens a relay on the local address `on`, which has no rules and connects to node `to` with `dialer`. Returns the
    /// address to dial. [`crate::dial`] skips the relay.
    pub(crate) async fn open_relay(
        &self,
        to: &str,
        on: IpAddr,
        (upstream, dialer): (SocketAddr, Dialer),
    ) -> Result<SocketAddr, BackendError> {
        let address = self
            .spawn_shared_proxy(to, on, (upstream, dialer.clone()), None)
            .await?;
        lock(&self.shortcuts).push(Shortcut::new(address, dialer, upstream));
        Ok(address)
    }

    async fn spawn_shared_proxy(
        &self,
        to: &str,
        on: IpAddr,
        (upstream, dialer): (SocketAddr, Dialer),
        resolver: Option<PeerResolver>,
    ) -> Result<SocketAddr, BackendError> {
        if lock(&self.shared_proxies).len() >= LINKS_MAX {
            return Err(BackendError::Limit(format!(
                "cannot open more than {LINKS_MAX} shared proxies"
            )));
        }
        let proxy = SharedProxy {
            to: to.to_owned(),
            upstream,
            dialer,
            resolver,
            links: Arc::clone(&self.links),
            clock: self.clock,
            streams: self.streams,
        };
        let listener = listen(to, on, self.is_up(to).subscribe(), &self.runtime).await?;
        let address = listener.address;
        let task = self.runtime.spawn(proxy.accept(listener));
        lock(&self.shared_proxies).push(task.abort_handle());
        Ok(address)
    }

    /// Calls `scan` regularly while a rule is set between nodes, and records the traffic that escapes one.
    pub(crate) fn watch_for_bypasses(&self, scan: impl Fn() -> Vec<BypassReport> + Send + Sync + 'static) {
        let (links, clock, scan) = (Arc::clone(&self.links), self.clock, Arc::new(scan));
        let task = self.runtime.spawn(async move {
            loop {
                clock.sleep(BYPASS_INTERVAL).await;
                let has_rule = |(id, link): (&LinkId, &Arc<Link>)| {
                    id.plane == Plane::Peer && link.halves.iter().any(|half| !half.rule().is_clear())
                };
                if !lock(&links).iter().any(has_rule) {
                    continue;
                }
                let scan = Arc::clone(&scan);
                for found in tokio::task::spawn_blocking(move || scan()).await.unwrap_or_default() {
                    if let Some(link) = lock(&links).get(&LinkId::between(&found.from, &found.to)) {
                        link.halves[Direction::Forward as usize].note_bypass(&found.text, clock);
                    }
                }
            }
        });
        lock(&self.shared_proxies).push(task.abort_handle());
    }

    /// Returns what rules have done to the traffic of these link directions, in total.
    ///
    /// # Errors
    /// Fails if a link is not open.
    pub fn traffic(&self, halves: &[(LinkId, Direction)]) -> Result<Traffic, BackendError> {
        let mut sum = Traffic::default();
        for (id, direction) in halves {
            sum.merge(&lock(&self.find(id)?.halves[*direction as usize].traffic));
        }
        Ok(sum)
    }

    /// Returns the open links.
    #[must_use]
    pub fn names(&self) -> Vec<LinkId> {
        lock(&self.links).keys().cloned().collect()
    }

    /// Applies all rules atomically and returns the time at which they took effect.
    ///
    /// # Errors
    /// Fails if a link is not open, in which case no rule is set.
    pub async fn set_rules(&self, rules: &[(LinkId, Direction, LinkRule)]) -> Result<Nanos, BackendError> {
        let mut found = Vec::with_capacity(rules.len());
        for (id, direction, rule) in rules {
            found.push((self.find(id)?, *direction, *rule));
        }
        let clock = self.clock;
        // Running on the link thread makes this atomic with respect to all connections.
        self.on_link_thread(async move {
            for (link, direction, rule) in found {
                link.halves[direction as usize].set(rule, clock);
            }
            clock.now()
        })
        .await
    }

    /// Sends new connections to a different `upstream`.
    ///
    /// # Errors
    /// Fails if the link is not open.
    pub fn set_upstream(&self, id: &LinkId, upstream: SocketAddr) -> Result<(), BackendError> {
        *lock(&self.find(id)?.upstream) = upstream;
        Ok(())
    }

    /// Clears a link's rules in the background, for callers that cannot await.
    pub fn clear_soon(&self, id: &LinkId) {
        // A closed link has no rules to clear.
        if let Ok(link) = self.find(id) {
            let clock = self.clock;
            self.runtime.spawn(async move {
                for half in &link.halves {
                    half.set(LinkRule::default(), clock);
                }
            });
        }
    }

    /// Resets every connection of a link at both ends. Returns their number, excluding probes.
    ///
    /// # Errors
    /// Fails if the link is not open.
    pub async fn reset(&self, id: &LinkId) -> Result<usize, BackendError> {
        let link = self.find(id)?;
        self.on_link_thread(async move {
            let count = link.connected.load(Ordering::Relaxed) as usize;
            link.halves[0].count(Effect::Reset, Count::connections(count as u64));
            link.resets.send_modify(|generation| *generation += 1);
            count
        })
        .await
    }

    /// Opens `times` concurrent probe connections to a link and returns how many were admitted.
    ///
    /// # Errors
    /// Fails if the link is not open or no sockets are available.
    pub async fn probe_connections(&self, id: &LinkId, times: u32) -> Result<u32, BackendError> {
        let (link, clock) = (self.find(id)?, self.clock);
        let admitted = self.on_link_thread(link.probe_connections(times, clock)).await?;
        admitted.map_err(BackendError::os("dial a link"))
    }

    /// Returns the bytes delivered in one direction, over all connections.
    ///
    /// # Errors
    /// Fails if the link is not open.
    pub fn delivered_bytes(&self, id: &LinkId, direction: Direction) -> Result<u64, BackendError> {
        Ok(self.find(id)?.halves[direction as usize].delivered_bytes())
    }

    /// Sends a frame of `bytes` bytes in each direction through each link. Returns when all have arrived, or else
    /// `timeout` after the same frame has passed through the control link.
    ///
    /// # Errors
    /// Fails if a link is not open or the control probe does not arrive.
    pub async fn probe(
        &self,
        ids: &[LinkId],
        bytes: usize,
        timeout: Duration,
    ) -> Result<Vec<ProbeResult>, BackendError> {
        let links: Vec<Arc<Link>> = ids.iter().map(|id| self.find(id)).collect::<Result<_, _>>()?;
        let clock = self.clock;
        let control = Arc::clone(&self.control);
        self.on_link_thread(async move {
            let expired = watch::Sender::new(false);
            let mut rounds = JoinSet::new();
            for (index, link) in links.into_iter().enumerate() {
                let mut expired = expired.subscribe();
                rounds.spawn(async move {
                    let expired = async move {
                        // A closed channel also means that the wait is over.
                        let _ = expired.wait_for(|expired| *expired).await;
                    };
                    (index, link.probe_round(clock, bytes, expired).await)
                });
            }
            let bound = async {
                let seen = control.probe_round(clock, bytes, clock.sleep(CONTROL_TIMEOUT)).await;
                clock.sleep(timeout).await;
                expired.send_replace(true);
                seen
            };
            let rounds = async {
                let mut results = BTreeMap::new();
                while let Some(Ok((index, result))) = rounds.join_next().await {
                    results.insert(index, result);
                }
                results
            };
            tokio::pin!(bound, rounds);
            let (results, control) = tokio::select! {
                biased;
                results = &mut rounds => (results, None),
                control = &mut bound => (rounds.await, Some(control)),
            };
            if let Some(control) = control {
                let seen = control.map_err(BackendError::os("probe the control link"))?;
                if seen.forward.arrived.is_none() || seen.backward.arrived.is_none() {
                    return Err(BackendError::NoEvidence {
                        what: "delivery on the fault-free control link".to_owned(),
                        timeout: CONTROL_TIMEOUT,
                        observed: "this machine is too busy to distinguish a cut from a delay".to_owned(),
                    });
                }
            }
            results
                .into_values()
                .map(|result| result.map_err(BackendError::os("probe a link")))
                .collect()
        })
        .await?
    }

    /// Closes every link and its connections. Idempotent.
    pub async fn close(&self) {
        self.connections.finish();
        self.close_shared_proxies();
        let links: Vec<Arc<Link>> = std::mem::take(&mut *lock(&self.links)).into_values().collect();
        let _ = self
            .on_link_thread(async move {
                for link in links {
                    link.close();
                }
            })
            .await;
    }

    fn close_shared_proxies(&self) {
        // Another run may take a port as soon as it is closed.
        lock(&self.shortcuts).clear();
        for proxy in lock(&self.shared_proxies).drain(..) {
            proxy.abort();
        }
    }

    fn find(&self, id: &LinkId) -> Result<Arc<Link>, BackendError> {
        let links = lock(&self.links);
        links
            .get(id)
            .cloned()
            .ok_or_else(|| BackendError::UnknownLink(id.clone()))
    }

    async fn on_link_thread<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, BackendError> {
        self.runtime.spawn(work).await.map_err(|_| BackendError::Closed)
    }
}

impl Drop for LinkNet {
    fn drop(&mut self) {
        self.close_shared_proxies();
        for link in std::mem::take(&mut *lock(&self.links)).into_values() {
            link.close();
        }
        self.control.close();
        // The thread exits when `_stop` is dropped, right after this. It is not joined.
        drop(lock(&self.thread).take());
    }
}
