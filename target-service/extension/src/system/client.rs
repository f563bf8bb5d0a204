//! The workload's client for the messaging service. It makes one attempt per call.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use firedrill_core::{base::lock, target::group_of};
use firedrill_proto::chat::v1::{
    AcknowledgeRequest, AuditRequest, Caller, ChangeGroupRequest, ChangeGroupResponse, ContactsRequest, DevicePresence,
    FenceRequest, HistoryRequest, ImportContactsRequest, Member, OpenRequest, OpenSessionRequest, PresenceRequest,
    RequestCodeRequest, SendRequest, SendResponse, SignUpRequest, SignUpResponse, SubscribeRequest,
    UpdateReceiptRequest,
};
use firedrill_workload::client::{AttemptResult, CallFailure};
use target_service::{
    chat::ids,
    node::{Request, Response, Rpc},
};

use super::{
    shard_map::ConversationShards,
    wire::{contact, conversation_list, lane, lane_of, page, wire_kind},
};
use crate::{
    history::{ChangeKind, Contact, Marks, OnlineStatus},
    workload::client::{
        Account, ChatClient, CommittedMessage, ConversationList, DeviceStream, ImportResult, MembershipRequest,
        MembershipResult, OpenedSession, OutgoingMessage, Page, StreamCursor,
    },
};

/// Messages per page of a read.
const PAGE: u32 = 500;
/// Maximum pages fetched for one contact list; far more than any address book needs.
const PAGES_MAX: usize = 64;
/// The service's error code for a verification code that is not the latest one sent.
const WRONG_CODE: &str = "WRONG_CODE";

/// Carries requests to the service. Calls on one `lane` share a connection.
#[async_trait]
pub(crate) trait Transport: Send + Sync + 'static {
    /// Returns the encoded response.
    async fn call(&self, lane: u64, request: Request, timeout: Duration) -> AttemptResult<Bytes>;

    async fn subscribe(
        &self,
        lane: u64,
        request: SubscribeRequest,
        timeout: Duration,
    ) -> AttemptResult<Box<dyn DeviceStream>>;
}

/// Translates the workload's calls to the service's requests.
pub(crate) struct ServiceClient {
    transport: Box<dyn Transport>,
    shard_map: Arc<ConversationShards>,
    /// Whether sign-ups need a verification code.
    verified: bool,
    /// Login credentials of the accounts that this client signed up, if sign-ups are verified.
    credentials: Mutex<BTreeMap<u64, u64>>,
}

impl ServiceClient {
    pub(crate) fn new(transport: impl Transport, shard_map: Arc<ConversationShards>, verified: bool) -> Arc<Self> {
        Arc::new(Self {
            transport: Box::new(transport),
            shard_map,
            verified,
            credentials: Mutex::default(),
        })
    }

    async fn call<Q: Rpc + Send>(&self, lane: u64, request: Q, timeout: Duration) -> AttemptResult<Q::Response> {
        let AttemptResult { result, answered_by } = self.transport.call(lane, request.into(), timeout).await;
        let decode = |bytes| {
            Response::Message(bytes)
                .decode()
                .ok_or_else(|| CallFailure::unknown("lost"))
        };
        let result = result.and_then(decode);
        AttemptResult { result, answered_by }
    }

    async fn read(
        &self,
        lane: u64,
        reader: Caller,
        conversation: u64,
        after: u64,
        timeout: Duration,
    ) -> AttemptResult<Page> {
        let request = HistoryRequest {
            conversation,
            after,
            limit: PAGE,
            epoch: 0,
            caller: Some(reader),
        };
        let read = self.call(lane, request, timeout).await;
        read.map(|it| page(&it.messages, it.last_position))
    }
}

#[async_trait]
impl ChatClient for ServiceClient {
    async fn request(&self, caller: Caller, request: Request, timeout: Duration) -> AttemptResult<Bytes> {
        self.transport.call(lane_of(caller), request, timeout).await
    }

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

    fn shard_of_conversation(&self, conversation: u64) -> String {
        self.shard_map.shard_of(conversation)
    }

