//! A connection pool for protocols that carry one request at a time on a connection.
//!
//! Load is open loop, so a node that pauses would get a new connection for every request, and that storm would prolong
//! the pause. The pool therefore grows at a limited rate. Other requests wait for a connection, the newest first: the
//! oldest would get one just before its deadline, and close it again.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use firedrill_core::base::lock;
use firedrill_workload::{Route, client::CallFailure};
use tokio::{sync::Notify, time::Instant};

/// A node gets one additional connection per interval, on average.
const DIAL_INTERVAL: Duration = Duration::from_millis(1);
/// It may get this many at once.
const DIAL_BURST: u32 = 256;
/// Closed connections that one request discards. Closing thousands at once would stall the load.
const DISCARDS_MAX: usize = 32;
/// Timeout for a connection that is opened before the load.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

/// A connection that can be pooled.
pub(super) trait Connection {
    /// Returns whether it is still open, as far as is known without waiting.
    fn is_open(&mut self) -> bool;
}

/// Connections to the nodes of one system.
pub(super) struct Pool<C>(Mutex<BTreeMap<SocketAddr, Arc<Node<C>>>>);

struct Node<C> {
    state: Mutex<State<C>>,
    /// Notified when a lease ends.
    released: Notify,
}

struct State<C> {
    idle: Vec<C>,
    /// Connections that are in use or being opened.
    leased: usize,
    /// When the dials so far would have ended if they were evenly spaced.
    dialled_until: Instant,
    /// Why the latest dial failed, if it did.
    refusal: Option<CallFailure>,
}

enum Offer<C> {
    Idle(C),
    Dial,
    Refusal(CallFailure),
    Wait,
}

/// The right to use one connection. Dropping it means that the connection was lost.
pub(super) struct Lease<C> {
    node: Arc<Node<C>>,
}

impl<C> Default for Pool<C> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<C: Connection> Pool<C> {
    fn node(&self, address: SocketAddr) -> Arc<Node<C>> {
        let new = || {
            let state = Mutex::new(State {
                idle: Vec::new(),
                leased: 0,
                dialled_until: Instant::now(),
                refusal: None,
            });
            let released = Notify::new();
            Arc::new(Node { state, released })
        };
        Arc::clone(lock(&self.0).entry(address).or_insert_with(new))
    }

    /// Returns an idle connection to `address`, or a new one from `dial`. While the node refuses connections, requests
    /// beyond the dial rate share the latest refusal.
    pub(super) async fn lease<F: Future<Output = Result<C, CallFailure>>>(
        &self,
        address: SocketAddr,
        route: &Route,
        dial: impl FnOnce() -> F,
    ) -> Result<(C, Lease<C>), CallFailure> {
        let node = self.node(address);
        let idle = loop {
            let released = node.released.notified();
            let offer = lock(&node.state).offer();
            match offer {
                Offer::Idle(connection) => break Some(connection),
                Offer::Dial => break None,
                Offer::Refusal(failure) => return Err(failure),
                Offer::Wait => {
                    route.set_timeout_reason("no connection to the node became free");
                    released.await;
                    route.take_timeout_reason();
                }
            }
        };
        let lease = Lease { node };
        if let Some(connection) = idle {
            return Ok((connection, lease));
        }
        // The dial rate may leave room for a waiting request too.
        lease.node.released.notify_last();
        // Boxed, because few requests dial and the future is large.
        let dialled = Box::pin(dial()).await;
        lock(&lease.node.state).refusal = dialled.as_ref().err().cloned();
        if dialled.is_err() {
            lease.node.released.notify_waiters();
        }
        Ok((dialled?, lease))
    }

    /// Closes every connection that is not in use.
    pub(super) fn close_idle(&self) {
        lock(&self.0).values().for_each(|node| lock(&node.state).idle.clear());
    }

