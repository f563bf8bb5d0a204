//! The handle through which callers reach a node's event loop. It also converts between sealed session ids (outside)
//! and plain ones (inside).

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use chat_state::env::Clock;
use firedrill_proto::chat::v1::{OpenSessionResponse, PeerMessage, SignUpResponse};
use tokio::sync::{mpsc, oneshot};

use crate::{
    config::NodeConfig,
    protocol::Protocols,
    serving::{
        answer::{Answer, Reason, Refusal},
        api::{Call, ClientApi, ReplyTo, Response},
        inbox::{ByteBudget, Inbox, PeerEvent, QueuedCall},
        requests::Request,
        sessions::SessionSeal,
    },
    telemetry::metrics::CallMetrics,
};

/// Calls queued for the event loop. Excess calls are rejected.
const CALLS_MAX: usize = 4096;
/// Batches and bytes of peer messages queued for the event loop. Excess batches are dropped, but an empty queue accepts
/// a batch of any size.
const PEER_BATCHES_MAX: usize = 4096;
const PEER_BYTES_MAX: usize = 64 << 20;

/// Retry delay when the call queue is full: roughly the time needed to drain it.
const RETRY_FULL: Duration = Duration::from_millis(200);

/// A handle to a running node. Cheap to clone and usable from any thread.
#[derive(Clone, Debug)]
pub struct NodeHandle {
    calls: mpsc::Sender<QueuedCall>,
    peers: mpsc::Sender<PeerEvent>,
    stop: mpsc::Sender<()>,
    clock: Clock,
    speaks: Protocols,
    refused: Arc<AtomicU64>,
    dropped: Arc<AtomicU64>,
    peer_budget: ByteBudget,
    operations: CallMetrics,
    seal: SessionSeal,
    /// Whether phone numbers are verified.
    verification_required: bool,
}

/// Creates both ends of a node's queues: the handle for the servers and the transport, and the inbox for
/// [`crate::run`]. `clock` must be the one passed to `run`.
#[must_use]
pub fn channel(config: &NodeConfig, clock: Clock) -> (NodeHandle, Inbox) {
    let (calls, calls_in) = mpsc::channel(CALLS_MAX);
    let (peers, peers_in) = mpsc::channel(PEER_BATCHES_MAX);
    let (stop, stop_in) = mpsc::channel(1);
    let refused = Arc::new(AtomicU64::new(0));
    let handle = NodeHandle {
        calls,
        peers,
        stop,
        clock,
        speaks: config.versions.speaks(),
        refused: refused.clone(),
        dropped: Arc::default(),
        peer_budget: ByteBudget::new(PEER_BYTES_MAX),
        operations: CallMetrics::default(),
        seal: SessionSeal::new(config),
        verification_required: config.verification.required,
    };
    let inbox = Inbox {
        calls: calls_in,
        calls_max: CALLS_MAX,
        peers: peers_in,
        stop: stop_in,
        refused,
        peer_budget: handle.peer_budget.clone(),
        dropped: handle.dropped.clone(),
    };
    (handle, inbox)
}

