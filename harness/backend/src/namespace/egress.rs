//! Relays TCP connections from a node to a service outside its namespaces, such as an OTLP collector on the host.

use std::{io, time::Duration};

use firedrill_core::base::RunClock;
use socket2::{SockRef, Socket};
use tokio::{
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

use crate::{Egress, link_net::accept_next};

/// Maximum concurrent connections per node and service. Further ones are closed.
const CONNECTIONS_MAX: usize = 1024;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Listens on the service's address with `socket`, which belongs to a node. The returned future relays connections.
pub(super) fn listen(socket: Socket, service: Egress, clock: RunClock) -> io::Result<impl Future<Output = ()> + use<>> {
    socket.bind(&service.address.into())?;
    socket.listen(128)?;
    let listener = TcpListener::from_std(socket.into())?;
    Ok(relay_all(listener, (service.host, service.address.port()), clock))
}

/// Relays the connections of `listener` to the host and port `service`, until it is dropped.
pub(crate) async fn relay_all(listener: TcpListener, service: (String, u16), clock: RunClock) {
    let mut connections = JoinSet::new();
    loop {
        let (node, _) = accept_next(&listener, &mut connections, clock).await;
        if connections.len() < CONNECTIONS_MAX {
            connections.spawn(relay(node, service.clone()));
        }
    }
}

async fn relay(mut node: TcpStream, service: (String, u16)) {
    let relayed = async {
        let mut outside = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(service)).await??;
        outside.set_nodelay(true)?;
        node.set_nodelay(true)?;
        tokio::io::copy_bidirectional(&mut node, &mut outside).await
    };
    if relayed.await.is_err() {
        let _ = SockRef::from(&node).set_linger(Some(Duration::ZERO));
    }
}