    /// Opens `count` idle connections to `address`, at the dial rate. The error says how far that got.
    pub(super) async fn open<F: Future<Output = Result<C, CallFailure>>>(
        &self,
        address: SocketAddr,
        count: usize,
        dial: impl Fn() -> F,
    ) -> Result<(), String> {
        let (node, mut pace) = (self.node(address), tokio::time::interval(DIAL_INTERVAL));
        for opened in 0..count {
            pace.tick().await;
            let dialled = tokio::time::timeout(OPEN_TIMEOUT, dial()).await;
            let dialled = dialled.unwrap_or_else(|_| Err(CallFailure::refused("connect timed out")));
            let connection =
                dialled.map_err(|it| format!("{opened} were opened, and the next failed ({})", it.reason))?;
            lock(&node.state).idle.push(connection);
        }
        match lock(&node.state)
            .idle
            .iter_mut()
            .map(C::is_open)
            .filter(|is_open| !is_open)
            .count()
        {
            0 => Ok(()),
            closed => Err(format!("the node closed {closed} of them")),
        }
    }
}

impl<C: Connection> State<C> {
    fn offer(&mut self) -> Offer<C> {
        for _ in 0..DISCARDS_MAX {
            let Some(mut connection) = self.idle.pop() else { break };
            if connection.is_open() {
                self.leased += 1;
                return Offer::Idle(connection);
            }
            self.allow_replacement();
        }
        let now = Instant::now();
        if self.dialled_until >= now + DIAL_INTERVAL * DIAL_BURST {
            match &self.refusal {
                Some(failure) => return Offer::Refusal(failure.clone()),
                None if self.leased > 0 => return Offer::Wait,
                // No lease would end the wait.
                None => {}
            }
        } else {
            self.dialled_until = self.dialled_until.max(now) + DIAL_INTERVAL;
        }
        self.leased += 1;
        Offer::Dial
    }

    /// Replacing a connection that ended in order is no growth, so a server that closes after each response is not
    /// limited.
    fn allow_replacement(&mut self) {
        self.dialled_until = (self.dialled_until.checked_sub(DIAL_INTERVAL)).unwrap_or(self.dialled_until);
    }
}

impl<C: Connection> Lease<C> {
    /// Returns the connection for the next request.
    pub(super) fn keep(self, connection: C) {
        lock(&self.node.state).idle.push(connection);
    }

    /// Reports that the client closed the connection because it had its response.
    pub(super) fn close(self) {
        lock(&self.node.state).allow_replacement();
    }
}

impl<C> Drop for Lease<C> {
    fn drop(&mut self) {
        lock(&self.node.state).leased -= 1;
        self.node.released.notify_last();
    }
}

#[cfg(test)]
mod tests {
    use std::{
        net::Ipv4Addr,
        sync::atomic::{AtomicU32, Ordering},
    };

    use firedrill_core::base::{Nanos, RunClock};
    use tokio::task::JoinSet;

    use super::*;

