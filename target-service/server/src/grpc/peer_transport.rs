//! The gRPC transport between nodes. Each peer has one task, one bounded queue and one outbound HTTP/2 connection that
//! carries only this node's messages.
//!
//! **Crash detection.** A dying process closes its sockets, so when a connection ends in either direction the peer is
//! dialled immediately. If the dial is refused, the node is notified (`PeerSink::peer_reset`), once per incarnation of
//! the peer. If it succeeds, only the connection failed. If it times out, the network is cut or the process is frozen,
//! which is left to the consensus timers.
//!
//! **Silence detection.** Keep-alive pings close a connection that does not respond within
//! [`PeerOptions::keepalive_interval`] + [`PeerOptions::keepalive_timeout`]. A shorter partition only stalls the
//! connection.
//!
//! **Reconnection.** During a partition, each dial waits for the connect timeout (300 ms) and the next starts
//! immediately, so one is always pending and completes as soon as the link heals. Dials that fail quickly use a
//! jittered backoff from 10 ms to 500 ms, measured from start to start. A peer that connects to this node is dialled
//! back immediately.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use chat_node::{NodeHandle, PROTOCOL_HEADER, WHOLE_STATE_BYTES_MAX};
use chat_state::env::{Clock, Streams, Transport};
use firedrill_proto::chat::v1::{PeerMessage, replication_client::ReplicationClient};
use prost::Message as _;
use rand::RngExt as _;
use rand_chacha::ChaCha8Rng;
use tokio::{sync::Notify, task::JoinSet};
use tonic::{Code, Request, transport::Endpoint};

use super::{
    dial::{DialError, Ready, dial},
    peer_queue::PeerQueue,
    peer_validator::PeerValidator,
};
use crate::host::{self, Connection};

/// Maximum frame size in bytes, enough for any single entry. Snapshots are sent in chunks, except to peers on protocol
/// version 1.
pub const FRAME_BYTES_MAX: usize = 128 << 20;
// An unchunked snapshot must fit in a frame with its metadata.
const _: () = assert!(WHOLE_STATE_BYTES_MAX + (1 << 20) <= FRAME_BYTES_MAX);
/// Request header with the sender's node id.
pub(crate) const NODE_HEADER: &str = "chat-peer-node";
/// Request header with the incarnation of the sender's data directory.
pub(crate) const INCARNATION_HEADER: &str = "chat-peer-incarnation";
/// Request header with the sender's cluster name.
pub(crate) const CLUSTER_HEADER: &str = "chat-peer-cluster";
/// Request header with the settings that must be the same on every node.
pub(crate) const AGREED_HEADER: &str = "chat-peer-agreed";
/// HTTP/2 flow-control window in bytes. It bounds what a stalled connection buffers beyond the queue.
pub(crate) const WINDOW_BYTES: u32 = 4 << 20;
/// The backoff resets after a connection that lasted at least this long.
const STABLE_AFTER: Duration = Duration::from_secs(1);
/// Space reserved in a frame in addition to its message.
const FRAME_OVERHEAD_BYTES: usize = 1 << 10;

/// Receives events from the transport.
pub trait PeerSink: Clone + Send + Sync + 'static {
    /// Delivers messages from node `from`. Never blocks, and may drop them.
    fn deliver(&self, from: u64, messages: Vec<PeerMessage>);
    /// Reports that the process of `peer` is gone: its connection closed and a new dial was refused.
    fn peer_reset(&self, peer: u64);
}

impl PeerSink for NodeHandle {
    fn deliver(&self, from: u64, messages: Vec<PeerMessage>) {
        Self::deliver(self, from, messages);
    }

    fn peer_reset(&self, peer: u64) {
        Self::peer_reset(self, peer);
    }
}

/// Timeouts and intervals of the transport.
#[derive(Clone, Copy, Debug)]
pub struct PeerOptions {
    /// Timeout from dialling to the peer's first byte.
    pub connect_timeout: Duration,
    /// Minimum backoff between the starts of two dials.
    pub backoff_min: Duration,
    /// Maximum backoff between the starts of two dials.
    pub backoff_max: Duration,
    /// Interval between keep-alive pings.
    pub keepalive_interval: Duration,
    /// Time to wait for a ping's response before closing the connection.
    pub keepalive_timeout: Duration,
}

