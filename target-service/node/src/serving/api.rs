//! The transport-independent API of a node. The gRPC servers and the simulation are thin adapters over it.

use std::time::Duration;

use async_trait::async_trait;
use firedrill_proto::chat::v1::{
    AbortOperationRequest, AbortOperationResponse, AcknowledgeRequest, AcknowledgeResponse, AuditRequest,
    AuditResponse, BackupRequest, BackupResponse, ChangeGroupRequest, ChangeGroupResponse, ContactsRequest,
    ContactsResponse, DigestRequest, DigestResponse, FenceRequest, FenceResponse, HistoryRequest, HistoryResponse,
    ImportContactsRequest, ImportContactsResponse, MembersRequest, MembersResponse, OpenRequest, OpenResponse,
    OpenSessionRequest, OpenSessionResponse, PresenceRequest, PresenceResponse, RampLoginsRequest, RampLoginsResponse,
    RequestCodeRequest, RequestCodeResponse, RoutesRequest, RoutesResponse, SendRequest, SendResponse,
    SetVerificationRequest, SetVerificationResponse, SignUpRequest, SignUpResponse, StartOperationRequest,
    StartOperationResponse, StatusRequest, StatusResponse, SubscribeEvent, SubscribeRequest, TransferLeaderRequest,
    TransferLeaderResponse, UpdateReceiptRequest, UpdateReceiptResponse,
};
use tokio::sync::mpsc;

use crate::{protocol::Protocols, serving::answer::Answer, telemetry::span::TraceContext};

/// Per-call metadata.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Call {
    /// Time left until the caller gives up. A call that expires before it is proposed is dropped. One that expires
    /// afterwards fails with [`Reason::Maybe`](crate::Reason::Maybe).
    pub timeout: Option<Duration>,
    /// The protocol versions that the caller supports.
    pub speaks: Protocols,
    /// The parent of the spans for this call, or `None` if it is not sampled.
    pub trace: Option<TraceContext>,
}

impl Call {
    /// Creates a call with the given timeout.
    #[must_use]
    pub const fn with_timeout(timeout: Duration) -> Self {
        Self {
            timeout: Some(timeout),
            speaks: Protocols::FIRST,
            trace: None,
        }
    }

    /// Sets the protocol versions that the caller supports.
    #[must_use]
    pub const fn with_protocols(mut self, speaks: Protocols) -> Self {
        self.speaks = speaks;
        self
    }
}

/// A device's bounded event stream. Pushing pauses while the device does not read, and resumes when it does. The stream
/// ends after an `Err` or when the node stops. Dropping it unsubscribes.
pub type Subscription = mpsc::Receiver<Answer<SubscribeEvent>>;

/// The client and operator API of one node.
#[async_trait]
pub trait ClientApi: Send + Sync + 'static {
    /// Returns the protocol versions that the node supports.
    fn speaks(&self) -> Protocols {
        Protocols::ALL
    }
    /// Sends a verification code to a phone number.
    async fn request_code(&self, request: RequestCodeRequest, call: Call) -> Answer<RequestCodeResponse>;
    /// Creates the account for a phone number, or returns the existing one.
    async fn sign_up(&self, request: SignUpRequest, call: Call) -> Answer<SignUpResponse>;
    /// Opens a session for a device. Rate-limited per node.
    async fn open_session(&self, request: OpenSessionRequest, call: Call) -> Answer<OpenSessionResponse>;
    /// Sends a message. `Ok` means committed. The shorter of `call.timeout` and the request's `timeout_ms` applies.
    async fn send(&self, request: SendRequest, call: Call) -> Answer<SendResponse>;
    /// Streams the device's pending deliveries.
    async fn subscribe(&self, request: SubscribeRequest, call: Call) -> Answer<Subscription>;
    /// Advances the device's cursor.
    async fn acknowledge(&self, request: AcknowledgeRequest, call: Call) -> Answer<AcknowledgeResponse>;
    /// Returns which devices of an account are online.
    async fn presence(&self, request: PresenceRequest, call: Call) -> Answer<PresenceResponse>;
    /// Returns the user's conversations, linearizably if possible and otherwise from this node's local state.
    async fn open(&self, request: OpenRequest, call: Call) -> Answer<OpenResponse>;
    /// Returns the user's conversations to a device that cannot resume its stream. Always linearizable, and
    /// rate-limited per node.
    async fn sync(&self, request: OpenRequest, call: Call) -> Answer<OpenResponse>;
    /// Advances a user's delivered and read marks in a conversation.
    async fn update_receipt(&self, request: UpdateReceiptRequest, call: Call) -> Answer<UpdateReceiptResponse>;
    /// Adds numbers to an address book.
    async fn import_contacts(&self, request: ImportContactsRequest, call: Call) -> Answer<ImportContactsResponse>;
    /// Returns the user's contacts.
    async fn contacts(&self, request: ContactsRequest, call: Call) -> Answer<ContactsResponse>;
    /// Creates a group or changes its members.
    async fn change_group(&self, request: ChangeGroupRequest, call: Call) -> Answer<ChangeGroupResponse>;
    /// Returns the members of a group.
    async fn members(&self, request: MembersRequest, call: Call) -> Answer<MembersResponse>;
    /// Returns a conversation without access checks, for operators.
    async fn audit(&self, request: AuditRequest, call: Call) -> Answer<AuditResponse>;
    /// Reads a conversation, linearizably.
    async fn history(&self, request: HistoryRequest, call: Call) -> Answer<HistoryResponse>;
    /// Returns the shard map.
    async fn routes(&self, request: RoutesRequest, call: Call) -> Answer<RoutesResponse>;
    /// Returns the node's view of its own state.
    async fn status(&self, request: StatusRequest, call: Call) -> Answer<StatusResponse>;
    /// Starts a leader transfer for a shard. Returns without waiting for it to complete.
    async fn transfer_leader(&self, request: TransferLeaderRequest, call: Call) -> Answer<TransferLeaderResponse>;
    /// Ends sessions on a shard, through its log.
    async fn fence(&self, request: FenceRequest, call: Call) -> Answer<FenceResponse>;
    /// Sets the delay and failure mode of this node's SMS provider stub.
    async fn set_verification(&self, request: SetVerificationRequest, call: Call) -> Answer<SetVerificationResponse>;
    /// Starts a placement operation.
    async fn start_operation(&self, request: StartOperationRequest, call: Call) -> Answer<StartOperationResponse>;
    /// Aborts an operation and leaves the source serving. This node must lead the placement group.
    async fn abort_operation(&self, request: AbortOperationRequest, call: Call) -> Answer<AbortOperationResponse>;
    /// Starts ramping this node's login limit from one rate to another.
    async fn ramp_logins(&self, request: RampLoginsRequest, call: Call) -> Answer<RampLoginsResponse>;
    /// Starts, finishes or aborts a backup of the shards that this node holds.
    async fn backup(&self, request: BackupRequest, call: Call) -> Answer<BackupResponse>;
    /// Returns the digest of this node's applied state for a shard.
    async fn digest(&self, request: DigestRequest, call: Call) -> Answer<DigestResponse>;
}
