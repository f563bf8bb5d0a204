//! The workload's client for the messaging service. It wraps the service's client library and makes one attempt per
//! call.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use firedrill_core::{
    base::{lock, virtual_time},
    target::group_of,
};
use firedrill_proto::chat::v1::{
    AcknowledgeRequest, HistoryRequest, SendRequest, SubscribeRequest, subscribe_event::Event,
};
use firedrill_workload::{
    client::{AttemptResult, CallFailure},
    trace_context,
};
use target_service::{
    chat::ids,
    client::{Attempt, CallError, ChannelOptions, Channels, Client, GatewayPool, StreamEnd, Subscription},
    discovery::GatewayEndpoint,
};

use super::{
    Messaging,
    layout::node_name,
    shard_map::ConversationShards,
    wire::{lane, notice, page, wire_caller},
};
use crate::workload::client::{
    Account, Caller, ChatClient, CommittedMessage, DeviceStream, OpenedSession, OutgoingMessage, Page, StreamCursor,
    StreamEvent,
};

/// Messages per page of a read.
pub(super) const PAGE: u32 = 500;
/// The client library's stream idle timeout. It is only a backstop, because devices time out sooner themselves.
const SILENCE_MAX: Duration = Duration::from_secs(8);

/// The service's error code for a verification code that is not the latest one sent.
const WRONG_CODE: &str = "WRONG_CODE";

/// How clients connect to the service.
pub(super) enum EntryPoint {
    /// Directly to the nodes.
    Nodes(Client),
    /// Through discovered gateways.
    Gateways(GatewayPool),
}

/// The client for one call, and the gateway endpoint that it uses, if any.
pub(super) struct CallClient {
    pub(super) client: Client,
    endpoint: Option<GatewayEndpoint>,
}

/// A gRPC client of the messaging service.
pub(super) struct ChatOverGrpc {
    /// The path through the links.
    entry_point: EntryPoint,
    /// Bypasses the links, for calls that gateways do not support.
    direct: Client,
    /// A client without addresses, used when no gateway is available.
    unconnected: Client,
    /// The current shard of each conversation.
    pub(super) shard_map: Arc<ConversationShards>,
    /// Whether sign-ups need a verification code.
    verified: bool,
    /// Login credentials of the accounts that this client signed up, if sign-ups are verified.
    credentials: Mutex<BTreeMap<u64, u64>>,
    /// Whether the client never refreshes its first shard map.
    keeps_map: bool,
}

impl ChatOverGrpc {
    pub(super) fn new(entry_point: EntryPoint, direct: Client, system: &Messaging) -> Self {
        let entry_point = match entry_point {
            EntryPoint::Nodes(client) => EntryPoint::Nodes(client.with_silence_max(SILENCE_MAX)),
            gateways @ EntryPoint::Gateways(..) => gateways,
        };
        Self {
            entry_point,
            direct,
            unconnected: Client::new(Channels::new(BTreeMap::new(), ChannelOptions::default())),
            shard_map: Arc::clone(&system.shard_map),
            verified: system.spec.settings.verification.is_some(),
            credentials: Mutex::default(),
            keeps_map: false,
        }
    }

    /// Makes the client keep its first shard map, even when told that it is out of date.
    pub(super) fn with_frozen_shard_map(self) -> Self {
        Self {
            keeps_map: true,
            ..self
        }
    }

    /// Returns the client for one call, fetching the shard map first if needed.
    pub(super) async fn call_client(&self, lane: u64, timeout: Duration) -> CallClient {
        let traceparent = attempt_traceparent();
        let traceparent = traceparent.as_deref();
        let entry = match &self.entry_point {
            EntryPoint::Nodes(client) => CallClient {
                client: traced(client.on_lane(lane).with_timeout(timeout), traceparent),
                endpoint: None,
            },
            EntryPoint::Gateways(gateways) => match gateways.traced_endpoint(lane, traceparent).await {
                Ok(gateway) => {
                    // Just before the workload's own deadline, so that the pool learns of a silent gateway.
                    let timeout = timeout - timeout / 100;
                    let client = gateway.client.with_timeout(timeout).with_silence_max(SILENCE_MAX);
                    CallClient {
                        client: traced(client, traceparent),
                        endpoint: Some(gateway.endpoint),
                    }
                }
                Err(error) => {
                    tracing::debug!(%error, "no gateway");
                    CallClient {
                        client: self.unconnected.clone(),
                        endpoint: None,
                    }
                }
            },
        };
        let router = entry.client.router();
        if router.needs_map() && !(self.keeps_map && router.shards() > 0) {
            // Without a map the call itself fails as not sent, so the error needs no handling here.
            let mapped = entry.client.refresh_routes().await;
            if let Err(error) = &mapped {
                tracing::debug!(%error, "no shard map");
            }
            self.report_gateway_outcome(&entry, &mapped);
        }
        entry
    }

