//! Opens TCP connections to nodes, and checks whether an address accepts or refuses them.

use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use firedrill_core::base::{Nanos, RunClock, lock};
use tokio::net::TcpStream;

use crate::{BackendError, info::BoxedFuture};

/// Timeout for a local connection attempt.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);
/// Maximum wait for the children of a dead wrapper process to release the node's ports.
const REFUSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between connection attempts to a node that has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

type Connect = dyn Fn(SocketAddr) -> BoxedFuture<io::Result<TcpStream>> + Send + Sync;

/// Opens TCP connections to a node's listen addresses. The default connects from the host's network namespace.
#[derive(Clone, Default)]
pub(crate) struct Dialer(Option<Arc<Connect>>);

impl Dialer {
    pub(crate) fn new(
        connect: impl Fn(SocketAddr) -> BoxedFuture<io::Result<TcpStream>> + Send + Sync + 'static,
    ) -> Self {
        Self(Some(Arc::new(connect)))
    }

    pub(crate) async fn connect(&self, address: SocketAddr) -> io::Result<TcpStream> {
        match &self.0 {
            Some(connect) => connect(address).await,
            None => TcpStream::connect(address).await,
        }
    }
}

/// Where each relay of this process leads, by its address. A bound port of the host is unique among runs.
static RELAYS: Mutex<BTreeMap<SocketAddr, (Dialer, SocketAddr)>> = Mutex::new(BTreeMap::new());

/// Connects to an address that a backend gave out for a node. Use it instead of [`TcpStream::connect`].
///
/// If the node has its own namespaces, the address is that of a relay on the host. This function skips the relay and
/// returns a socket that is connected to the node itself, subject to the same faults.
///
/// # Errors
/// Fails as [`TcpStream::connect`] does.
pub async fn dial(address: SocketAddr) -> io::Result<TcpStream> {
    let relay = lock(&RELAYS).get(&address).cloned();
    let (dialer, upstream) = relay.unwrap_or((Dialer::default(), address));
    dialer.connect(upstream).await
}

/// Makes [`dial`] skip a relay, until it is dropped.
pub(crate) struct Shortcut(SocketAddr);

impl Shortcut {
    pub(crate) fn new(relay: SocketAddr, dialer: Dialer, upstream: SocketAddr) -> Self {
        lock(&RELAYS).insert(relay, (dialer, upstream));
        Self(relay)
    }
}

impl Drop for Shortcut {
    fn drop(&mut self) {
        lock(&RELAYS).remove(&self.0);
    }
}

/// Outcome of a connection attempt.
#[derive(Debug)]
pub(crate) enum ConnectOutcome {
    Accepted,
    Refused,
    NoAnswer,
}

/// Connects and closes the connection immediately.
pub(crate) async fn connect(address: SocketAddr, dialer: &Dialer, clock: RunClock) -> ConnectOutcome {
    tokio::select! {
        biased;
        connected = dialer.connect(address) => match connected {
            Ok(_) => ConnectOutcome::Accepted,
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => ConnectOutcome::Refused,
            Err(_) => ConnectOutcome::NoAnswer,
        },
        () = clock.sleep(CONNECT_TIMEOUT) => ConnectOutcome::NoAnswer,
    }
}

/// Polls each of a node's ports until it refuses connections, and fails on timeout. Returns the evidence text and a
/// time by which all ports were closed, or 0 if they were closed on the first attempt.
pub(crate) async fn all_refuse(
    node: &str,
    listens: &[SocketAddr],
    dialer: &Dialer,
    clock: RunClock,
) -> Result<(String, Nanos), BackendError> {
    let until = clock.now().plus(REFUSE_TIMEOUT);
    let (mut text, mut settled) = (String::new(), Nanos(0));
    for address in listens {
        loop {
            let outcome = connect(*address, dialer, clock).await;
            if matches!(outcome, ConnectOutcome::Refused) {
                text.push_str(&format!(", {address} refuses"));
                break;
            }
            if clock.now() >= until {
                return Err(BackendError::NoEvidence {
                    what: format!("node `{node}`: closing of {address} after its exit"),
                    timeout: REFUSE_TIMEOUT,
                    observed: format!("{outcome:?}"),
                });
            }
            clock.sleep(POLL_INTERVAL).await;
            settled = clock.now();
        }
    }
    Ok((text, settled))
}