impl Default for PeerOptions {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_millis(300),
            backoff_min: Duration::from_millis(10),
            backoff_max: Duration::from_millis(500),
            keepalive_interval: Duration::from_millis(500),
            keepalive_timeout: Duration::from_secs(1),
        }
    }
}

#[derive(Debug)]
struct Peer {
    address: String,
    queue: PeerQueue,
    /// Notified when the peer opens a stream to this node.
    stream_opened: Notify,
    /// Notified when the peer's newest stream to this node ends.
    stream_closed: Notify,
    /// Counts the peer's inbound streams. Only the newest is read, which preserves order across reconnects.
    incoming: AtomicU64,
}

/// Message counters for one peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerCounts {
    /// Dropped from the queue, or too large to send.
    pub dropped: u64,
    /// Passed to a connection, but not necessarily received.
    pub sent: u64,
}

/// One node's transport to its peers. Clones share it.
#[derive(Clone, Debug)]
pub struct PeerTransport {
    node: u64,
    peers: Arc<BTreeMap<u64, Peer>>,
    /// Set once the node's disk is open and its identity is known.
    validator: Arc<OnceLock<PeerValidator>>,
}

impl PeerTransport {
    /// Creates the transport of `node`. `peers` maps node ids to `host:port`; the node's own entry is ignored. Messages
    /// are queued until [`PeerTransport::run`] connects.
    #[must_use]
    pub fn new(node: u64, peers: &BTreeMap<u64, String>) -> Self {
        let peer = |address: &String| Peer {
            address: address.clone(),
            queue: PeerQueue::default(),
            stream_opened: Notify::new(),
            stream_closed: Notify::new(),
            incoming: AtomicU64::new(0),
        };
        let others = peers.iter().filter(|(id, _)| **id != node);
        Self {
            node,
            peers: Arc::new(others.map(|(id, address)| (*id, peer(address))).collect()),
            validator: Arc::default(),
        }
    }

    /// Makes this node send its identity and validate that of its peers. Call it before starting [`PeerTransport::run`]
    /// and the peer plane. Later calls have no effect.
    pub(crate) fn set_validator(&self, validator: PeerValidator) {
        let _ = self.validator.set(validator);
    }

    /// Returns the peer validator, if one has been set.
    pub(crate) fn validator(&self) -> Option<&PeerValidator> {
        self.validator.get()
    }

    /// Maintains a connection to each peer until [`PeerTransport::close`], and reports dead peers to `sink`.
    pub async fn run<S: PeerSink>(self, options: PeerOptions, streams: Streams, clock: Clock, sink: S) {
        let mut tasks = JoinSet::new();
        for id in self.peers.keys().copied() {
            let dialler = Dialler {
                transport: self.clone(),
                peer: id,
                options,
                clock: clock.clone(),
                backoff: options.backoff_min,
                rng: streams.stream(&format!("peer-dial-{}-{id}", self.node)),
                seen_alive: false,
                streams_before_death: 0,
                sink: sink.clone(),
            };
            tasks.spawn(host::task(dialler.run()));
        }
        while tasks.join_next().await.is_some() {}
    }

    /// Stops accepting messages. [`PeerTransport::run`] returns once connected peers have received the rest.
    pub fn close(&self) {
        for peer in self.peers.values() {
            peer.queue.close();
            // Wake the dialler from its backoff, so that it sees the closed queue.
            peer.stream_opened.notify_one();
        }
    }

    /// Returns the message counters by peer.
    #[must_use]
    pub fn counts(&self) -> BTreeMap<u64, PeerCounts> {
        let counts = |peer: &Peer| {
            let (dropped, sent) = peer.queue.counts();
            PeerCounts { dropped, sent }
        };
        self.peers.iter().map(|(id, peer)| (*id, counts(peer))).collect()
    }