    /// Returns the client for one admin call.
    pub(super) async fn admin_client(&self, timeout: Duration) -> CallClient {
        let entry = match &self.entry_point {
            EntryPoint::Nodes(_) => self.call_client(0, timeout).await,
            // Gateways do not forward admin calls.
            EntryPoint::Gateways(..) => CallClient {
                client: traced(self.direct.with_timeout(timeout), attempt_traceparent().as_deref()),
                endpoint: None,
            },
        };
        if entry.client.router().needs_map()
            && let Err(error) = entry.client.refresh_routes().await
        {
            tracing::debug!(%error, "no shard map");
        }
        entry
    }

    /// Requests the verification code for `phone`. Returns an empty code if sign-ups are not verified.
    async fn code_for(&self, entry: &CallClient, phone: &str) -> Result<String, AttemptResult<Account>> {
        if !self.verified {
            return Ok(String::new());
        }
        let code_attempt = entry.client.request_code(phone).await;
        let AttemptResult { result, answered_by } = self.attempt_result(entry, code_attempt, |response| response.code);
        result.map_err(|failure| AttemptResult {
            // Without a code the sign-up was never sent, whatever happened to the code request.
            result: Err(CallFailure {
                definitely_failed: true,
                ..failure
            }),
            answered_by,
        })
    }

    fn report_gateway_outcome<T>(&self, entry: &CallClient, outcome: &Result<T, CallError>) {
        if let (EntryPoint::Gateways(gateways), Some(endpoint)) = (&self.entry_point, &entry.endpoint) {
            gateways.record_outcome(endpoint, outcome);
        }
    }

    /// Converts an attempt's outcome. If it went through a gateway, the gateway is recorded as the responder.
    pub(super) fn attempt_result<T, U>(
        &self,
        entry: &CallClient,
        attempt: Attempt<T>,
        translate: impl FnOnce(T) -> U,
    ) -> AttemptResult<U> {
        self.report_gateway_outcome(entry, &attempt.outcome);
        let endpoint = entry.endpoint.as_ref().map(|endpoint| endpoint.name.clone());
        let answered_by = attempt
            .target
            .map(|target| endpoint.unwrap_or_else(|| node_name(target.node)));
        match attempt.outcome {
            Ok(response) => AttemptResult {
                result: Ok(translate(response)),
                answered_by,
            },
            // Among errors, only a refusal has a responder.
            Err(error) => AttemptResult {
                result: Err(failure(&error)),
                answered_by: answered_by.filter(|_| matches!(error, CallError::Refused(_))),
            },
        }
    }
}

/// Returns the `traceparent` of the current attempt, if there is one.
fn attempt_traceparent() -> Option<String> {
    // Trace ids differ between runs, and so would the size of the requests that carry them.
    trace_context::current()
        .filter(|_| !virtual_time::is_active())
        .map(|attempt| attempt.to_string())
}

/// Makes the calls of `client` part of an attempt's trace. Outside of an attempt they are not traced.
fn traced(client: Client, traceparent: Option<&str>) -> Client {
    match traceparent {
        Some(traceparent) => client.with_traceparent(traceparent),
        None => client.traced_under(None),
    }
}

fn failure(error: &CallError) -> CallFailure {
    CallFailure {
        definitely_failed: error.surely_not_done(),
        reason: error.code().to_owned(),
        retryable: error.may_retry(),
        retry_after: error.retry_after(),
    }
}

#[async_trait]
impl ChatClient for ChatOverGrpc {
    fn shards(&self) -> Vec<String> {
        (0..self.shard_map.shards()).map(group_of).collect()
    }

    fn shard_of_phone(&self, phone: &str) -> String {
        let shard = ids::phone_shard(phone, self.shard_map.shards());
        shard.map(group_of).unwrap_or_default()
    }

    fn shard_of_user(&self, user: u64) -> String {
        group_of(ids::owner(user, self.shard_map.shards()))
    }

    fn conversation(&self, a: u64, b: u64) -> (u64, String) {
        let conversation = ids::conversation_id(a, b);
        (conversation, self.shard_map.shard_of(conversation))
    }

    fn syncs_own_devices(&self) -> bool {
        true
    }

    async fn sign_up(&self, phone: &str, timeout: Duration) -> AttemptResult<Account> {
        let entry = self.call_client(0, timeout).await;
        let code = match self.code_for(&entry, phone).await {
            Ok(code) => code,
            Err(refused) => return refused,
        };
        let signed_up = entry.client.sign_up_verified(phone, &code).await;
        let mut attempt_result = self.attempt_result(&entry, signed_up, |response| {
            if self.verified {
                lock(&self.credentials).insert(response.user, response.credential);
            }
            Account {
                user: response.user,
                created: response.created,
            }
        });
        if let Err(failure) = &mut attempt_result.result
            && self.verified
            && failure.reason == WRONG_CODE
        {
            // Another sign-up requested a code for the same number meanwhile. A retry requests a new one.
            failure.retryable = true;
        }
        attempt_result
    }

