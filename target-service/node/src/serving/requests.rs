//! The table of the client plane's calls. Nodes, gateways and the client library all work from it.

use chat_state::chat::ids;
use firedrill_proto::chat::v1::{
    AbortOperationRequest, AbortOperationResponse, AcknowledgeRequest, AcknowledgeResponse, AuditRequest,
    AuditResponse, BackupRequest, BackupResponse, ChangeGroupRequest, ChangeGroupResponse, ClaimKeyRequest,
    ClaimKeyResponse, ContactsRequest, ContactsResponse, CreateFileRequest, DeleteFileRequest, DigestRequest,
    DigestResponse, Done, FenceRequest, FenceResponse, GroupChangeKind, HistoryRequest, HistoryResponse,
    ImportContactsRequest, ImportContactsResponse, OpenRequest, OpenResponse, OpenSessionRequest, OpenSessionResponse,
    PinList, PinsRequest, PostStoryRequest, PresenceRequest, PresenceResponse, PublishKeysRequest, PublishKeysResponse,
    RampLoginsRequest, RampLoginsResponse, ReadFileRequest, ReadFileResponse, RequestCodeRequest, RequestCodeResponse,
    RoutesRequest, RoutesResponse, SendRequest, SendResponse, SetPinsRequest, SetVerificationRequest,
    SetVerificationResponse, SignUpRequest, SignUpResponse, StartOperationRequest, StartOperationResponse,
    StatusRequest, StatusResponse, StoriesRequest, StoriesResponse, SubscribeEvent, SubscribeRequest,
    TransferLeaderRequest, TransferLeaderResponse, UpdateReceiptRequest, UpdateReceiptResponse, WriteFileRequest,
    WriteFileResponse,
};
use prost::{DecodeError, Message, bytes::Bytes};

use crate::admission::Class;

/// The request message of a call.
pub trait Rpc: Into<Request> {
    /// Its response, or the item of its response stream.
    type Response: Message + Default;
}

/// What determines a request's shard.
#[derive(Clone, Copy, Debug)]
pub enum RoutingKey<'a> {
    /// A user id. Accounts never change shards.
    User(u64),
    /// A conversation id. Its slot may have moved to another shard.
    Conversation(u64),
    /// A phone number, which may be invalid.
    Phone(&'a str),
    /// The request names its shard.
    Shard(u32),
    /// The request is for the node itself.
    Node,
}

macro_rules! requests {
    ($($service:ident/$method:ident($request:ty) -> $response:ty, $name:literal, $class:expr;)+) => {
        /// A request to the `Messaging` or `Admin` service.
        #[derive(Clone, Debug)]
        pub enum Request {
            $(#[doc = stringify!($service/$method)] $method($request),)+
        }

        $(impl Rpc for $request {
            type Response = $response;
        }

        impl From<$request> for Request {
            fn from(request: $request) -> Self {
                Self::$method(request)
            }
        })+

        impl Request {
            /// Decodes the request of the gRPC method at `path`. Returns `None` if there is no such method.
            pub fn decode(path: &str, body: Bytes) -> Option<Result<Self, DecodeError>> {
                match path {
                    $(concat!("/chat.v1.", stringify!($service), "/", stringify!($method)) => {
                        Some(Message::decode(body).map(Self::$method))
                    })+
                    _ => None,
                }
            }

            /// Encodes the request's message.
            #[must_use]
            pub fn encode(&self) -> Bytes {
                match self {
                    $(Self::$method(request) => request.encode_to_vec().into(),)+
                }
            }

            /// Returns the path of the gRPC method.
            #[must_use]
            pub const fn path(&self) -> &'static str {
                match self {
                    $(Self::$method(_) => concat!("/chat.v1.", stringify!($service), "/", stringify!($method)),)+
                }
            }

            /// Returns the name used in metrics and traces, and the admission class unless the call bypasses admission.
            pub(crate) const fn name_and_class(&self) -> (&'static str, Option<Class>) {
                match self {
                    $(Self::$method(_) => ($name, $class),)+
                }
            }
        }
    };
}

