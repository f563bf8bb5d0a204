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
use chat_node::{Answer, Call, ClientApi, Reason, Refusal, Request, Response, RoutingKey, Subscription};
use chat_state::env::Clock;
use firedrill_proto::chat::v1::{SubscribeEvent, SubscribeRequest};
use tokio::sync::{mpsc, watch};
use xxhash_rust::xxh3::xxh3_64;

use super::{config::SESSIONS_MAX, lock, registry::Registry, signalled};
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

fn timeout(call: Call) -> Duration {
    call.timeout.unwrap_or(CALL_TIMEOUT_MAX).min(CALL_TIMEOUT_MAX)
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
        let deadline = self.clock.now() + timeout(call);
        let lane = self.lane.fetch_add(1, Ordering::Relaxed);
        let mut last_error = CallError::NotSent("the deadline had passed".to_owned());
        for _ in 0..ATTEMPTS_MAX {
            let remaining = deadline.saturating_sub(self.clock.now());
            if remaining.is_zero() {
                break;
            }
            let store = self.store_for(lane, remaining, call);
            if store.router().needs_map() {
                store.refresh_routes().await.map_err(refusal)?;
            }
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

    /// Returns the client for one attempt. It has the caller's protocol versions, which may be older than the gateway's.
    fn store_for(&self, lane: u64, timeout: Duration, call: Call) -> Client {
        let store = self.store.on_lane(lane).with_timeout(timeout);
        store.with_protocols(call.speaks).traced_under(call.trace)
    }

    async fn subscribe(&self, request: SubscribeRequest, call: Call) -> Answer<Subscription> {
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
    async fn call(&self, mut request: Request, call: Call) -> Answer<Response> {
        if request.path().starts_with("/chat.v1.Admin/") {
            let message = "this is a gateway; send admin requests directly to a node";
            return Err(Refusal::new(Reason::Invalid, message));
        }
        if matches!(
            request,
            Request::OpenSession(_) | Request::Send(_) | Request::Subscribe(_) | Request::Presence(_)
        ) {
            self.registry.check_up_to_date()?;
        }
        let call = call.limited_by(&request);
        let user = match request.routing_key() {
            RoutingKey::User(user) => user,
            // A caller without an account.
            RoutingKey::Phone(phone) => xxh3_64(phone.as_bytes()),
            _ => request.caller_mut().map_or(0, |(user, ..)| user),
        };
        match &mut request {
            Request::Subscribe(request) => return self.subscribe(*request, call).await.map(Response::Stream),
            Request::Routes(_) => {
                // Rotate the first node, so that a frozen one cannot block every request.
                let store = self.store_for(self.lane.fetch_add(1, Ordering::Relaxed), timeout(call), call);
                return Ok(Response::of(&store.routes().await.map_err(refusal)?));
            }
            // Let the client set the timeout from what remains of the deadline.
            Request::Send(send) => send.timeout_ms = 0,
            _ => {}
        }
        let request = &request;
        let attempt = |store: Client| async move { store.call_encoded(request.clone()).await };
        self.forward(user, call, attempt).await.map(Response::Message)
    }
}
