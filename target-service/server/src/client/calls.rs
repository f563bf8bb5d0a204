//! The client's RPCs. Each is one attempt, at the node that the router picks or that the caller names.

use std::{future::Future, time::Duration};

use chat_node::{
    PROTOCOL_HEADER, Protocols, Reason, Refusal,
    router::{Router, Target},
};
use firedrill_proto::chat::v1::{
    AcknowledgeRequest, AcknowledgeResponse, BackupRequest, BackupResponse, DigestRequest, DigestResponse,
    FenceRequest, FenceResponse, NodeAddress, OpenSessionRequest, OpenSessionResponse, PresenceRequest,
    PresenceResponse, RampLoginsRequest, RampLoginsResponse, RequestCodeRequest, RequestCodeResponse, RoutesRequest,
    RoutesResponse, SendRequest, SendResponse, SetVerificationRequest, SetVerificationResponse, SignUpRequest,
    SignUpResponse, StatusRequest, StatusResponse, SubscribeRequest, TransferLeaderRequest, TransferLeaderResponse,
    admin_client::AdminClient, messaging_client::MessagingClient,
};
use tonic::{
    Request, Response, Status,
    metadata::{Ascii, MetadataValue},
    transport::Channel,
};

use super::{channels::Channels, error::CallError, subscription::Subscription};
use crate::grpc::inject;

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
    traceparent: Option<MetadataValue<Ascii>>,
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
            traceparent: None,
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

    /// Returns a clone whose calls carry the given W3C `traceparent` instead of the current span. A value that is not a
    /// valid header is ignored.
    #[must_use]
    pub fn with_traceparent(&self, traceparent: &str) -> Self {
        Self {
            traceparent: traceparent.parse().ok(),
            ..self.clone()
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
        let nodes: Vec<u64> = self.channels.nodes().collect();
        let mut last_error = CallError::NotSent("there are no nodes to ask".to_owned());
        let start = usize::try_from(self.lane).unwrap_or(0);
        for offset in 0..nodes.len() {
            let node = nodes[(start + offset) % nodes.len()];
            let call = |channel, request| async move { messaging(channel).routes(request).await };
            match self.call_node(node, RoutesRequest {}, call).await {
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

    /// Switches to the cluster that replaced this one, by fetching its newer map. If no successor node answers yet,
    /// calls are still routed to them.
    async fn follow_successor(&self, successor: &[NodeAddress]) {
        self.channels.add_nodes(successor);
        for it in successor {
            let call = |channel, request| async move { messaging(channel).routes(request).await };
            if let Ok(routes) = self.call_node(it.node, RoutesRequest {}, call).await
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
        let nodes: Vec<u64> = self.channels.nodes().collect();
        let mut last_error = CallError::NotSent("there are no nodes to ask".to_owned());
        let start = usize::try_from(self.lane).unwrap_or(0);
        for offset in 0..nodes.len() {
            let node = nodes[(start.wrapping_add(offset)) % nodes.len()];
            let call = |channel, request| async move { messaging(channel).routes(request).await };
            match self.call_node(node, RoutesRequest {}, call).await {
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
        let call = |channel, request| async move { messaging(channel).request_code(request).await };
        self.call_leader(self.router.shard_of_phone(phone), request, call).await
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
        let call = |channel, request| async move { messaging(channel).sign_up(request).await };
        self.call_leader(self.router.shard_of_phone(phone), request, call).await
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
        let call = |channel, request| async move { messaging(channel).open_session(request).await };
        self.call_leader(self.router.shard_of_user(user), request, call).await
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
        let call = |channel, request| async move { messaging(channel).send(request).await };
        self.call_leader(shard, request, call).await
    }

    /// Advances a device's cursor. Sets the request's `epoch`.
    pub async fn acknowledge(&self, request: AcknowledgeRequest) -> Attempt<AcknowledgeResponse> {
        let shard = self.router.shard_of_user(request.user);
        let request = |epoch| AcknowledgeRequest { epoch, ..request };
        let call = |channel, request| async move { messaging(channel).acknowledge(request).await };
        self.call_leader(shard, request, call).await
    }

    /// Queries which devices of an account are online. Sets the request's `epoch`.
    pub async fn presence(&self, request: PresenceRequest) -> Attempt<PresenceResponse> {
        let shard = self.router.shard_of_user(request.user);
        let request = |epoch| PresenceRequest { epoch, ..request };
        let call = |channel, request| async move { messaging(channel).presence(request).await };
        self.call_leader(shard, request, call).await
    }

    /// Opens a device's stream. Sets the request's `epoch`. The timeout applies only to opening the stream.
    pub async fn subscribe(&self, request: SubscribeRequest) -> Attempt<Subscription> {
        let shard = self.router.shard_of_user(request.user);
        let request = |epoch| SubscribeRequest { epoch, ..request };
        let call = |channel, request: Request<SubscribeRequest>| async move {
            // Other gRPC servers would apply `grpc-timeout` to the whole stream.
            let mut request = request;
            request.metadata_mut().remove("grpc-timeout");
            messaging(channel).subscribe(request).await
        };
        let Attempt { target, outcome } = self.call_leader(shard, request, call).await;
        let outcome = match (target, outcome) {
            (Some(target), Ok(events)) => Ok(Subscription {
                events,
                target,
                router: self.router.clone(),
                silence_max: self.silence_max,
            }),
            (None, Ok(_)) => Err(no_map()),
            (_, Err(error)) => Err(error),
        };
        Attempt { target, outcome }
    }

    /// Returns the status of `node`.
    ///
    /// # Errors
    /// Fails if the attempt fails.
    pub async fn status(&self, node: u64) -> Result<StatusResponse, CallError> {
        let call = |channel, request| async move { admin(channel).status(request).await };
        self.call_node(node, StatusRequest {}, call).await
    }

    /// Returns the digest of `node`'s applied state of `shard`.
    ///
    /// # Errors
    /// Fails if the attempt fails.
    pub async fn digest(&self, node: u64, shard: u32) -> Result<DigestResponse, CallError> {
        let call = |channel, request| async move { admin(channel).digest(request).await };
        self.call_node(node, DigestRequest { shard }, call).await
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
        let call = |channel, request| async move { admin(channel).set_verification(request).await };
        self.call_node(node, request, call).await
    }

    /// Starts ramping the login rate limit of `node`, or resets it to the configured value. Returns the previous and
    /// the current rate.
    ///
    /// # Errors
    /// Fails if the attempt fails.
    pub async fn ramp_logins(&self, node: u64, request: RampLoginsRequest) -> Result<RampLoginsResponse, CallError> {
        let call = |channel, request| async move { admin(channel).ramp_logins(request).await };
        self.call_node(node, request, call).await
    }

    /// Asks `node` to start, finish or abort a backup of its shards.
    ///
    /// # Errors
    /// Fails if the attempt fails.
    pub async fn backup(&self, node: u64, request: BackupRequest) -> Result<BackupResponse, CallError> {
        let call = |channel, request| async move { admin(channel).backup(request).await };
        self.call_node(node, request, call).await
    }

    /// Asks the leader of `shard` to transfer leadership to node `to`, or to the most up-to-date follower if `to` is 0.
    pub async fn transfer_leader(&self, shard: u32, to: u64) -> Attempt<TransferLeaderResponse> {
        let call = |channel, request| async move { admin(channel).transfer_leader(request).await };
        let request = |_| TransferLeaderRequest { shard, to };
        let attempt = self.call_leader(shard, request, call).await;
        if let (Some(target), Ok(answer)) = (attempt.target, &attempt.outcome) {
            self.router.record_transfer(target, answer.to);
        }
        attempt
    }

    /// Ends `sessions` on `shard` through its log.
    pub async fn fence(&self, shard: u32, sessions: &[u64]) -> Attempt<FenceResponse> {
        let call = |channel, request| async move { admin(channel).fence(request).await };
        let request = |epoch| FenceRequest {
            shard,
            sessions: sessions.to_vec(),
            epoch,
        };
        self.call_leader(shard, request, call).await
    }

    /// Makes one attempt at the presumed leader of `shard` and updates the router with the outcome.
    pub(super) async fn call_leader<Q, T, F>(
        &self,
        shard: u32,
        request: impl FnOnce(u64) -> Q,
        call: impl FnOnce(Channel, Request<Q>) -> F,
    ) -> Attempt<T>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let via_gateway = |target: Target| Target {
            node: self.gateway.unwrap_or(target.node),
            ..target
        };
        let Some(target) = self.router.target(shard).map(via_gateway) else {
            return Attempt {
                target: None,
                outcome: Err(no_map()),
            };
        };
        let outcome = self.call_node(target.node, request(target.epoch), call).await;
        match &outcome {
            Ok(_) => self.router.record_success(target),
            Err(error) => self.router.failed(target, error.refusal()),
        }
        Attempt {
            target: Some(target),
            outcome,
        }
    }

    /// Makes one attempt at `node`.
    pub(super) async fn call_node<Q, T, F>(
        &self,
        node: u64,
        request: Q,
        call: impl FnOnce(Channel, Request<Q>) -> F,
    ) -> Result<T, CallError>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let Some(channel) = self.channels.get(node, self.lane) else {
            return Err(CallError::NotSent(format!("node {node} has no address")));
        };
        let mut request = Request::new(request);
        request.set_timeout(self.timeout);
        if let Ok(protocols) = self.protocols.to_string().parse() {
            request.metadata_mut().insert(PROTOCOL_HEADER, protocols);
        }
        match &self.traceparent {
            Some(traceparent) => drop(request.metadata_mut().insert("traceparent", traceparent.clone())),
            None => inject(request.metadata_mut()),
        }
        match tokio::time::timeout(self.timeout, call(channel, request)).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(CallError::from_status(&status)),
            Err(_) => Err(CallError::deadline(self.timeout)),
        }
    }
}

pub(super) fn messaging(channel: Channel) -> MessagingClient<Channel> {
    MessagingClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX)
}

pub(super) fn admin(channel: Channel) -> AdminClient<Channel> {
    AdminClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX)
}

fn no_map() -> CallError {
    CallError::NotSent("no shard map yet; refresh the routes first".to_owned())
}
