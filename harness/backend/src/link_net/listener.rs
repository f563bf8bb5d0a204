//! A listener that refuses connections while its node is down, as the node itself would.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use firedrill_core::base::RunClock;
use socket2::{Domain, Socket, Type};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
};

/// The length of the accept queue.
const BACKLOG: i32 = 4096;
/// Pause after a failure to listen or accept, such as when descriptors have run out.
const RETRY_INTERVAL: Duration = Duration::from_millis(1);

pub(super) struct Listener {
    pub(super) address: SocketAddr,
    /// Keeps the port while nothing listens on it.
    _reservation: Socket,
    listening: Option<TcpListener>,
    node_is_up: watch::Receiver<bool>,
}

impl Listener {
    /// Binds a free port. Call this on the link runtime.
    pub(super) fn bind(on: IpAddr, node_is_up: watch::Receiver<bool>) -> io::Result<Self> {
        let any_port = SocketAddr::new(on, 0);
        let reservation = Socket::new(Domain::for_address(any_port), Type::STREAM, None)?;
        reservation.bind(&any_port.into())?;
        reservation.set_reuse_address(true)?;
        let mut listener = Self {
            address: reservation.local_addr()?.as_socket().unwrap_or(any_port),
            _reservation: reservation,
            listening: None,
            node_is_up,
        };
        listener.follow_node()?;
        Ok(listener)
    }

    fn follow_node(&mut self) -> io::Result<()> {
        if !*self.node_is_up.borrow_and_update() {
            self.listening = None;
        } else if self.listening.is_none() {
            let socket = Socket::new(Domain::for_address(self.address), Type::STREAM.nonblocking(), None)?;
            socket.set_reuse_address(true)?;
            socket.bind(&self.address.into())?;
            socket.listen(BACKLOG)?;
            self.listening = Some(TcpListener::from_std(socket.into())?);
        }
        Ok(())
    }

    /// Accepts the next connection, reaping finished `connections` while it waits.
    pub(super) async fn accept(&mut self, connections: &mut JoinSet<()>, clock: RunClock) -> (TcpStream, SocketAddr) {
        loop {
            if self.follow_node().is_err() {
                clock.sleep(RETRY_INTERVAL).await;
                continue;
            }
            let accepted = async {
                match &self.listening {
                    Some(listener) => accept_next(listener, connections, clock).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                Ok(()) = self.node_is_up.changed() => {}
                accepted = accepted => return accepted,
            }
        }
    }
}

/// Accepts the next connection on `listener`, reaping finished `connections` while it waits.
pub(crate) async fn accept_next(
    listener: &TcpListener,
    connections: &mut JoinSet<()>,
    clock: RunClock,
) -> (TcpStream, SocketAddr) {
    loop {
        let accepted = tokio::select! {
            biased;
            Some(_) = connections.join_next() => continue,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok(client) => return client,
            Err(_) => clock.sleep(RETRY_INTERVAL).await,
        }
    }
}