requests! {
    Messaging/RequestCode(RequestCodeRequest) -> RequestCodeResponse, "request_code", Some(Class::SignUp);
    Messaging/SignUp(SignUpRequest) -> SignUpResponse, "sign_up", Some(Class::SignUp);
    Messaging/OpenSession(OpenSessionRequest) -> OpenSessionResponse, "open_session", Some(Class::Login);
    Messaging/Send(SendRequest) -> SendResponse, "send", Some(Class::Send);
    Messaging/Subscribe(SubscribeRequest) -> SubscribeEvent, "subscribe", Some(Class::Login);
    Messaging/Acknowledge(AcknowledgeRequest) -> AcknowledgeResponse, "acknowledge", Some(Class::Acknowledge);
    Messaging/Presence(PresenceRequest) -> PresenceResponse, "presence", Some(Class::Sync);
    Messaging/Open(OpenRequest) -> OpenResponse, "open", Some(Class::Sync);
    Messaging/UpdateReceipt(UpdateReceiptRequest) -> UpdateReceiptResponse, "update_receipt", Some(Class::Acknowledge);
    Messaging/ImportContacts(ImportContactsRequest) -> ImportContactsResponse, "import_contacts", Some(Class::SignUp);
    Messaging/Contacts(ContactsRequest) -> ContactsResponse, "contacts", Some(Class::Sync);
    Messaging/ChangeGroup(ChangeGroupRequest) -> ChangeGroupResponse, "change_group", Some(Class::Send);
    Messaging/History(HistoryRequest) -> HistoryResponse, "history", Some(Class::Sync);
    Messaging/SetPins(SetPinsRequest) -> PinList, "set_pins", Some(Class::Send);
    Messaging/Pins(PinsRequest) -> PinList, "pins", Some(Class::Sync);
    Messaging/PostStory(PostStoryRequest) -> Done, "post_story", Some(Class::Send);
    Messaging/Stories(StoriesRequest) -> StoriesResponse, "stories", Some(Class::Sync);
    Messaging/PublishKeys(PublishKeysRequest) -> PublishKeysResponse, "publish_keys", Some(Class::Send);
    Messaging/ClaimKey(ClaimKeyRequest) -> ClaimKeyResponse, "claim_key", Some(Class::Send);
    Messaging/CreateFile(CreateFileRequest) -> Done, "create_file", Some(Class::Sync);
    Messaging/WriteFile(WriteFileRequest) -> WriteFileResponse, "write_file", Some(Class::Sync);
    Messaging/ReadFile(ReadFileRequest) -> ReadFileResponse, "read_file", Some(Class::Sync);
    Messaging/DeleteFile(DeleteFileRequest) -> Done, "delete_file", Some(Class::Sync);
    Messaging/Routes(RoutesRequest) -> RoutesResponse, "routes", None;
    Admin/Audit(AuditRequest) -> AuditResponse, "audit", None;
    Admin/Status(StatusRequest) -> StatusResponse, "status", None;
    Admin/TransferLeader(TransferLeaderRequest) -> TransferLeaderResponse, "transfer_leader", None;
    Admin/Fence(FenceRequest) -> FenceResponse, "fence", None;
    Admin/SetVerification(SetVerificationRequest) -> SetVerificationResponse, "set_verification", None;
    Admin/RampLogins(RampLoginsRequest) -> RampLoginsResponse, "ramp_logins", None;
    Admin/Backup(BackupRequest) -> BackupResponse, "backup", None;
    Admin/Digest(DigestRequest) -> DigestResponse, "digest", None;
    Admin/StartOperation(StartOperationRequest) -> StartOperationResponse, "start_operation", None;
    Admin/AbortOperation(AbortOperationRequest) -> AbortOperationResponse, "abort_operation", None;
}