    fn conversation(&self, a: u64, b: u64) -> (u64, String) {
        let conversation = ids::conversation_id(a, b);
        (conversation, self.shard_map.shard_of(conversation))
    }

    fn new_group_id(&self, user: u64, device: u32, client_id: u64) -> u64 {
        ids::group_id(user, device, client_id)
    }

    async fn sign_up(&self, phone: &str, timeout: Duration) -> AttemptResult<Account> {
        let (phone, epoch, mut code) = (phone.to_owned(), 0, String::new());
        if self.verified {
            let phone = phone.clone();
            let AttemptResult { result, answered_by } =
                self.call(0, RequestCodeRequest { phone, epoch }, timeout).await;
            match result {
                Ok(response) => code = response.code,
                Err(mut failure) => {
                    // Without a code the sign-up was never sent, whatever happened to the code request.
                    failure.definitely_failed = true;
                    let result = Err(failure);
                    return AttemptResult { result, answered_by };
                }
            }
        }
        let mut signed_up = self.call(0, SignUpRequest { phone, epoch, code }, timeout).await;
        match &mut signed_up.result {
            _ if !self.verified => {}
            Ok(response) => drop(lock(&self.credentials).insert(response.user, response.credential)),
            // Another sign-up requested a code for the same number meanwhile. A retry requests a new one.
            Err(failure) => failure.retryable |= failure.reason == WRONG_CODE,
        }
        signed_up.map(|SignUpResponse { user, created, .. }| Account { user, created })
    }

    async fn open_session(
        &self,
        user: u64,
        device: u32,
        nonce: u64,
        timeout: Duration,
    ) -> AttemptResult<OpenedSession> {
        let credential = lock(&self.credentials).get(&user).copied().unwrap_or_default();
        let request = OpenSessionRequest {
            user,
            device,
            epoch: 0,
            client_nonce: nonce,
            credential,
        };
        let opened = self.call(lane(user, device), request, timeout).await;
        opened.map(|it| OpenedSession {
            session: it.session,
            acknowledged: it.acknowledged,
            incarnation: it.incarnation,
        })
    }