    async fn open_session(
        &self,
        user: u64,
        device: u32,
        nonce: u64,
        timeout: Duration,
    ) -> AttemptResult<OpenedSession> {
        let entry = self.call_client(lane(user, device), timeout).await;
        let credential = lock(&self.credentials).get(&user).copied().unwrap_or_default();
        let opened = entry.client.open_session_verified(user, device, nonce, credential);
        self.attempt_result(&entry, opened.await, |response| OpenedSession {
            session: response.session,
            acknowledged: response.acknowledged,
            incarnation: response.incarnation,
        })
    }

    async fn send(&self, message: &OutgoingMessage, timeout: Duration) -> AttemptResult<CommittedMessage> {
        let entry = self.call_client(lane(message.sender, message.device), timeout).await;
        let request = SendRequest {
            sender: message.sender,
            device: message.device,
            session: message.session,
            recipient: message.recipient,
            client_id: message.client_id,
            body: message.body.clone(),
            epoch: 0,
            timeout_ms: u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX),
            group: message.group,
        };
        self.attempt_result(&entry, entry.client.send(request).await, |response| CommittedMessage {
            position: response.position,
            repeated: response.repeated,
        })
    }

    async fn subscribe(&self, resume: StreamCursor, timeout: Duration) -> AttemptResult<Box<dyn DeviceStream>> {
        let entry = self.call_client(lane(resume.user, resume.device), timeout).await;
        let request = SubscribeRequest {
            user: resume.user,
            device: resume.device,
            session: resume.session,
            after: resume.after,
            incarnation: resume.incarnation,
            epoch: 0,
        };
        self.attempt_result(&entry, entry.client.subscribe(request).await, |stream| {
            Box::new(SubscriptionStream(stream)) as Box<dyn DeviceStream>
        })
    }

    async fn acknowledge(&self, resume: StreamCursor, timeout: Duration) -> AttemptResult<u64> {
        let entry = self.call_client(lane(resume.user, resume.device), timeout).await;
        let request = AcknowledgeRequest {
            user: resume.user,
            device: resume.device,
            session: resume.session,
            sequence: resume.after,
            epoch: 0,
        };
        self.attempt_result(&entry, entry.client.acknowledge(request).await, |response| {
            response.acknowledged
        })
    }

    async fn history(&self, reader: Caller, conversation: u64, after: u64, timeout: Duration) -> AttemptResult<Page> {
        let entry = self.call_client(0, timeout).await;
        let request = HistoryRequest {
            conversation,
            after,
            limit: PAGE,
            epoch: 0,
            caller: Some(wire_caller(reader)),
        };
        let attempt = entry.client.history(request).await;
        // A stale reader that followed the leader would never ask a former owner, and so miss one that still answers.
        if let Some(target) = attempt.target.filter(|_| self.keeps_map) {
            entry.client.router().rotate(target);
        }
        self.attempt_result(&entry, attempt, |response| {
            page(&response.messages, response.last_position)
        })
    }

    async fn fence(&self, part: &str, sessions: &[u64], timeout: Duration) -> AttemptResult<()> {
        let Some(shard) = part.strip_prefix("shard:").and_then(|shard| shard.parse().ok()) else {
            return AttemptResult::failed(CallFailure::refused(format!("unknown shard {part}")));
        };
        let entry = self.admin_client(timeout).await;
        self.attempt_result(&entry, entry.client.fence(shard, sessions).await, |_| ())
    }
}

struct SubscriptionStream(Subscription);

#[async_trait]
impl DeviceStream for SubscriptionStream {
    async fn next(&mut self) -> Result<StreamEvent, CallFailure> {
        match self.0.next().await {
            Ok(Event::Delivery(delivery)) => Ok(StreamEvent::Delivery {
                sequence: delivery.sequence,
                conversation: delivery.conversation,
                position: delivery.position,
                author: delivery.sender,
                body: delivery.body,
            }),
            Ok(Event::Notice(entry)) => Ok(StreamEvent::Notice {
                sequence: entry.sequence,
                notice: notice(entry),
            }),
            Ok(Event::Position(position)) => Ok(StreamEvent::Position {
                last_sequence: position.last_sequence,
                incarnation: position.incarnation,
                current: position.current,
            }),
            Err(StreamEnd::Refused(error)) => Err(failure(&error)),
            Err(StreamEnd::Lost(_)) => Err(CallFailure::unknown("lost")),
            Err(StreamEnd::Silent(_)) => Err(CallFailure::unknown("silent")),
            Err(StreamEnd::Closed) => Err(CallFailure::unknown("closed")),
        }
    }
}
