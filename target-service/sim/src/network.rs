//! The addresses, listeners and links that all systems of a simulated run share.

use std::{
    collections::BTreeMap,
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex, Weak},
};

use firedrill_backend::{Count, Effect};
use firedrill_core::base::{RunClock, lock};
use target_service::host::Socket;
use tokio::sync::mpsc;

use crate::connection::{Connection, LATENCY, Link, Side, SimSocket, SocketOwner};

/// Connections that a listener has not accepted yet. Further ones are refused.
const BACKLOG_MAX: usize = 4096;
/// Ports below this are never given out, so a scenario can rely on nothing listening there.
const FIRST_PORT: u16 = 1024;

type AcceptQueue = mpsc::Sender<Box<dyn Socket>>;

/// The simulated network.
#[derive(Debug, Default)]
pub(crate) struct Network(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    ports_used: u16,
    last_id: u64,
    listeners: BTreeMap<SocketAddr, (Weak<dyn SocketOwner>, AcceptQueue)>,
    /// The link that each address leads through, and the address at its far end.
    links: BTreeMap<SocketAddr, (Arc<Link>, SocketAddr)>,
}

impl Network {
    /// Returns a number that no process, task or connection has.
    pub(crate) fn next_id(&self) -> u64 {
        let mut state = lock(&self.0);
        state.last_id += 1;
        state.last_id
    }

    /// Returns an unused address, or `None` if there is none left.
    pub(crate) fn reserve(&self) -> Option<SocketAddr> {
        let mut state = lock(&self.0);
        let port = FIRST_PORT.checked_add(state.ports_used)?;
        state.ports_used += 1;
        Some((Ipv4Addr::LOCALHOST, port).into())
    }

    /// Returns an address that leads through `link` to `upstream`.
    pub(crate) fn route(&self, link: Arc<Link>, upstream: SocketAddr) -> Option<SocketAddr> {
        let address = self.reserve()?;
        lock(&self.0).links.insert(address, (link, upstream));
        Some(address)
    }

    pub(crate) fn listen(
        &self,
        process: Weak<dyn SocketOwner>,
        address: SocketAddr,
    ) -> io::Result<mpsc::Receiver<Box<dyn Socket>>> {
        if self.listener(address).is_some() {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        let (accept, accepted) = mpsc::channel(BACKLOG_MAX);
        lock(&self.0).listeners.insert(address, (process, accept));
        Ok(accepted)
    }

    /// Returns the process that listens on `address`, and its accept queue.
    pub(crate) fn listener(&self, address: SocketAddr) -> Option<(Arc<dyn SocketOwner>, AcceptQueue)> {
        let (process, accept) = lock(&self.0).listeners.get(&address)?.clone();
        Some((process.upgrade().filter(|it| it.is_alive())?, accept)).filter(|(_, accept)| !accept.is_closed())
    }

    /// Connects `from` to `address`, and waits for the server's first byte.
    pub(crate) async fn connect(&self, from: Arc<dyn SocketOwner>, address: SocketAddr) -> io::Result<SimSocket> {
        let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
        let route = lock(&self.0).links.get(&address).cloned();
        let (link, upstream) = route.unwrap_or_else(|| (Arc::default(), address));
        let Some(connection) = Connection::open(self.next_id(), &link, false) else {
            link.half(Side::Client).count(Effect::Reset, Count::connections(1));
            RunClock::start_virtual().sleep(2 * LATENCY).await;
            return Err(refused());
        };
        let mut socket = SimSocket::new(Arc::clone(&connection), Side::Client, from);
        link.handshake().await;
        let (server, accept) = self.listener(upstream).ok_or_else(refused)?;
        let accepted = SimSocket::new(connection, Side::Server, server);
        accept.try_send(Box::new(accepted)).map_err(|_| refused())?;
        socket.first_byte().await?;
        Ok(socket)
    }
}
