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
use firedrill_proto::chat::v1::{
    AbortOperationRequest, AbortOperationResponse, AcknowledgeRequest, AcknowledgeResponse, AuditRequest,
    AuditResponse, BackupRequest, BackupResponse, ChangeGroupRequest, ChangeGroupResponse, ContactsRequest,
    ContactsResponse, DigestRequest, DigestResponse, FenceRequest, FenceResponse, HistoryRequest, HistoryResponse,
    ImportContactsRequest, ImportContactsResponse, MembersRequest, MembersResponse, OpenRequest, OpenResponse,
    OpenSessionRequest, OpenSessionResponse, PeerMessage, PresenceRequest, PresenceResponse, RampLoginsRequest,
    RampLoginsResponse, RequestCodeRequest, RequestCodeResponse, RoutesRequest, RoutesResponse, SendRequest,
    SendResponse, SetVerificationRequest, SetVerificationResponse, SignUpRequest, SignUpResponse,
    StartOperationRequest, StartOperationResponse, StatusRequest, StatusResponse, SubscribeRequest,
    TransferLeaderRequest, TransferLeaderResponse, UpdateReceiptRequest, UpdateReceiptResponse,
};
use tokio::sync::{mpsc, oneshot};

use crate::{
    config::NodeConfig,
    protocol::Protocols,
    serving::{
        answer::{Answer, Reason, Refusal, Reply},
        api::{Call, ClientApi, Subscription},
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

    async fn submit<T>(&self, call: Call, request: impl FnOnce(Reply<T>) -> Request) -> Answer<T> {
        let protocol = call.speaks.negotiate(self.speaks).inspect_err(|_| {
            self.refused.fetch_add(1, Ordering::Relaxed);
        })?;
        let (reply, answer) = oneshot::channel();
        let request = request(reply);
        let (name, class, received_at) = (request.name(), request.class(), self.clock.now());
        let answer = self.queue(call, protocol, request, answer).await;
        let took = self.clock.now().saturating_sub(received_at);
        self.operations.record_call(name, class, &answer, took);
        answer
    }

    /// Queues a request for the event loop and waits for the reply.
    async fn queue<T>(
        &self,
        call: Call,
        protocol: u32,
        request: Request,
        answer: oneshot::Receiver<Answer<T>>,
    ) -> Answer<T> {
        let queued = QueuedCall {
            request,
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

    async fn request_code(&self, request: RequestCodeRequest, call: Call) -> Answer<RequestCodeResponse> {
        self.submit(call, |reply| Request::Code(request, reply)).await
    }

    async fn sign_up(&self, request: SignUpRequest, call: Call) -> Answer<SignUpResponse> {
        let signed_up = self.submit(call, |reply| Request::SignUp(request, reply)).await?;
        // Issue no credential without verification, or anyone could obtain one and use it after verification is
        // enabled.
        let credential = if self.verification_required {
            self.seal.credential(signed_up.user)
        } else {
            0
        };
        Ok(SignUpResponse {
            credential,
            ..signed_up
        })
    }

    async fn open_session(&self, request: OpenSessionRequest, call: Call) -> Answer<OpenSessionResponse> {
        if self.verification_required && request.credential != self.seal.credential(request.user) {
            self.refused.fetch_add(1, Ordering::Relaxed);
            let message = "the login lacks the credential issued at sign-up: sign up again with a verification code";
            return Err(Refusal::new(Reason::WrongCode, message));
        }
        let opened = self.submit(call, |reply| Request::OpenSession(request, reply)).await?;
        let session = self.seal.sealed(opened.session, request.user, request.device)?;
        Ok(OpenSessionResponse { session, ..opened })
    }

    async fn send(&self, mut request: SendRequest, mut call: Call) -> Answer<SendResponse> {
        request.session = self.seal.unsealed(request.session, request.sender, request.device);
        if request.timeout_ms > 0 {
            let requested = Duration::from_millis(u64::from(request.timeout_ms));
            call.timeout = Some(call.timeout.map_or(requested, |timeout| timeout.min(requested)));
        }
        self.submit(call, |reply| Request::Send(request, reply)).await
    }

    async fn subscribe(&self, mut request: SubscribeRequest, call: Call) -> Answer<Subscription> {
        request.session = self.seal.unsealed(request.session, request.user, request.device);
        self.submit(call, |reply| Request::Subscribe(request, reply)).await
    }

    async fn acknowledge(&self, mut request: AcknowledgeRequest, call: Call) -> Answer<AcknowledgeResponse> {
        request.session = self.seal.unsealed(request.session, request.user, request.device);
        self.submit(call, |reply| Request::Acknowledge(request, reply)).await
    }

    async fn presence(&self, mut request: PresenceRequest, call: Call) -> Answer<PresenceResponse> {
        self.seal.caller(&mut request.caller);
        self.submit(call, |reply| Request::Presence(request, reply)).await
    }

    async fn open(&self, mut request: OpenRequest, call: Call) -> Answer<OpenResponse> {
        self.seal.caller(&mut request.caller);
        self.submit(call, |reply| Request::Open(request, reply)).await
    }

    async fn sync(&self, mut request: OpenRequest, call: Call) -> Answer<OpenResponse> {
        self.seal.caller(&mut request.caller);
        self.submit(call, |reply| Request::Sync(request, reply)).await
    }

    async fn update_receipt(&self, mut request: UpdateReceiptRequest, call: Call) -> Answer<UpdateReceiptResponse> {
        self.seal.caller(&mut request.caller);
        self.submit(call, |reply| Request::UpdateReceipt(request, reply)).await
    }

    async fn import_contacts(&self, mut request: ImportContactsRequest, call: Call) -> Answer<ImportContactsResponse> {
        self.seal.caller(&mut request.caller);
        self.submit(call, |reply| Request::ImportContacts(request, reply)).await
    }

    async fn contacts(&self, mut request: ContactsRequest, call: Call) -> Answer<ContactsResponse> {
        self.seal.caller(&mut request.caller);
        self.submit(call, |reply| Request::Contacts(request, reply)).await
    }

    async fn change_group(&self, mut request: ChangeGroupRequest, call: Call) -> Answer<ChangeGroupResponse> {
        self.seal.caller(&mut request.caller);
        self.submit(call, |reply| Request::ChangeGroup(request, reply)).await
    }

    async fn members(&self, mut request: MembersRequest, call: Call) -> Answer<MembersResponse> {
        self.seal.caller(&mut request.caller);
        self.submit(call, |reply| Request::Members(request, reply)).await
    }

    async fn audit(&self, request: AuditRequest, call: Call) -> Answer<AuditResponse> {
        self.submit(call, |reply| Request::Audit(request, reply)).await
    }

    async fn history(&self, mut request: HistoryRequest, call: Call) -> Answer<HistoryResponse> {
        self.seal.caller(&mut request.caller);
        self.submit(call, |reply| Request::History(request, reply)).await
    }

    async fn routes(&self, request: RoutesRequest, call: Call) -> Answer<RoutesResponse> {
        self.submit(call, |reply| Request::Routes(request, reply)).await
    }

    async fn status(&self, request: StatusRequest, call: Call) -> Answer<StatusResponse> {
        self.submit(call, |reply| Request::Status(request, reply)).await
    }

    async fn transfer_leader(&self, request: TransferLeaderRequest, call: Call) -> Answer<TransferLeaderResponse> {
        self.submit(call, |reply| Request::TransferLeader(request, reply)).await
    }

    async fn fence(&self, mut request: FenceRequest, call: Call) -> Answer<FenceResponse> {
        self.seal.unseal_unchecked(&mut request.sessions);
        self.submit(call, |reply| Request::Fence(request, reply)).await
    }

    async fn set_verification(&self, request: SetVerificationRequest, call: Call) -> Answer<SetVerificationResponse> {
        self.submit(call, |to| Request::SetVerification(request, to)).await
    }

    async fn start_operation(&self, request: StartOperationRequest, call: Call) -> Answer<StartOperationResponse> {
        self.submit(call, |reply| Request::StartOperation(request, reply)).await
    }

    async fn abort_operation(&self, request: AbortOperationRequest, call: Call) -> Answer<AbortOperationResponse> {
        self.submit(call, |reply| Request::AbortOperation(request, reply)).await
    }

    async fn ramp_logins(&self, request: RampLoginsRequest, call: Call) -> Answer<RampLoginsResponse> {
        self.submit(call, |reply| Request::RampLogins(request, reply)).await
    }

    async fn backup(&self, request: BackupRequest, call: Call) -> Answer<BackupResponse> {
        self.submit(call, |reply| Request::Backup(request, reply)).await
    }

    async fn digest(&self, request: DigestRequest, call: Call) -> Answer<DigestResponse> {
        self.submit(call, |reply| Request::Digest(request, reply)).await
    }
}
