//! The peer plane's server, which receives replication messages on its own listener.

use std::{convert::identity, future::Future};

use chat_node::PROTOCOL_HEADER;
use firedrill_proto::chat::v1::{
    DeliverSummary, PeerFrame,
    replication_server::{Replication, ReplicationServer},
};
use tonic::{Request, Response, Status, Streaming, metadata::MetadataMap, service::Routes, transport::Server};

use super::{
    listen,
    peer_transport::{
        AGREED_HEADER, CLUSTER_HEADER, FRAME_BYTES_MAX, INCARNATION_HEADER, NODE_HEADER, PeerOptions, PeerSink,
        PeerTransport, WINDOW_BYTES,
    },
};
use crate::host::Listener;

/// Maximum concurrent streams per peer: the current one and a few that are being abandoned.
const STREAMS_MAX: u32 = 8;

/// Serves the peer plane on `listener` until `shutdown` completes and the peers' streams have ended.
///
/// # Errors
/// Fails if the listener fails.
pub async fn serve_peers<S: PeerSink>(
    listener: Listener,
    transport: PeerTransport,
    options: PeerOptions,
    sink: S,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), tonic::transport::Error> {
    let plane = ReplicationServer::new(PeerPlane { transport, sink }).max_decoding_message_size(FRAME_BYTES_MAX);
    let server = Server::builder()
        .max_concurrent_streams(STREAMS_MAX)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .http2_keepalive_interval(Some(options.keepalive_interval))
        .http2_keepalive_timeout(Some(options.keepalive_timeout));
    listen(server, Routes::new(plane), identity, listener, Box::pin(shutdown)).await
}

/// Passes frames from peers to the node.
#[derive(Clone, Debug)]
struct PeerPlane<S> {
    transport: PeerTransport,
    sink: S,
}

impl<S: PeerSink> PeerPlane<S> {
    /// Validates the identity, protocol versions and settings of the peer that opened a stream.
    async fn identify(&self, from: u64, headers: &MetadataMap) -> Result<(), Status> {
        let Some(validator) = self.transport.validator() else {
            return Ok(());
        };
        let text = |header| headers.get(header).and_then(|value| value.to_str().ok());
        let cluster = text(CLUSTER_HEADER).unwrap_or_default();
        let incarnation = text(INCARNATION_HEADER)
            .and_then(|value| value.parse().ok())
            .ok_or_else(|| {
                let message = format!("the header {INCARNATION_HEADER} must hold the incarnation of node {from}");
                Status::failed_precondition(message)
            })?;
        // Check the identity first, so that a node of another cluster gets that error.
        let identity = validator.check(from, cluster, incarnation).await;
        identity
            .and_then(|()| validator.check_protocol(from, text(PROTOCOL_HEADER)))
            .and_then(|()| validator.check_settings(from, text(AGREED_HEADER).unwrap_or_default()))
            .map_err(|rejection| rejection.to_string())
            .inspect_err(|why| tracing::warn!(from, why, "rejected a peer"))
            .map_err(Status::failed_precondition)
    }

    fn check(&self, from: u64, frame: &PeerFrame) -> Result<(), Status> {
        let node = self.transport.node();
        if frame.from != from {
            let sender = frame.from;
            return Err(Status::invalid_argument(format!(
                "received a frame from node {sender} on the stream of node {from}; a stream carries only one \
                 node's messages"
            )));
        }
        if frame.to != node {
            let to = frame.to;
            return Err(Status::invalid_argument(format!(
                "a frame to node {to} reached node {node}: correct the peer addresses of node {from}"
            )));
        }
        Ok(())
    }
}

#[tonic::async_trait]
impl<S: PeerSink> Replication for PeerPlane<S> {
    async fn deliver(&self, request: Request<Streaming<PeerFrame>>) -> Result<Response<DeliverSummary>, Status> {
        let header = request.metadata().get(NODE_HEADER);
        let from = header
            .and_then(|value| value.to_str().ok()?.parse().ok())
            .ok_or_else(|| {
                Status::invalid_argument(format!("the header {NODE_HEADER} must hold the sender's node id"))
            })?;
        let unknown =
            || Status::permission_denied(format!("node {from} is not a peer of node {}", self.transport.node()));
        if !self.transport.is_peer(from) {
            return Err(unknown());
        }
        self.identify(from, request.metadata()).await?;
        let incoming = self.transport.incoming(from).ok_or_else(unknown)?;
        let mut stream = request.into_inner();
        let mut frames = 0;
        while let Some(frame) = stream.message().await? {
            if !incoming.is_newest() {
                return Err(Status::aborted("replaced by a newer stream from the same node"));
            }
            self.check(from, &frame)?;
            frames += 1;
            self.sink.deliver(from, frame.messages);
        }
        Ok(Response::new(DeliverSummary { frames }))
    }
}
