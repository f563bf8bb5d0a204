//! The client's RPCs. Each is one attempt, at the node that the router picks or that the caller names.

use std::{future::Future, time::Duration};

use chat_node::{
    PROTOCOL_HEADER, Protocols, Reason, Refusal, Request, Rpc, TraceContext,
    router::{Router, Target},
};
use firedrill_proto::chat::v1::{
    NodeAddress, OpenSessionRequest, OpenSessionResponse, RoutesRequest, RoutesResponse, SignUpRequest, SignUpResponse,
    StatusRequest, StatusResponse, SubscribeRequest, TransferLeaderRequest, TransferLeaderResponse,
};
use prost::{Message, bytes::Bytes};
use tonic::{Response, Status, client::Grpc, codegen::http::uri::PathAndQuery, transport::Channel};

use super::{
    channels::Channels,
    error::CallError,
    propagation::{self, Propagation},
    subscription::Subscription,
};
use crate::grpc::RawCodec;

/// Maximum response size in bytes, enough for a page of history.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// The target and outcome of one attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attempt<T> {
    /// Where the attempt was sent, or `None` if there was no shard map.
    pub target: Option<Target>,
    /// The response or error.
    pub outcome: Result<T, CallError>,
}

/// A client of the messaging service. Cheap to clone; clones share connections and routing state.
#[derive(Clone, Debug)]
pub struct Client {
    channels: Channels,
    router: Router,
    lane: u64,
    /// The gateway that receives every call, or `None` to call the nodes directly.
    gateway: Option<u64>,
    timeout: Duration,
    silence_max: Duration,
    propagation: Propagation,
    protocols: Protocols,
}

impl Client {
    /// Creates a client with a 2 s call timeout and a 5 s stream idle timeout. It has no shard map yet: call
    /// [`Client::refresh_routes`] first, and again whenever the router needs a map.
    #[must_use]
    pub fn new(channels: Channels) -> Self {
        Self {
            channels,
            router: Router::new(),
            lane: 0,
            gateway: None,
            timeout: Duration::from_secs(2),
            silence_max: Duration::from_secs(5),
            propagation: Propagation::None,
            protocols: Protocols::ALL,
        }
    }

    /// Returns a clone that uses the connections of `lane`. A session should stay on one lane.
    #[must_use]
    pub fn on_lane(&self, lane: u64) -> Self {
        Self { lane, ..self.clone() }
    }

    /// Returns a clone that sends all calls to `gateway`, which routes them. The clone has its own shard map.
    #[must_use]
    pub fn via_gateway(&self, gateway: u64) -> Self {
        Self {
            gateway: Some(gateway),
            router: Router::new(),
            ..self.clone()
        }
    }

