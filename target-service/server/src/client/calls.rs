//! The client's RPCs. Each is one attempt, at the node that the router picks or that the caller names.

use std::{future::Future, time::Duration};

use chat_node::{
    PROTOCOL_HEADER, Protocols, Reason, Refusal, TraceContext,
    router::{Router, Target},
};
use firedrill_proto::chat::v1::{
    AcknowledgeRequest, AcknowledgeResponse, BackupRequest, BackupResponse, DigestRequest, DigestResponse,
    FenceRequest, FenceResponse, NodeAddress, OpenSessionRequest, OpenSessionResponse, PresenceRequest,
    PresenceResponse, RampLoginsRequest, RampLoginsResponse, RequestCodeRequest, RequestCodeResponse, RoutesRequest,
    RoutesResponse, SendRequest, SendResponse, SetVerificationRequest, SetVerificationResponse, SignUpRequest,
    SignUpResponse, StatusRequest, StatusResponse, SubscribeRequest, TransferLeaderRequest, TransferLeaderResponse,
    messaging_client::MessagingClient,
};
use prost::{Message, bytes::Bytes};
use tonic::{Request, Response, Status, client::Grpc, codegen::http::uri::PathAndQuery, transport::Channel};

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

impl<T> Attempt<T> {
    fn without_map() -> Self {
        let outcome = Err(CallError::NotSent(
            "no shard map yet; refresh the routes first".to_owned(),
        ));
        Self { target: None, outcome }
    }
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
            match self.routes_of(node).await {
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

    async fn routes_of(&self, node: u64) -> Result<RoutesResponse, CallError> {
        self.call_node(node, "/chat.v1.Messaging/Routes", RoutesRequest {})
            .await
    }

    /// Switches to the cluster that replaced this one, by fetching its newer map. If no successor node answers yet,
    /// calls are still routed to them.
    async fn follow_successor(&self, successor: &[NodeAddress]) {
        self.channels.add_nodes(successor);
        for it in successor {
            if let Ok(routes) = self.routes_of(it.node).await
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
            match self.routes_of(node).await {
                Ok(routes) => return Ok(routes),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    /// Requests a verification code for a phone number.
    pub async fn request_code(&self, phone: &str) -> Attempt<RequestCodeResponse> {
        let request = |epoch| RequestCodeRequest {
            phone: phone.to_owned(),
            epoch,
        };
        let shard = self.router.shard_of_phone(phone);
        self.call_leader(shard, "/chat.v1.Messaging/RequestCode", request).await
    }

    /// Creates the account for a phone number, or returns the existing one.
    pub async fn sign_up(&self, phone: &str) -> Attempt<SignUpResponse> {
        self.sign_up_verified(phone, "").await
    }

    /// Like [`Client::sign_up`], with a verification code.
    pub async fn sign_up_verified(&self, phone: &str, code: &str) -> Attempt<SignUpResponse> {
        let request = |epoch| SignUpRequest {
            phone: phone.to_owned(),
            epoch,
            code: code.to_owned(),
        };
        let shard = self.router.shard_of_phone(phone);
        self.call_leader(shard, "/chat.v1.Messaging/SignUp", request).await
    }

    /// Opens a session for a device. `client_nonce` distinguishes a retry from a new login.
    pub async fn open_session(&self, user: u64, device: u32, client_nonce: u64) -> Attempt<OpenSessionResponse> {
        self.open_session_verified(user, device, client_nonce, 0).await
    }

    /// Like [`Client::open_session`], with the credential returned by the sign-up.
    pub async fn open_session_verified(
        &self,
        user: u64,
        device: u32,
        client_nonce: u64,
        credential: u64,
    ) -> Attempt<OpenSessionResponse> {
        let request = |epoch| OpenSessionRequest {
            user,
            device,
            epoch,
            client_nonce,
            credential,
        };
        let shard = self.router.shard_of_user(user);
        self.call_leader(shard, "/chat.v1.Messaging/OpenSession", request).await
    }

    /// Sends a message. Sets the request's `epoch`, and its `timeout_ms` if that is 0.
    pub async fn send(&self, mut request: SendRequest) -> Attempt<SendResponse> {
        let shard = match request.group {
            0 => self.router.shard_of_pair(request.sender, request.recipient),
            group => self.router.shard_of_conversation(group),
        };
        if request.timeout_ms == 0 {
            request.timeout_ms = u32::try_from(self.timeout.as_millis()).unwrap_or(u32::MAX);
        }
        let request = |epoch| SendRequest { epoch, ..request };
        self.call_leader(shard, "/chat.v1.Messaging/Send", request).await
    }

    /// Advances a device's cursor. Sets the request's `epoch`.
    pub async fn acknowledge(&self, request: AcknowledgeRequest) -> Attempt<AcknowledgeResponse> {
        let shard = self.router.shard_of_user(request.user);
        let request = |epoch| AcknowledgeRequest { epoch, ..request };
        self.call_leader(shard, "/chat.v1.Messaging/Acknowledge", request).await
    }

    /// Queries which devices of an account are online. Sets the request's `epoch`.
    pub async fn presence(&self, request: PresenceRequest) -> Attempt<PresenceResponse> {
        let shard = self.router.shard_of_user(request.user);
        let request = |epoch| PresenceRequest { epoch, ..request };
        self.call_leader(shard, "/chat.v1.Messaging/Presence", request).await
    }

    /// Opens a device's stream. Sets the request's `epoch`. The timeout applies only to opening the stream.
    pub async fn subscribe(&self, request: SubscribeRequest) -> Attempt<Subscription> {
        let Some(target) = self.target(self.router.shard_of_user(request.user)) else {
            return Attempt::without_map();
        };
        let outcome = self.open_stream(target, request).await;
        self.record(target, outcome)
    }

    async fn open_stream(&self, target: Target, mut request: SubscribeRequest) -> Result<Subscription, CallError> {
        request.epoch = target.epoch;
        let mut client = MessagingClient::new(self.channel(target.node)?).max_decoding_message_size(RESPONSE_BYTES_MAX);
        let mut request = self.with_headers(request);
        // Other gRPC servers would apply `grpc-timeout` to the whole stream.
        request.metadata_mut().remove("grpc-timeout");
        let span = self
            .propagation
            .start("/chat.v1.Messaging/Subscribe", request.metadata_mut());
        let events = with_deadline(self.timeout, client.subscribe(request)).await;
        propagation::finish(span, events.as_ref().err());
        Ok(Subscription {
            events: events?,
            target,
            router: self.router.clone(),
            silence_max: self.silence_max,
        })
    }

    /// Returns the status of `node`.
    ///
    /// # Errors
    /// Fails if the attempt fails.
    pub async fn status(&self, node: u64) -> Result<StatusResponse, CallError> {
        self.call_node(node, "/chat.v1.Admin/Status", StatusRequest {}).await
    }

    /// Returns the digest of `node`'s applied state of `shard`.
    ///
    /// # Errors
    /// Fails if the attempt fails.
    pub async fn digest(&self, node: u64, shard: u32) -> Result<DigestResponse, CallError> {
        self.call_node(node, "/chat.v1.Admin/Digest", DigestRequest { shard })
            .await
    }

    /// Makes the SMS provider stub of `node` slow, failing or healthy.
    ///
    /// # Errors
    /// Fails if the attempt fails.
    pub async fn set_verification(
        &self,
        node: u64,
        request: SetVerificationRequest,
    ) -> Result<SetVerificationResponse, CallError> {
        self.call_node(node, "/chat.v1.Admin/SetVerification", request).await
    }

    /// Starts ramping the login rate limit of `node`, or resets it to the configured value. Returns the previous and
    /// the current rate.
    ///
    /// # Errors
    /// Fails if the attempt fails.
    pub async fn ramp_logins(&self, node: u64, request: RampLoginsRequest) -> Result<RampLoginsResponse, CallError> {
        self.call_node(node, "/chat.v1.Admin/RampLogins", request).await
    }

    /// Asks `node` to start, finish or abort a backup of its shards.
    ///
    /// # Errors
    /// Fails if the attempt fails.
    pub async fn backup(&self, node: u64, request: BackupRequest) -> Result<BackupResponse, CallError> {
        self.call_node(node, "/chat.v1.Admin/Backup", request).await
    }

    /// Asks the leader of `shard` to transfer leadership to node `to`, or to the most up-to-date follower if `to` is 0.
    pub async fn transfer_leader(&self, shard: u32, to: u64) -> Attempt<TransferLeaderResponse> {
        let request = |_| TransferLeaderRequest { shard, to };
        let attempt: Attempt<TransferLeaderResponse> =
            self.call_leader(shard, "/chat.v1.Admin/TransferLeader", request).await;
        if let (Some(target), Ok(answer)) = (attempt.target, &attempt.outcome) {
            self.router.record_transfer(target, answer.to);
        }
        attempt
    }

    /// Ends `sessions` on `shard` through its log.
    pub async fn fence(&self, shard: u32, sessions: &[u64]) -> Attempt<FenceResponse> {
        let request = |epoch| FenceRequest {
            shard,
            sessions: sessions.to_vec(),
            epoch,
        };
        self.call_leader(shard, "/chat.v1.Admin/Fence", request).await
    }

    /// Makes one attempt at the presumed leader of `shard` and updates the router with the outcome.
    pub(super) async fn call_leader<Q: Message, T: Message + Default>(
        &self,
        shard: u32,
        path: &'static str,
        request: impl FnOnce(u64) -> Q,
    ) -> Attempt<T> {
        let Some(target) = self.target(shard) else {
            return Attempt::without_map();
        };
        let outcome = self.call_node(target.node, path, request(target.epoch)).await;
        self.record(target, outcome)
    }

    fn target(&self, shard: u32) -> Option<Target> {
        let mut target = self.router.target(shard)?;
        target.node = self.gateway.unwrap_or(target.node);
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

    /// Makes one attempt of the RPC `path` at `node`.
    pub(super) async fn call_node<T: Message + Default>(
        &self,
        node: u64,
        path: &'static str,
        request: impl Message,
    ) -> Result<T, CallError> {
        let response = self.call_encoded(node, path, request.encode_to_vec().into()).await?;
        T::decode(response).map_err(|error| CallError::from_status(&Status::internal(error.to_string())))
    }

    /// The part of a call that does not depend on the message types, so that it is compiled only once.
    async fn call_encoded(&self, node: u64, path: &'static str, request: Bytes) -> Result<Bytes, CallError> {
        let mut grpc = Grpc::new(self.channel(node)?).max_decoding_message_size(RESPONSE_BYTES_MAX);
        let mut request = self.with_headers(request);
        let span = self.propagation.start(path, request.metadata_mut());
        let call = async move {
            let not_ready = |error| Status::unknown(format!("Service was not ready: {error}"));
            grpc.ready().await.map_err(not_ready)?;
            grpc.unary(request, PathAndQuery::from_static(path), RawCodec).await
        };
        let response = with_deadline(self.timeout, call).await;
        propagation::finish(span, response.as_ref().err());
        response
    }

    fn channel(&self, node: u64) -> Result<Channel, CallError> {
        let channel = self.channels.get(node, self.lane);
        channel.ok_or_else(|| CallError::NotSent(format!("node {node} has no address")))
    }

    fn with_headers<Q>(&self, request: Q) -> Request<Q> {
        let mut request = Request::new(request);
        request.set_timeout(self.timeout);
        if let Ok(protocols) = self.protocols.to_string().parse() {
            request.metadata_mut().insert(PROTOCOL_HEADER, protocols);
        }
        request
    }
}

/// Waits up to `timeout` for a call's response.
pub(super) async fn with_deadline<T>(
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