impl NodeHandle {
    /// Queues messages from peer `from`, in order. Never blocks: if the queue is full, the whole batch is dropped.
    pub fn deliver(&self, from: u64, messages: Vec<PeerMessage>) {
        if messages.is_empty() {
            return;
        }
        let bytes = messages.iter().map(prost::Message::encoded_len).sum();
        let queued = self.peer_budget.try_acquire(bytes).is_some_and(|permit| {
            let batch = PeerEvent::Messages {
                from,
                messages,
                budget: permit,
            };
            self.peers.try_send(batch).is_ok()
        });
        if !queued {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Reports that `peer` is down: a connection to or from it was closed or reset, and a new one was refused.
    pub fn peer_reset(&self, peer: u64) {
        if self.peers.try_send(PeerEvent::Reset { peer }).is_err() {
            // The election timeout will detect it later.
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Stops the node gracefully: it transfers its leaderships, notifies its peers, checkpoints and exits. Every caller
    /// waits until that is done.
    pub async fn stop(&self) {
        // A full channel means that a stop was already requested, a closed one that the loop has exited.
        let _ = self.stop.try_send(());
        self.stop.closed().await;
    }

    /// Returns whether the event loop is still running.
    #[must_use]
    pub fn is_alive(&self) -> bool {
        !self.calls.is_closed()
    }

    /// Replaces the sealed session ids in `request` with plain ones, and checks a login's credential.
    fn unseal(&self, request: &mut Request) -> Answer<()> {
        if let Some((user, device, session)) = request.caller_mut() {
            *session = self.seal.unsealed(*session, user, device);
        }
        match request {
            Request::Fence(fence) => self.seal.unseal_unchecked(&mut fence.sessions),
            Request::OpenSession(it)
                if self.verification_required && it.credential != self.seal.credential(it.user) =>
            {
                let message =
                    "the login lacks the credential issued at sign-up: sign up again with a verification code";
                return Err(Refusal::new(Reason::WrongCode, message));
            }
            _ => {}
        }
        Ok(())
    }

    /// Queues a request for the event loop and waits for the reply.
    async fn queue(&self, request: Request, call: Call, protocol: u32) -> Answer<Response> {
        let (to, answer) = oneshot::channel();
        let queued = QueuedCall {
            request,
            to: ReplyTo(to),
            deadline: call.timeout.map(|timeout| self.clock.now() + timeout),
            protocol,
            trace: call.trace,
        };
        match self.calls.try_send(queued) {
            Ok(()) => {}
            Err(mpsc::error::TrySendError::Full(_)) => {
                self.refused.fetch_add(1, Ordering::Relaxed);
                return Err(
                    Refusal::new(Reason::Overloaded, "the node's call queue is full").with_retry_after(RETRY_FULL)
                );
            }
            Err(mpsc::error::TrySendError::Closed(_)) => {
                return Err(Refusal::new(Reason::NotLeader, "the node is stopping"));
            }
        }
        let gone = || Refusal::new(Reason::Maybe, "the node stopped before it replied");
        let Some(timeout) = call.timeout else {
            return answer.await.unwrap_or_else(|_| Err(gone()));
        };
        tokio::select! {
            biased;
            answer = answer => answer.unwrap_or_else(|_| Err(gone())),
            () = self.clock.sleep(timeout) => Err(Refusal::new(
                Reason::Maybe,
                format!("no outcome within {timeout:?}"),
            )),
        }
    }
}

#[async_trait]
impl ClientApi for NodeHandle {
    fn speaks(&self) -> Protocols {
        self.speaks
    }

    async fn call(&self, mut request: Request, call: Call) -> Answer<Response> {
        let protocol = self
            .unseal(&mut request)
            .and_then(|()| call.speaks.negotiate(self.speaks));
        let protocol = protocol.inspect_err(|_| {
            self.refused.fetch_add(1, Ordering::Relaxed);
        })?;
        // Issue no credential without verification, or anyone could obtain one and use it after verification is
        // enabled.
        let issues_credential = self.verification_required && matches!(request, Request::SignUp(_));
        let login = match request {
            Request::OpenSession(login) => Some(login),
            _ => None,
        };
        let ((name, class), call, received_at) =
            (request.name_and_class(), call.limited_by(&request), self.clock.now());
        let answer = self.queue(request, call, protocol).await;
        let took = self.clock.now().saturating_sub(received_at);
        self.operations.record_call(name, class, &answer, took);

        let response = answer?;
        if issues_credential && let Some(mut signed_up) = response.decode::<SignUpResponse>() {
            signed_up.credential = self.seal.credential(signed_up.user);
            return Ok(Response::of(&signed_up));
        }
        if let Some(login) = login
            && let Some(mut opened) = response.decode::<OpenSessionResponse>()
        {
            opened.session = self.seal.sealed(opened.session, login.user, login.device)?;
            return Ok(Response::of(&opened));
        }
        Ok(response)
    }
}
