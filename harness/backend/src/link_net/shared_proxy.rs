//! A shared proxy: one address at which all peers dial a node, for programs that advertise a single address.
//!
//! Each accepted connection is assigned to the link of the node that made it, so rules still apply per ordered pair.
//! Other connections are relayed without rules. If one could have come from a node that a rule applies to, that is
//! recorded as a bypass.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use firedrill_core::base::{RngStreams, RunClock, lock};
use tokio::{net::TcpStream, task::JoinSet};

use super::{
    connection::{self, Context},
    half::Half,
    link::Link,
    listener::Listener,
};
use crate::{LinkId, Plane, connect::Dialer};

/// A client that closes this soon without sending anything was only checking whether it can connect.
const CONNECT_CHECK: Duration = Duration::from_millis(100);

/// Links by id, shared with the shared proxies.
pub(super) type Links = Arc<Mutex<BTreeMap<LinkId, Arc<Link>>>>;

/// Identifies the node that made a connection, given the peer and local addresses. May block.
pub type PeerResolver = Arc<dyn Fn(SocketAddr, SocketAddr) -> Option<String> + Send + Sync>;

/// The shared proxy of one node.
pub(super) struct SharedProxy {
    pub(super) to: String,
    pub(super) upstream: SocketAddr,
    pub(super) dialer: Dialer,
    /// `None` if no node dials this proxy.
    pub(super) resolver: Option<PeerResolver>,
    pub(super) links: Links,
    pub(super) clock: RunClock,
    pub(super) streams: RngStreams,
}

impl SharedProxy {
    pub(super) async fn accept(self, mut listener: Listener) {
        let proxy = Arc::new(self);
        let mut connections = JoinSet::new();
        loop {
            let (client, far) = listener.accept(&mut connections, proxy.clock).await;
            connections.spawn(Arc::clone(&proxy).serve(client, far, listener.address));
        }
    }

    async fn serve(self: Arc<Self>, client: TcpStream, far: SocketAddr, near: SocketAddr) {
        let Some(link) = self.route(far, near).await else {
            let context = Context {
                halves: &<[Half; 2]>::default(),
                upstream: self.upstream,
                dialer: &self.dialer,
                on_dialled: None,
                is_probe: false,
                clock: self.clock,
                streams: self.streams,
                name: self.to.clone(),
            };
            let never = tokio::sync::watch::Sender::new(0);
            return connection::serve(client, context, never.subscribe()).await;
        };
        if link.halves.iter().any(|half| half.rule().cut) {
            let first_byte = tokio::time::timeout(CONNECT_CHECK, client.peek(&mut [0])).await;
            if matches!(first_byte, Ok(Ok(0) | Err(_))) {
                let text = format!(
                    "{}: the connect check {far} -> {near} succeeded during the cut",
                    link.name
                );
                link.note_bypass(&text, self.clock);
            }
        }
        link.relay(client, self.upstream, self.clock, self.streams).await;
    }

    /// Returns the link of the node that dialled from `far`, if any.
    async fn route(&self, far: SocketAddr, near: SocketAddr) -> Option<Arc<Link>> {
        let resolver = Arc::clone(self.resolver.as_ref()?);
        // Reading /proc is slow and must not block the single link thread.
        let from = tokio::task::spawn_blocking(move || resolver(far, near)).await;
        let links = lock(&self.links);
        if let Ok(Some(from)) = from {
            return links.get(&LinkId::between(&from, &self.to)).cloned();
        }
        let text = format!(
            "the connection {far} -> {near} to {} could not be traced to a node, as happens if it closes at once",
            self.to
        );
        let candidates = links
            .iter()
            .filter(|(id, _)| id.to == self.to && id.plane == Plane::Peer);
        candidates.for_each(|(_, link)| link.note_bypass(&text, self.clock));
        None
    }
}