impl Request {
    /// Returns what determines the request's shard.
    #[must_use]
    pub fn routing_key(&self) -> RoutingKey<'_> {
        match self {
            Self::RequestCode(RequestCodeRequest { phone, .. }) | Self::SignUp(SignUpRequest { phone, .. }) => {
                RoutingKey::Phone(phone)
            }
            Self::OpenSession(OpenSessionRequest { user, .. })
            | Self::Subscribe(SubscribeRequest { user, .. })
            | Self::Acknowledge(AcknowledgeRequest { user, .. })
            | Self::Stories(StoriesRequest { user, .. })
            | Self::ClaimKey(ClaimKeyRequest { user, .. })
            | Self::ReadFile(ReadFileRequest { user, .. })
            | Self::Presence(PresenceRequest { user, .. }) => RoutingKey::User(*user),
            Self::Open(OpenRequest { caller, .. })
            | Self::UpdateReceipt(UpdateReceiptRequest { caller, .. })
            | Self::ImportContacts(ImportContactsRequest { caller, .. })
            | Self::SetPins(SetPinsRequest { caller, .. })
            | Self::Pins(PinsRequest { caller, .. })
            | Self::PostStory(PostStoryRequest { caller, .. })
            | Self::PublishKeys(PublishKeysRequest { caller, .. })
            | Self::CreateFile(CreateFileRequest { caller, .. })
            | Self::WriteFile(WriteFileRequest { caller, .. })
            | Self::DeleteFile(DeleteFileRequest { caller, .. })
            | Self::Contacts(ContactsRequest { caller, .. }) => RoutingKey::User(caller.unwrap_or_default().user),
            Self::Send(it) if it.group == 0 => RoutingKey::Conversation(ids::conversation_id(it.sender, it.recipient)),
            Self::ChangeGroup(it) if it.kind() == GroupChangeKind::GroupCreate => {
                let by = it.caller.unwrap_or_default();
                RoutingKey::Conversation(ids::group_id(by.user, by.device, it.client_id))
            }
            Self::Send(SendRequest { group: id, .. })
            | Self::ChangeGroup(ChangeGroupRequest { group: id, .. })
            | Self::History(HistoryRequest { conversation: id, .. })
            | Self::Audit(AuditRequest { conversation: id, .. }) => RoutingKey::Conversation(*id),
            Self::Fence(it) => RoutingKey::Shard(it.shard),
            Self::TransferLeader(it) => RoutingKey::Shard(it.shard),
            _ => RoutingKey::Node,
        }
    }

    /// Returns the epoch of the shard map that the request was routed by, if it has that field.
    pub const fn epoch_mut(&mut self) -> Option<&mut u64> {
        match self {
            Self::RequestCode(RequestCodeRequest { epoch, .. })
            | Self::SignUp(SignUpRequest { epoch, .. })
            | Self::OpenSession(OpenSessionRequest { epoch, .. })
            | Self::Send(SendRequest { epoch, .. })
            | Self::Subscribe(SubscribeRequest { epoch, .. })
            | Self::Acknowledge(AcknowledgeRequest { epoch, .. })
            | Self::Presence(PresenceRequest { epoch, .. })
            | Self::Open(OpenRequest { epoch, .. })
            | Self::UpdateReceipt(UpdateReceiptRequest { epoch, .. })
            | Self::ImportContacts(ImportContactsRequest { epoch, .. })
            | Self::Contacts(ContactsRequest { epoch, .. })
            | Self::ChangeGroup(ChangeGroupRequest { epoch, .. })
            | Self::History(HistoryRequest { epoch, .. })
            | Self::Audit(AuditRequest { epoch, .. })
            | Self::SetPins(SetPinsRequest { epoch, .. })
            | Self::Pins(PinsRequest { epoch, .. })
            | Self::PostStory(PostStoryRequest { epoch, .. })
            | Self::Stories(StoriesRequest { epoch, .. })
            | Self::PublishKeys(PublishKeysRequest { epoch, .. })
            | Self::ClaimKey(ClaimKeyRequest { epoch, .. })
            | Self::CreateFile(CreateFileRequest { epoch, .. })
            | Self::WriteFile(WriteFileRequest { epoch, .. })
            | Self::ReadFile(ReadFileRequest { epoch, .. })
            | Self::DeleteFile(DeleteFileRequest { epoch, .. })
            | Self::Fence(FenceRequest { epoch, .. }) => Some(epoch),
            _ => None,
        }
    }

    /// Returns the calling user and device, and the session, if the request has them.
    pub fn caller_mut(&mut self) -> Option<(u64, u32, &mut u64)> {
        match self {
            Self::Send(it) => Some((it.sender, it.device, &mut it.session)),
            Self::Subscribe(it) => Some((it.user, it.device, &mut it.session)),
            Self::Acknowledge(it) => Some((it.user, it.device, &mut it.session)),
            Self::Presence(PresenceRequest { caller, .. })
            | Self::Open(OpenRequest { caller, .. })
            | Self::UpdateReceipt(UpdateReceiptRequest { caller, .. })
            | Self::ImportContacts(ImportContactsRequest { caller, .. })
            | Self::Contacts(ContactsRequest { caller, .. })
            | Self::ChangeGroup(ChangeGroupRequest { caller, .. })
            | Self::SetPins(SetPinsRequest { caller, .. })
            | Self::Pins(PinsRequest { caller, .. })
            | Self::PostStory(PostStoryRequest { caller, .. })
            | Self::Stories(StoriesRequest { caller, .. })
            | Self::PublishKeys(PublishKeysRequest { caller, .. })
            | Self::ClaimKey(ClaimKeyRequest { caller, .. })
            | Self::CreateFile(CreateFileRequest { caller, .. })
            | Self::WriteFile(WriteFileRequest { caller, .. })
            | Self::ReadFile(ReadFileRequest { caller, .. })
            | Self::DeleteFile(DeleteFileRequest { caller, .. })
            | Self::History(HistoryRequest { caller, .. }) => {
                caller.as_mut().map(|it| (it.user, it.device, &mut it.session))
            }
            _ => None,
        }
    }
}
