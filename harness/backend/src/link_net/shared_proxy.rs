//! A shared proxy: one address at which all peers dial a node, for programs that advertise a single address.
//!
//! Each accepted connection is assigned to the link of the node that made it, so rules still apply per ordered pair.
//! Connections from unknown processes, or from nodes without a link to the target, are reset. A node that dials itself
//! is let through.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::{Arc, Mutex},
};

use firedrill_core::base::{RngStreams, RunClock, lock};
use tokio::{
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

use super::{
    connection::{self, Context},
    half::Half,
    link::{CONNECTIONS_MAX, Link},
};
use crate::LinkId;

/// Links by id, shared with the shared proxies.
pub(super) type Links = Arc<Mutex<BTreeMap<LinkId, Arc<Link>>>>;

/// Identifies the node that made a connection, given the peer and local addresses. May block.
pub type PeerResolver = Arc<dyn Fn(SocketAddr, SocketAddr) -> Option<String> + Send + Sync>;

/// The shared proxy of one node.
pub(super) struct SharedProxy {
    pub(super) to: String,
    pub(super) upstream: SocketAddr,
    pub(super) resolver: PeerResolver,
    pub(super) links: Links,
    pub(super) clock: RunClock,
    pub(super) streams: RngStreams,
}

/// How a connection is routed.
enum Route {
    /// Through a link, subject to its rules.
    Link(Arc<Link>),
    /// Directly, because the node dialled itself.
    Loopback,
}

impl SharedProxy {
    pub(super) async fn listen(on: IpAddr) -> std::io::Result<TcpListener> {
        TcpListener::bind((on, 0)).await
    }

    pub(super) async fn accept(self, listener: TcpListener) {
        let proxy = Arc::new(self);
        let mut connections = JoinSet::new();
        loop {
            let (client, _) = connection::accept_next(&listener, &mut connections, proxy.clock).await;
            if connections.len() >= CONNECTIONS_MAX {
                connection::reset(&client);
                continue;
            }
            connections.spawn(Arc::clone(&proxy).serve(client));
        }
    }

    async fn serve(self: Arc<Self>, client: TcpStream) {
        match self.route(&client).await {
            Some(Route::Link(link)) => link.serve(client, self.upstream, self.clock, self.streams).await,
            Some(Route::Loopback) => {
                let halves: [Half; 2] = Default::default();
                let context = Context {
                    halves: &halves,
                    upstream: self.upstream,
                    clock: self.clock,
                    streams: self.streams,
                    name: format!("{0}->{0}", self.to),
                };
                let never = tokio::sync::watch::Sender::new(0);
                connection::serve(client, context, never.subscribe()).await;
            }
            None => connection::reset(&client),
        }
    }

    async fn route(&self, client: &TcpStream) -> Option<Route> {
        let (far, near) = (client.peer_addr().ok()?, client.local_addr().ok()?);
        let resolver = Arc::clone(&self.resolver);
        // Reading /proc is slow and must not block the single link thread.
        let from = tokio::task::spawn_blocking(move || resolver(far, near))
            .await
            .ok()
            .flatten();
        let Some(from) = from else {
            tracing::debug!(to = self.to, %far, "reset a connection that does not come from a node of this system");
            return None;
        };
        if from == self.to {
            return Some(Route::Loopback);
        }
        let id = LinkId::between(&from, &self.to);
        let link = lock(&self.links).get(&id).cloned();
        if link.is_none() {
            tracing::warn!(%id, "reset a connection that has no link");
        }
        link.map(Route::Link)
    }
}