    /// Records that `peer` opened a stream to this node. Returns `None` for an unknown peer.
    pub(crate) fn incoming(&self, peer: u64) -> Option<Incoming> {
        let entry = self.peers.get(&peer)?;
        let number = entry.incoming.fetch_add(1, Ordering::AcqRel) + 1;
        entry.stream_opened.notify_one();
        Some(Incoming {
            transport: self.clone(),
            peer,
            number,
        })
    }

    /// Returns whether `peer` is a configured peer.
    pub(crate) fn is_peer(&self, peer: u64) -> bool {
        self.peers.contains_key(&peer)
    }

    /// Returns this node's id.
    pub(crate) fn node(&self) -> u64 {
        self.node
    }
}

impl Transport for PeerTransport {
    fn send(&self, to: u64, mut messages: Vec<PeerMessage>) {
        let Some(peer) = self.peers.get(&to) else {
            tracing::warn!(to, "dropped a message to an unknown peer");
            return;
        };
        let is_too_large = |message: &mut PeerMessage| message.encoded_len() + FRAME_OVERHEAD_BYTES > FRAME_BYTES_MAX;
        for message in messages.extract_if(.., is_too_large) {
            let bytes = message.encoded_len();
            tracing::error!(
                to,
                bytes,
                max = FRAME_BYTES_MAX,
                "dropped a message that is too large for a frame"
            );
        }
        peer.queue.push(messages);
    }
}

/// Guard for an inbound stream. Dropping it triggers a check of whether the peer has died.
#[derive(Debug)]
pub(crate) struct Incoming {
    transport: PeerTransport,
    peer: u64,
    number: u64,
}

impl Incoming {
    /// Returns whether this is the peer's newest stream.
    pub(crate) fn is_newest(&self) -> bool {
        let entry = self.transport.peers.get(&self.peer);
        entry.is_some_and(|entry| entry.incoming.load(Ordering::Acquire) == self.number)
    }
}

impl Drop for Incoming {
    fn drop(&mut self) {
        if self.is_newest()
            && let Some(entry) = self.transport.peers.get(&self.peer)
        {
            entry.stream_closed.notify_one();
        }
    }
}

/// The task that maintains the connection to one peer.
struct Dialler<S> {
    transport: PeerTransport,
    peer: u64,
    options: PeerOptions,
    clock: Clock,
    backoff: Duration,
    rng: ChaCha8Rng,
    /// Whether the peer has been seen alive since it was last reported dead.
    seen_alive: bool,
    /// The number of streams that the peer had opened when a dial was last refused. They show no new life.
    streams_before_death: u64,
    sink: S,
}

/// How a connection ended.
enum ConnectionEnd {
    /// The queue was closed and the peer confirmed all messages.
    Finished,
    /// The connection broke or timed out.
    Broken,
    /// A dial was refused while the connection still appeared open, so the peer is dead.
    Gone,
}

impl<S: PeerSink> Dialler<S> {
    async fn run(mut self) {
        let shared = self.transport.clone();
        let Some(entry) = shared.peers.get(&self.peer) else {
            return;
        };
        loop {
            let started = self.clock.now();
            let mut silent = false;
            match dial(&entry.address, self.options.connect_timeout).await {
                Ok(stream) => {
                    tracing::debug!(peer = self.peer, "connected");
                    self.seen_alive = true;
                    match self.serve(entry, stream).await {
                        ConnectionEnd::Finished => return,
                        ConnectionEnd::Broken => {}
                        ConnectionEnd::Gone => self.report_dead(entry),
                    }
                    if self.clock.now() - started >= STABLE_AFTER {
                        self.backoff = self.options.backoff_min;
                    }
                }
                Err(DialError::Refused(why)) => {
                    tracing::debug!(peer = self.peer, why, "refused");
                    self.report_dead(entry);
                }
                Err(DialError::TimedOut(why)) => {
                    tracing::debug!(peer = self.peer, why, "silent");
                    self.backoff = self.options.backoff_min;
                    silent = true;
                }
                Err(DialError::Failed(why)) => tracing::debug!(peer = self.peer, why, "no connection"),
            }
            if entry.queue.is_closed() {
                return;
            }
            if !silent {
                self.wait(entry, started).await;
            }
        }
    }