    /// Returns a clone with a different call timeout.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self {
            timeout,
            ..self.clone()
        }
    }

    /// Returns a clone that abandons a stream after `silence_max` without an event or heartbeat.
    #[must_use]
    pub fn with_silence_max(&self, silence_max: Duration) -> Self {
        Self {
            silence_max,
            ..self.clone()
        }
    }

    /// Returns a clone whose calls carry the given W3C `traceparent`. A value that is not a valid header is ignored.
    #[must_use]
    pub fn with_traceparent(&self, traceparent: &str) -> Self {
        Self {
            propagation: Propagation::header(traceparent),
            ..self.clone()
        }
    }

    /// Records a client span under `parent` for each call. With `None`, tells the servers not to trace the calls.
    #[must_use]
    pub fn traced_under(self, parent: Option<TraceContext>) -> Self {
        Self {
            propagation: Propagation::under(parent),
            ..self
        }
    }

    /// Returns a clone that advertises different protocol versions.
    #[must_use]
    pub fn with_protocols(&self, protocols: Protocols) -> Self {
        Self {
            protocols,
            ..self.clone()
        }
    }

    /// Returns the routing state shared by this client and its clones.
    #[must_use]
    pub const fn router(&self) -> &Router {
        &self.router
    }

    /// Returns the connections shared by this client and its clones.
    #[must_use]
    pub const fn channels(&self) -> &Channels {
        &self.channels
    }

    /// Fetches and installs the shard map. Tries each node at most once, starting at the index given by this client's
    /// lane.
    ///
    /// # Errors
    /// Returns the last error if no node provides a map.
    pub async fn refresh_routes(&self) -> Result<(), CallError> {
        let mut last_error = no_nodes();
        for node in self.nodes_from_lane() {
            match self.call_node(node, RoutesRequest {}).await {
                Ok(routes) => match self.router.install(&routes) {
                    Ok(()) => {
                        self.follow_successor(&routes.successor).await;
                        return Ok(());
                    }
                    Err(why) => last_error = CallError::Refused(Refusal::new(Reason::Invalid, why.to_string())),
                },
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    /// Returns all nodes, starting at the index given by this client's lane.
    fn nodes_from_lane(&self) -> Vec<u64> {
        let mut nodes: Vec<u64> = self.channels.nodes().collect();
        let start = usize::try_from(self.lane).unwrap_or(0) % nodes.len().max(1);
        nodes.rotate_left(start);
        nodes
    }

    /// Switches to the cluster that replaced this one, by fetching its newer map. If no successor node answers yet,
    /// calls are still routed to them.
    async fn follow_successor(&self, successor: &[NodeAddress]) {
        self.channels.add_nodes(successor);
        for it in successor {
            if let Ok(routes) = self.call_node(it.node, RoutesRequest {}).await
                && self.router.install(&routes).is_ok()
            {
                return;
            }
        }
    }

    /// Returns the shard map of the first node that answers. Tries each node at most once.
    ///
    /// # Errors
    /// Returns the last error if no node provides a map.
    pub async fn routes(&self) -> Result<RoutesResponse, CallError> {
        let mut last_error = no_nodes();
        for node in self.nodes_from_lane() {
            match self.call_node(node, RoutesRequest {}).await {
                Ok(routes) => return Ok(routes),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    /// Creates the account for a phone number, or returns the existing one. Sends no verification code.
    pub async fn sign_up(&self, phone: &str) -> Attempt<SignUpResponse> {
        self.call(SignUpRequest {
            phone: phone.to_owned(),
            ..SignUpRequest::default()
        })
        .await
    }

    /// Opens a session for a device. `client_nonce` distinguishes a retry from a new login.
    pub async fn open_session(&self, user: u64, device: u32, client_nonce: u64) -> Attempt<OpenSessionResponse> {
        self.call(OpenSessionRequest {
            user,
            device,
            client_nonce,
            ..OpenSessionRequest::default()
        })
        .await
    }

    /// Makes one attempt at the presumed leader of the request's shard, and updates the router with the outcome. Sets the
    /// request's `epoch`, and a send's `timeout_ms` if that is 0.
    pub async fn call<Q: Rpc>(&self, request: Q) -> Attempt<Q::Response> {
        let Attempt { target, outcome } = self.call_encoded(request.into()).await;
        Attempt {
            target,
            outcome: outcome.and_then(decode),
        }
    }

    /// Like [`Client::call`], but returns the response encoded. It is compiled only once.
    pub async fn call_encoded(&self, mut request: Request) -> Attempt<Bytes> {
        let Some(target) = self.route(&mut request) else {
            return without_map();
        };
        self.record(target, self.send_to(target.node, request).await)
    }

    /// Opens a device's stream. Sets the request's `epoch`. The timeout applies only to opening the stream.
    pub async fn subscribe(&self, request: SubscribeRequest) -> Attempt<Subscription> {
        let mut request = Request::from(request);
        let Some(target) = self.route(&mut request) else {
            return without_map();
        };
        let open = async {
            let (mut grpc, path) = (grpc(self.channel(target.node)?), request.path());
            let mut request = self.with_headers(&request);
            // Other gRPC servers would apply `grpc-timeout` to the whole stream.
            request.metadata_mut().remove("grpc-timeout");
            let span = self.propagation.start(path, request.metadata_mut());
            let events = async {
                ready(&mut grpc).await?;
                grpc.server_streaming(request, PathAndQuery::from_static(path), RawCodec)
                    .await
            };
            let events = with_deadline(self.timeout, events).await;
            propagation::finish(span, events.as_ref().err());
            Ok::<_, CallError>(Subscription {
                events: events?,
                target,
                router: self.router.clone(),
                silence_max: self.silence_max,
            })
        };
        self.record(target, open.await)
    }

    /// Returns the status of `node`.
    ///
    /// # Errors
    /// Fails if the attempt fails.
    pub async fn status(&self, node: u64) -> Result<StatusResponse, CallError> {
        self.call_node(node, StatusRequest {}).await
    }

    /// Asks the leader of `shard` to transfer leadership to node `to`, or to the most up-to-date follower if `to` is 0.
    pub async fn transfer_leader(&self, shard: u32, to: u64) -> Attempt<TransferLeaderResponse> {
        let attempt = self.call(TransferLeaderRequest { shard, to }).await;
        if let (Some(target), Ok(answer)) = (attempt.target, &attempt.outcome) {
            self.router.record_transfer(target, answer.to);
        }
        attempt
    }

    /// Picks the node for `request`, and completes the request for it.
    fn route(&self, request: &mut Request) -> Option<Target> {
        let mut target = self.router.target(self.router.shard_of(request.routing_key()))?;
        target.node = self.gateway.unwrap_or(target.node);
        if let Some(epoch) = request.epoch_mut() {
            *epoch = target.epoch;
        }
        if let Request::Send(send) = request
            && send.timeout_ms == 0
        {
            send.timeout_ms = u32::try_from(self.timeout.as_millis()).unwrap_or(u32::MAX);
        }
        Some(target)
    }

    fn record<T>(&self, target: Target, outcome: Result<T, CallError>) -> Attempt<T> {
        match &outcome {
            Ok(_) => self.router.record_success(target),
            Err(error) => self.router.failed(target, error.refusal()),
        }
        let target = Some(target);
        Attempt { target, outcome }
    }

    /// Makes one attempt at `node`.
    ///
    /// # Errors
    /// Fails if the attempt fails.
    pub async fn call_node<Q: Rpc>(&self, node: u64, request: Q) -> Result<Q::Response, CallError> {
        self.send_to(node, request.into()).await.and_then(decode)
    }

    async fn send_to(&self, node: u64, request: Request) -> Result<Bytes, CallError> {
        let (channel, path) = (self.channel(node)?, request.path());
        unary(
            channel,
            path,
            self.with_headers(&request),
            self.timeout,
            &self.propagation,
        )
        .await
    }

    fn channel(&self, node: u64) -> Result<Channel, CallError> {
        let channel = self.channels.get(node, self.lane);
        channel.ok_or_else(|| CallError::NotSent(format!("node {node} has no address")))
    }

    fn with_headers(&self, request: &Request) -> tonic::Request<Bytes> {
        let mut request = tonic::Request::new(request.encode());
        request.set_timeout(self.timeout);
        if let Ok(protocols) = self.protocols.to_string().parse() {
            request.metadata_mut().insert(PROTOCOL_HEADER, protocols);
        }
        request
    }
}

/// Makes one call of the unary method at `path`.
pub(super) async fn unary(
    channel: Channel,
    path: &'static str,
    mut request: tonic::Request<Bytes>,
    timeout: Duration,
    trace: &Propagation,
) -> Result<Bytes, CallError> {
    let (mut grpc, span) = (grpc(channel), trace.start(path, request.metadata_mut()));
    let call = async {
        ready(&mut grpc).await?;
        grpc.unary(request, PathAndQuery::from_static(path), RawCodec).await
    };
    let response = with_deadline(timeout, call).await;
    propagation::finish(span, response.as_ref().err());
    response
}

pub(super) fn decode<T: Message + Default>(bytes: Bytes) -> Result<T, CallError> {
    T::decode(bytes).map_err(|error| CallError::from_status(&Status::internal(error.to_string())))
}

fn grpc(channel: Channel) -> Grpc<Channel> {
    Grpc::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX)
}

async fn ready(grpc: &mut Grpc<Channel>) -> Result<(), Status> {
    let ready = grpc.ready().await;
    ready.map_err(|error| Status::unknown(format!("Service was not ready: {error}")))
}

fn without_map<T>() -> Attempt<T> {
    let outcome = Err(CallError::NotSent(
        "no shard map yet; refresh the routes first".to_owned(),
    ));
    Attempt { target: None, outcome }
}

/// Waits up to `timeout` for a call's response.
async fn with_deadline<T>(
    timeout: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, CallError> {
    match tokio::time::timeout(timeout, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(CallError::from_status(&status)),
        Err(_) => Err(CallError::deadline(timeout)),
    }
}

fn no_nodes() -> CallError {
    CallError::NotSent("there are no nodes to ask".to_owned())
}
