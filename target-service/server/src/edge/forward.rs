//! A gateway's client API, which forwards each call to the shard's leader.
//!
//! The gateway follows redirects itself, because its callers know only gateways. It retries a few times within the
//! caller's deadline, and only if the previous attempt definitely had no effect.
//!
//! Logins, sends, subscriptions and presence depend on the session registry and are refused while it is behind. Stored
//! data can still be read.

use std::{
    future::Future,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use chat_node::{Answer, Call, ClientApi, Reason, Refusal, Subscription};
use chat_state::env::Clock;
use firedrill_proto::chat::v1::{
    AbortOperationRequest, AbortOperationResponse, AcknowledgeRequest, AcknowledgeResponse, AuditRequest,
    AuditResponse, BackupRequest, BackupResponse, Caller, ChangeGroupRequest, ChangeGroupResponse, ContactsRequest,
    ContactsResponse, DigestRequest, DigestResponse, FenceRequest, FenceResponse, HistoryRequest, HistoryResponse,
    ImportContactsRequest, ImportContactsResponse, MembersRequest, MembersResponse, OpenRequest, OpenResponse,
    OpenSessionRequest, OpenSessionResponse, PresenceRequest, PresenceResponse, QueueStatus, RampLoginsRequest,
    RampLoginsResponse, RequestCodeRequest, RequestCodeResponse, RoutesRequest, RoutesResponse, SendRequest,
    SendResponse, SetVerificationRequest, SetVerificationResponse, SignUpRequest, SignUpResponse,
    StartOperationRequest, StartOperationResponse, StatusRequest, StatusResponse, SubscribeEvent, SubscribeRequest,
    TransferLeaderRequest, TransferLeaderResponse, UpdateReceiptRequest, UpdateReceiptResponse,
};
use tokio::sync::{mpsc, watch};
use xxhash_rust::xxh3::xxh3_64;

use super::{VERSION, config::SESSIONS_MAX, lock, registry::Registry, signalled};
use crate::{
    client::{Attempt, CallError, Client, StreamEnd, Subscription as Upstream},
    discovery::Readmission,
};

/// Upper limit on a call's timeout, regardless of the caller's deadline.
const CALL_TIMEOUT_MAX: Duration = Duration::from_secs(10);
/// Maximum number of attempts per call, including redirects.
const ATTEMPTS_MAX: u32 = 3;
/// Retry delay for an unreachable store. An election is normally over by then.
const RETRY_UNREACHABLE: Duration = Duration::from_millis(200);
/// Retry delay for a gateway that is at its session limit.
const RETRY_FULL: Duration = Duration::from_millis(500);
/// Events buffered per device. Further events stay at the node.
const EVENTS_MAX: usize = 16;

/// Implements the client API by forwarding to the nodes.
pub(super) struct Forwarder {
    pub(super) store: Client,
    pub(super) registry: Registry,
    pub(super) clock: Clock,
    pub(super) zone: String,
    pub(super) sessions: Arc<AtomicUsize>,
    /// Staggers admission after a store outage.
    pub(super) readmission: Arc<Mutex<Readmission>>,
    pub(super) lane: AtomicU64,
    /// Set when the gateway shuts down.
    pub(super) closing: watch::Receiver<bool>,
}

/// Returns whether the attempt definitely had no effect and another node may succeed.
fn may_try_other_node(error: &CallError) -> bool {
    match error {
        CallError::NotSent(_) => true,
        CallError::Refused(refusal) => matches!(refusal.reason, Reason::NotLeader | Reason::StaleRoute),
        CallError::Unknown { .. } => false,
    }
}

/// Converts an error to the refusal for the caller, without exposing redirects.
fn refusal(error: CallError) -> Refusal {
    match error {
        CallError::Refused(refusal) if matches!(refusal.reason, Reason::NotLeader | Reason::StaleRoute) => {
            let why = format!("the gateway cannot find the shard's leader: {}", refusal.message);
            Refusal::new(Reason::NoQuorum, why).with_retry_after(RETRY_UNREACHABLE)
        }
        CallError::Refused(refusal) => refusal,
        CallError::NotSent(why) => Refusal::new(Reason::NoQuorum, format!("the gateway cannot reach the store: {why}"))
            .with_retry_after(RETRY_UNREACHABLE),
        CallError::Unknown { message, .. } => Refusal::new(Reason::Maybe, message),
    }
}

/// Returns the calling user, or 0 if the request has none. The node rejects such a request.
fn user(caller: Option<Caller>) -> u64 {
    caller.map_or(0, |caller| caller.user)
}

/// Returns a stand-in user id for a caller without an account.
fn anonymous_user_id(phone: &str) -> u64 {
    xxh3_64(phone.as_bytes())
}

fn reject_admin_call<T>() -> Answer<T> {
    Err(Refusal::new(
        Reason::Invalid,
        "this is a gateway; send admin requests directly to a node",
    ))
}

impl Forwarder {
    /// Checks whether `user` is admitted.
    fn admit(&self, user: u64) -> Answer<()> {
        let admitted = lock(&self.readmission).admit(user, self.clock.now());
        admitted.map_err(|after| {
            let why = "the service is recovering and is readmitting users gradually";
            Refusal::new(Reason::Overloaded, why).with_retry_after(after)
        })
    }

    /// Forwards a user's call, following redirects.
    async fn forward<T, F>(&self, user_id: u64, call: Call, attempt: impl Fn(Client) -> F) -> Answer<T>
    where
        F: Future<Output = Attempt<T>>,
    {
        self.admit(user_id)?;
        let timeout = call.timeout.unwrap_or(CALL_TIMEOUT_MAX).min(CALL_TIMEOUT_MAX);
        let deadline = self.clock.now() + timeout;
        let lane = self.lane.fetch_add(1, Ordering::Relaxed);
        let mut last_error = CallError::NotSent("the deadline had passed".to_owned());
        for _ in 0..ATTEMPTS_MAX {
            let remaining = deadline.saturating_sub(self.clock.now());
            if remaining.is_zero() {
                break;
            }
            let store = self.routed_store(lane, remaining, call).await.map_err(refusal)?;
            match attempt(store).await.outcome {
                Ok(answer) => return Ok(answer),
                Err(error) => {
                    let retryable = may_try_other_node(&error);
                    last_error = error;
                    if !retryable {
                        break;
                    }
                }
            }
        }
        Err(refusal(last_error))
    }

    /// Returns the client for one attempt, with a shard map.
    async fn routed_store(&self, lane: u64, timeout: Duration, call: Call) -> Result<Client, CallError> {
        let store = self.store.on_lane(lane).with_timeout(timeout);
        // Forward the caller's protocol versions, which may be older than the gateway's.
        let store = store.with_protocols(call.speaks).traced_under(call.trace);
        if store.router().needs_map() {
            store.refresh_routes().await?;
        }
        Ok(store)
    }

    /// Reserves a session slot, which is released on drop.
    fn place(&self) -> Answer<SessionSlot> {
        let in_use = self.sessions.fetch_add(1, Ordering::Relaxed);
        let place = SessionSlot(self.sessions.clone());
        if in_use < SESSIONS_MAX {
            return Ok(place);
        }
        let full = format!("the gateway is at its limit of {SESSIONS_MAX} sessions");
        Err(Refusal::new(Reason::Overloaded, full).with_retry_after(RETRY_FULL))
    }
}

struct SessionSlot(Arc<AtomicUsize>);

impl Drop for SessionSlot {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Relays a node's stream to a device until either side closes, the gateway stops or the registry falls behind.
async fn relay_stream(
    mut from: Upstream,
    to: mpsc::Sender<Answer<SubscribeEvent>>,
    registry: Registry,
    closing: watch::Receiver<bool>,
) {
    let closed = signalled(closing);
    tokio::pin!(closed);
    loop {
        let next = tokio::select! {
            biased;
            () = to.closed() => return,
            () = &mut closed => None,
            next = from.next() => Some(next),
        };
        let (event, is_last) = match (next, registry.check_up_to_date()) {
            (None, _) => (Err(Refusal::new(Reason::NotLeader, "the gateway is stopping")), true),
            (Some(_), Err(behind)) => (Err(behind), true),
            (Some(Ok(event)), Ok(())) => (Ok(SubscribeEvent { event: Some(event) }), false),
            (Some(Err(end)), Ok(())) => (Err(stream_end_refusal(end)), true),
        };
        if to.send(event).await.is_err() || is_last {
            return;
        }
    }
}

/// Converts the end of a node's stream to a refusal. No events are lost: the device resumes from its cursor.
fn stream_end_refusal(end: StreamEnd) -> Refusal {
    match end {
        StreamEnd::Refused(error) => refusal(error),
        end => {
            let why = format!("the gateway lost its stream from the node: {end}");
            Refusal::new(Reason::NoQuorum, why).with_retry_after(RETRY_UNREACHABLE)
        }
    }
}

#[async_trait]
impl ClientApi for Forwarder {
    async fn request_code(&self, request: RequestCodeRequest, call: Call) -> Answer<RequestCodeResponse> {
        let phone = &request.phone;
        let attempt = |store: Client| async move { store.request_code(phone).await };
        self.forward(anonymous_user_id(phone), call, attempt).await
    }

    async fn sign_up(&self, request: SignUpRequest, call: Call) -> Answer<SignUpResponse> {
        let (phone, code) = (&request.phone, &request.code);
        let attempt = |store: Client| async move { store.sign_up_verified(phone, code).await };
        self.forward(anonymous_user_id(phone), call, attempt).await
    }

    async fn open_session(&self, request: OpenSessionRequest, call: Call) -> Answer<OpenSessionResponse> {
        self.registry.check_up_to_date()?;
        let (user, device) = (request.user, request.device);
        let (nonce, credential) = (request.client_nonce, request.credential);
        let attempt = |store: Client| async move { store.open_session_verified(user, device, nonce, credential).await };
        self.forward(user, call, attempt).await
    }

    async fn send(&self, request: SendRequest, mut call: Call) -> Answer<SendResponse> {
        self.registry.check_up_to_date()?;
        if request.timeout_ms > 0 {
            let requested = Duration::from_millis(u64::from(request.timeout_ms));
            call.timeout = Some(call.timeout.map_or(requested, |timeout| timeout.min(requested)));
        }
        let request = &request;
        self.forward(request.sender, call, |store| async move {
            // Let the client set the timeout from what remains of the deadline.
            let request = SendRequest {
                timeout_ms: 0,
                ..request.clone()
            };
            store.send(request).await
        })
        .await
    }

    async fn subscribe(&self, request: SubscribeRequest, call: Call) -> Answer<Subscription> {
        self.registry.check_up_to_date()?;
        let place = self.place()?;
        let attempt = |store: Client| async move { store.subscribe(request).await };
        let upstream = self.forward(request.user, call, attempt).await?;
        let session = self.registry.open(request.session).await?;
        let (to, events) = mpsc::channel(EVENTS_MAX);
        let (registry, closing) = (self.registry.clone(), self.closing.clone());
        tokio::spawn(async move {
            relay_stream(upstream, to, registry, closing).await;
            drop((place, session));
        });
        Ok(events)
    }

    async fn acknowledge(&self, request: AcknowledgeRequest, call: Call) -> Answer<AcknowledgeResponse> {
        let attempt = |store: Client| async move { store.acknowledge(request).await };
        self.forward(request.user, call, attempt).await
    }

    async fn presence(&self, request: PresenceRequest, call: Call) -> Answer<PresenceResponse> {
        self.registry.check_up_to_date()?;
        let attempt = |store: Client| async move { store.presence(request).await };
        self.forward(request.user, call, attempt).await
    }

    async fn open(&self, request: OpenRequest, call: Call) -> Answer<OpenResponse> {
        let attempt = |store: Client| async move { store.open(request).await };
        self.forward(user(request.caller), call, attempt).await
    }

    async fn sync(&self, request: OpenRequest, call: Call) -> Answer<OpenResponse> {
        let attempt = |store: Client| async move { store.sync(request).await };
        self.forward(user(request.caller), call, attempt).await
    }

    async fn update_receipt(&self, request: UpdateReceiptRequest, call: Call) -> Answer<UpdateReceiptResponse> {
        let attempt = |store: Client| async move { store.update_receipt(request).await };
        self.forward(user(request.caller), call, attempt).await
    }

    async fn import_contacts(&self, request: ImportContactsRequest, call: Call) -> Answer<ImportContactsResponse> {
        let request = &request;
        let attempt = |store: Client| async move { store.import_contacts(request.clone()).await };
        self.forward(user(request.caller), call, attempt).await
    }

    async fn contacts(&self, request: ContactsRequest, call: Call) -> Answer<ContactsResponse> {
        let request = &request;
        let attempt = |store: Client| async move { store.contacts(request.clone()).await };
        self.forward(user(request.caller), call, attempt).await
    }

    async fn change_group(&self, request: ChangeGroupRequest, call: Call) -> Answer<ChangeGroupResponse> {
        let request = &request;
        let attempt = |store: Client| async move { store.change_group(request.clone()).await };
        self.forward(user(request.caller), call, attempt).await
    }

    async fn members(&self, request: MembersRequest, call: Call) -> Answer<MembersResponse> {
        let attempt = |store: Client| async move { store.members(request).await };
        self.forward(user(request.caller), call, attempt).await
    }

    async fn history(&self, request: HistoryRequest, call: Call) -> Answer<HistoryResponse> {
        let attempt = |store: Client| async move { store.history(request).await };
        self.forward(user(request.caller), call, attempt).await
    }

    async fn routes(&self, _: RoutesRequest, call: Call) -> Answer<RoutesResponse> {
        let timeout = call.timeout.unwrap_or(CALL_TIMEOUT_MAX).min(CALL_TIMEOUT_MAX);
        // Rotate the first node, so that a frozen one cannot block every request.
        let lane = self.lane.fetch_add(1, Ordering::Relaxed);
        let store = self.store.on_lane(lane).with_timeout(timeout);
        let store = store.with_protocols(call.speaks).traced_under(call.trace);
        store.routes().await.map_err(refusal)
    }

    async fn status(&self, _: StatusRequest, _: Call) -> Answer<StatusResponse> {
        Ok(StatusResponse {
            zone: self.zone.clone(),
            version: VERSION.to_owned(),
            uptime_ms: u64::try_from(self.clock.now().as_millis()).unwrap_or(u64::MAX),
            queues: Some(QueueStatus {
                streams: self.sessions.load(Ordering::Relaxed) as u64,
                streams_max: SESSIONS_MAX as u64,
                ..QueueStatus::default()
            }),
            ..StatusResponse::default()
        })
    }

    async fn audit(&self, _: AuditRequest, _: Call) -> Answer<AuditResponse> {
        reject_admin_call()
    }

    async fn transfer_leader(&self, _: TransferLeaderRequest, _: Call) -> Answer<TransferLeaderResponse> {
        reject_admin_call()
    }

    async fn fence(&self, _: FenceRequest, _: Call) -> Answer<FenceResponse> {
        reject_admin_call()
    }

    async fn set_verification(&self, _: SetVerificationRequest, _: Call) -> Answer<SetVerificationResponse> {
        reject_admin_call()
    }

    async fn start_operation(&self, _: StartOperationRequest, _: Call) -> Answer<StartOperationResponse> {
        reject_admin_call()
    }

    async fn abort_operation(&self, _: AbortOperationRequest, _: Call) -> Answer<AbortOperationResponse> {
        reject_admin_call()
    }

    async fn ramp_logins(&self, _: RampLoginsRequest, _: Call) -> Answer<RampLoginsResponse> {
        reject_admin_call()
    }

    async fn backup(&self, _: BackupRequest, _: Call) -> Answer<BackupResponse> {
        reject_admin_call()
    }

    async fn digest(&self, _: DigestRequest, _: Call) -> Answer<DigestResponse> {
        reject_admin_call()
    }
}