    fn report_dead(&mut self, entry: &Peer) {
        self.streams_before_death = entry.incoming.load(Ordering::Acquire);
        if std::mem::replace(&mut self.seen_alive, false) {
            tracing::info!(peer = self.peer, "the peer's process is gone");
            self.sink.peer_reset(self.peer);
        }
    }

    /// Waits until the backoff since `started` has passed, or the peer opens or closes a stream.
    async fn wait(&mut self, entry: &Peer, started: Duration) {
        let half = self.backoff / 2;
        let due = started + half + half.mul_f64(self.rng.random_range(0.0..=1.0));
        self.backoff = (self.backoff * 2).min(self.options.backoff_max);
        tokio::select! {
            biased;
            () = entry.stream_opened.notified() => {
                self.seen_alive |= entry.incoming.load(Ordering::Acquire) > self.streams_before_death;
                self.backoff = self.options.backoff_min;
            }
            () = entry.stream_closed.notified(), if self.seen_alive => {}
            () = self.clock.sleep_until(due) => {}
        }
    }

    /// Sends queued messages over `stream` until the connection ends.
    async fn serve(&self, entry: &Peer, stream: Connection) -> ConnectionEnd {
        let mut client = match self.client(stream).await {
            Ok(client) => client,
            Err(why) => {
                tracing::debug!(peer = self.peer, %why, "no HTTP/2 connection");
                return ConnectionEnd::Broken;
            }
        };
        let mut request = Request::new(entry.queue.frames(self.transport.node, self.peer));
        let headers = request.metadata_mut();
        headers.insert(NODE_HEADER, self.transport.node.into());
        if let Some(validator) = self.transport.validator() {
            let own = validator.own();
            if let Ok(protocols) = validator.protocols().to_string().parse() {
                headers.insert(PROTOCOL_HEADER, protocols);
            }
            if let Ok(agreed) = validator.agreed().parse() {
                headers.insert(AGREED_HEADER, agreed);
            }
            headers.insert(INCARNATION_HEADER, own.incarnation.into());
            // Configuration validation ensures that the name is a valid header value.
            if let Ok(cluster) = own.cluster.parse() {
                headers.insert(CLUSTER_HEADER, cluster);
            }
        }
        let call = client.deliver(request);
        tokio::pin!(call);
        loop {
            tokio::select! {
                biased;
                outcome = &mut call => return match outcome {
                    Ok(_) if entry.queue.is_closed() => ConnectionEnd::Finished,
                    Ok(_) => ConnectionEnd::Broken,
                    Err(status) if status.code() == Code::FailedPrecondition => {
                        tracing::error!(peer = self.peer, why = status.message(), "the peer rejected this node");
                        ConnectionEnd::Broken
                    }
                    Err(status) => {
                        tracing::debug!(peer = self.peer, why = status.message(), "connection ended");
                        ConnectionEnd::Broken
                    }
                },
                refused = self.probe_after_stream_end(entry) => if refused {
                    return ConnectionEnd::Gone;
                }
            }
        }
    }

    /// Waits for the peer's inbound stream to end, then returns whether a new dial is refused.
    async fn probe_after_stream_end(&self, entry: &Peer) -> bool {
        entry.stream_closed.notified().await;
        let outcome = dial(&entry.address, self.options.connect_timeout).await;
        matches!(outcome, Err(DialError::Refused(_)))
    }

    async fn client(
        &self,
        stream: Connection,
    ) -> Result<ReplicationClient<tonic::transport::Channel>, tonic::transport::Error> {
        let endpoint = Endpoint::from_static("http://peer")
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .http2_keep_alive_interval(self.options.keepalive_interval)
            .keep_alive_timeout(self.options.keepalive_timeout)
            .keep_alive_while_idle(true);
        let channel = endpoint.connect_with_connector(Ready(Some(stream))).await?;
        Ok(ReplicationClient::new(channel).max_encoding_message_size(FRAME_BYTES_MAX))
    }
}

#[cfg(test)]
mod tests;