    const ADDRESS: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 1);

    struct Fake(bool);

    impl Connection for Fake {
        fn is_open(&mut self) -> bool {
            self.0
        }
    }

    #[derive(Clone, Copy)]
    enum Server {
        /// Answers nothing until this many milliseconds have passed.
        PausesUntil(u64),
        ClosesAfterEachResponse,
        Refuses,
    }

    /// Sends 20,000 requests in a second, each with a timeout of 200 ms. Returns the number of dials, and each request's
    /// latency or error.
    async fn load(server: Server) -> (u32, Vec<Result<Duration, String>>) {
        let (clock, shared) = (
            RunClock::start_virtual(),
            Arc::new((Pool::default(), AtomicU32::new(0))),
        );
        let mut requests = JoinSet::new();
        for number in 0..20_000 {
            clock.sleep_until(Nanos::from_millis(number / 20)).await;
            let shared = Arc::clone(&shared);
            requests.spawn(async move {
                let ((pool, dials), route, began) = (&*shared, Route::default(), clock.now());
                let dial = || async {
                    dials.fetch_add(1, Ordering::Relaxed);
                    match server {
                        Server::Refuses => Err(CallFailure::refused("refused")),
                        _ => Ok(Fake(true)),
                    }
                };
                let request = async {
                    let (_, lease) = pool.lease(ADDRESS, &route, dial).await.map_err(|it| it.reason)?;
                    match server {
                        Server::PausesUntil(ms) => clock.sleep_until(Nanos::from_millis(ms)).await,
                        _ => clock.sleep(Duration::from_millis(1)).await,
                    }
                    lease.keep(Fake(matches!(server, Server::PausesUntil(_))));
                    Ok(clock.now().since(began))
                };
                let ended = tokio::time::timeout(Duration::from_millis(200), request).await;
                let result = ended.unwrap_or_else(|_| Err(route.take_timeout_reason().into_owned()));
                (number, result)
            });
        }
        let results = BTreeMap::from_iter(requests.join_all().await);
        (shared.1.load(Ordering::Relaxed), results.into_values().collect())
    }

    #[tokio::test(start_paused = true)]
    async fn paused_node_gets_no_storm_and_serves_as_soon_as_it_resumes() {
        let (dials, results) = load(Server::PausesUntil(600)).await;
        assert!((700..=DIAL_BURST + 601).contains(&dials), "{dials}");
        let waited = Err("deadline: no connection to the node became free".to_owned());
        assert!(results[..399 * 20].iter().all(Result::is_err) && results.contains(&waited));
        let after_pause = &results[601 * 20..];
        assert!(after_pause.iter().all(|it| *it == Ok(Duration::ZERO)));
        assert!(results[401 * 20..].iter().all(Result::is_ok));
    }

    #[tokio::test(start_paused = true)]
    async fn connections_that_end_in_order_are_replaced_at_any_rate() {
        let (dials, results) = load(Server::ClosesAfterEachResponse).await;
        assert_eq!(dials, 20_000);
        assert!(results.iter().all(|it| *it == Ok(Duration::from_millis(1))));
    }

    #[tokio::test(start_paused = true)]
    async fn refusals_fail_every_request_without_a_dial_for_each() {
        let (dials, results) = load(Server::Refuses).await;
        assert!((1000..=DIAL_BURST + 1001).contains(&dials), "{dials}");
        assert!(results.iter().all(|it| *it == Err("refused".to_owned())));
    }

    #[tokio::test(start_paused = true)]
    async fn request_discards_only_some_closed_connections() {
        let pool = Pool::default();
        pool.open(ADDRESS, 100, || async { Ok(Fake(false)) }).await.unwrap_err();
        let leased = pool
            .lease(ADDRESS, &Route::default(), || async { Ok(Fake(true)) })
            .await;
        assert!(leased.is_ok_and(|(connection, _)| connection.0));
        assert_eq!(lock(&pool.node(ADDRESS).state).idle.len(), 100 - DISCARDS_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_requests_dial_once_the_rate_allows() {
        let (clock, pool, mut requests) = (RunClock::start_virtual(), Arc::new(Pool::default()), JoinSet::new());
        for number in 0..=DIAL_BURST + 50 {
            if number == DIAL_BURST + 50 {
                clock.sleep(Duration::from_millis(100)).await;
            }
            let pool = Arc::clone(&pool);
            requests.spawn(async move {
                let _held = pool
                    .lease(ADDRESS, &Route::default(), || async { Ok(Fake(true)) })
                    .await;
                let leased_at = clock.now();
                clock.sleep(Duration::from_secs(2)).await;
                leased_at
            });
        }
        assert_eq!(
            requests.join_all().await.into_iter().max(),
            Some(Nanos::from_millis(100))
        );
    }

    #[tokio::test(start_paused = true)]
    async fn opening_is_paced_and_reports_what_the_node_closed() {
        let (pool, clock) = (Pool::default(), RunClock::start_virtual());
        assert_eq!(pool.open(ADDRESS, 501, || async { Ok(Fake(true)) }).await, Ok(()));
        assert_eq!(clock.now(), Nanos::from_millis(500));
        let closed = pool.open(ADDRESS, 3, || async { Ok(Fake(false)) }).await;
        assert_eq!(closed, Err("the node closed 3 of them".to_owned()));
    }
}