    async fn send(&self, message: &OutgoingMessage, timeout: Duration) -> AttemptResult<CommittedMessage> {
        let request = SendRequest {
            ttl_ms: 0,
            sender: message.sender.user,
            device: message.sender.device,
            session: message.sender.session,
            recipient: message.recipient,
            client_id: message.client_id,
            body: message.body.clone(),
            epoch: 0,
            timeout_ms: u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX),
            group: message.group,
        };
        let sent = self.call(lane_of(message.sender), request, timeout).await;
        sent.map(|SendResponse { position, repeated, .. }| CommittedMessage { position, repeated })
    }

    async fn subscribe(&self, resume: StreamCursor, timeout: Duration) -> AttemptResult<Box<dyn DeviceStream>> {
        let Caller { user, device, session } = resume.caller;
        let request = SubscribeRequest {
            user,
            device,
            session,
            after: resume.after,
            incarnation: resume.incarnation,
            epoch: 0,
        };
        self.transport.subscribe(lane(user, device), request, timeout).await
    }

    async fn acknowledge(&self, caller: Caller, sequence: u64, timeout: Duration) -> AttemptResult<u64> {
        let Caller { user, device, session } = caller;
        let request = AcknowledgeRequest {
            user,
            device,
            session,
            sequence,
            epoch: 0,
        };
        let acknowledged = self.call(lane_of(caller), request, timeout).await;
        acknowledged.map(|it| it.acknowledged)
    }

    async fn history(&self, reader: Caller, conversation: u64, after: u64, timeout: Duration) -> AttemptResult<Page> {
        self.read(0, reader, conversation, after, timeout).await
    }

    async fn first_page(&self, caller: Caller, conversation: u64, timeout: Duration) -> AttemptResult<Page> {
        self.read(lane_of(caller), caller, conversation, 0, timeout).await
    }

    async fn audit(&self, conversation: u64, after: u64, timeout: Duration) -> AttemptResult<Page> {
        let request = AuditRequest {
            conversation,
            after,
            limit: PAGE,
            epoch: 0,
        };
        let marks = |it: &Member| Marks {
            delivered: it.delivered,
            read: it.read,
            unread: 0,
        };
        self.call(0, request, timeout).await.map(|response| Page {
            marks: Some(response.members.iter().map(|it| (it.user, marks(it))).collect()),
            ..page(&response.messages, response.last_position)
        })
    }

    async fn fence(&self, part: &str, sessions: &[u64], timeout: Duration) -> AttemptResult<()> {
        let Some(shard) = part.strip_prefix("shard:").and_then(|shard| shard.parse().ok()) else {
            return AttemptResult::failed(CallFailure::refused(format!("unknown shard {part}")));
        };
        let (sessions, epoch) = (sessions.to_vec(), 0);
        let request = FenceRequest { shard, sessions, epoch };
        self.call(0, request, timeout).await.map(drop)
    }

    async fn change_membership(
        &self,
        change: &MembershipRequest,
        timeout: Duration,
    ) -> AttemptResult<MembershipResult> {
        let is_new = change.change == ChangeKind::Create;
        let request = ChangeGroupRequest {
            caller: Some(change.caller),
            client_id: change.client_id,
            kind: wire_kind(change.change).into(),
            group: if is_new { 0 } else { change.group },
            users: change.users.clone(),
            open: true,
            epoch: 0,
        };
        let changed = self.call(lane_of(change.caller), request, timeout).await;
        changed.map(|ChangeGroupResponse { position, members, .. }| MembershipResult { position, members })
    }

    async fn import_contacts(
        &self,
        caller: Caller,
        phones: &[String],
        timeout: Duration,
    ) -> AttemptResult<ImportResult> {
        let request = ImportContactsRequest {
            caller: Some(caller),
            phones: phones.to_vec(),
            epoch: 0,
        };
        let imported = self.call(lane_of(caller), request, timeout).await;
        imported.map(|it| ImportResult { added: it.added })
    }

    async fn contacts(&self, caller: Caller, timeout: Duration) -> AttemptResult<Vec<Contact>> {
        let mut contacts: Vec<Contact> = Vec::new();
        for _ in 0..PAGES_MAX {
            let request = ContactsRequest {
                caller: Some(caller),
                after: contacts.last().map_or_else(String::new, |last| last.phone.clone()),
                epoch: 0,
            };
            let mut page = self.call(lane_of(caller), request, timeout).await;
            match &mut page.result {
                Ok(page) if !page.contacts.is_empty() => contacts.extend(page.contacts.drain(..).map(contact)),
                _ => return page.map(|_| contacts),
            }
        }
        AttemptResult::failed(CallFailure {
            retryable: false,
            ..CallFailure::refused(format!("the contact list has more than {PAGES_MAX} pages"))
        })
    }

    async fn open(&self, caller: Caller, timeout: Duration) -> AttemptResult<ConversationList> {
        let request = OpenRequest {
            caller: Some(caller),
            ..OpenRequest::default()
        };
        let opened = self.call(lane_of(caller), request, timeout).await;
        opened.map(conversation_list)
    }

    async fn send_receipt(
        &self,
        caller: Caller,
        conversation: u64,
        (delivered, read): (u64, u64),
        timeout: Duration,
    ) -> AttemptResult<Marks> {
        let request = UpdateReceiptRequest {
            caller: Some(caller),
            conversation,
            delivered,
            read,
            epoch: 0,
        };
        let updated = self.call(lane_of(caller), request, timeout).await;
        updated.map(|it| Marks {
            delivered: it.delivered,
            read: it.read,
            unread: it.unread,
        })
    }

    async fn presence(&self, caller: Caller, user: u64, timeout: Duration) -> AttemptResult<Vec<OnlineStatus>> {
        let request = PresenceRequest {
            user,
            epoch: 0,
            caller: Some(caller),
        };
        let status = |it: &DevicePresence| OnlineStatus {
            device: it.device,
            online: it.online,
            pending: it.unacknowledged,
        };
        let found = self.call(lane_of(caller), request, timeout).await;
        found.map(|it| it.devices.iter().map(status).collect())
    }
}
