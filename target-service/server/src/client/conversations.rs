//! RPCs for groups, receipts, contacts and conversation lists.

use chat_state::chat::ids;
use firedrill_proto::chat::v1::{
    AuditRequest, AuditResponse, ChangeGroupRequest, ChangeGroupResponse, ContactsRequest, ContactsResponse,
    GroupChangeKind, HistoryRequest, HistoryResponse, ImportContactsRequest, ImportContactsResponse, MembersRequest,
    MembersResponse, OpenRequest, OpenResponse, UpdateReceiptRequest, UpdateReceiptResponse,
};

use super::{Client, calls::Attempt};

impl Client {
    /// Creates a group or changes its membership. Sets the request's `epoch`.
    pub async fn change_group(&self, request: ChangeGroupRequest) -> Attempt<ChangeGroupResponse> {
        let caller = request.caller.unwrap_or_default();
        let group = match request.kind() {
            GroupChangeKind::GroupCreate => ids::group_id(caller.user, caller.device, request.client_id),
            _ => request.group,
        };
        let request = |epoch| ChangeGroupRequest { epoch, ..request };
        let shard = self.router().shard_of_conversation(group);
        self.call_leader(shard, "/chat.v1.Messaging/ChangeGroup", request).await
    }

    /// Reads a whole conversation and its members through the admin API. Sets the request's `epoch`.
    pub async fn audit(&self, request: AuditRequest) -> Attempt<AuditResponse> {
        let shard = self.router().shard_of_conversation(request.conversation);
        let request = |epoch| AuditRequest { epoch, ..request };
        self.call_leader(shard, "/chat.v1.Admin/Audit", request).await
    }

    /// Lists the user's conversations; the response is marked if it may be stale. Sets the request's `epoch`.
    pub async fn open(&self, request: OpenRequest) -> Attempt<OpenResponse> {
        let shard = self.router().shard_of_user(request.caller.unwrap_or_default().user);
        let request = |epoch| OpenRequest { epoch, ..request };
        self.call_leader(shard, "/chat.v1.Messaging/Open", request).await
    }

    /// Linearizably reads the user's conversations and the position from which to resume the stream. Sets the request's
    /// `epoch`.
    pub async fn sync(&self, request: OpenRequest) -> Attempt<OpenResponse> {
        let shard = self.router().shard_of_user(request.caller.unwrap_or_default().user);
        let request = |epoch| OpenRequest { epoch, ..request };
        self.call_leader(shard, "/chat.v1.Messaging/Sync", request).await
    }

    /// Sends a receipt, which advances the user's delivered and read marks in a conversation. Sets the request's
    /// `epoch`.
    pub async fn update_receipt(&self, request: UpdateReceiptRequest) -> Attempt<UpdateReceiptResponse> {
        let shard = self.router().shard_of_user(request.caller.unwrap_or_default().user);
        let request = |epoch| UpdateReceiptRequest { epoch, ..request };
        self.call_leader(shard, "/chat.v1.Messaging/UpdateReceipt", request)
            .await
    }

    /// Adds phone numbers to the user's address book. Sets the request's `epoch`.
    pub async fn import_contacts(&self, request: ImportContactsRequest) -> Attempt<ImportContactsResponse> {
        let shard = self.router().shard_of_user(request.caller.unwrap_or_default().user);
        let request = |epoch| ImportContactsRequest { epoch, ..request };
        self.call_leader(shard, "/chat.v1.Messaging/ImportContacts", request)
            .await
    }

    /// Lists the user's contacts. Sets the request's `epoch`.
    pub async fn contacts(&self, request: ContactsRequest) -> Attempt<ContactsResponse> {
        let shard = self.router().shard_of_user(request.caller.unwrap_or_default().user);
        let request = |epoch| ContactsRequest { epoch, ..request };
        self.call_leader(shard, "/chat.v1.Messaging/Contacts", request).await
    }

    /// Lists a group's members. Sets the request's `epoch`.
    pub async fn members(&self, request: MembersRequest) -> Attempt<MembersResponse> {
        let shard = self.router().shard_of_conversation(request.group);
        let request = |epoch| MembersRequest { epoch, ..request };
        self.call_leader(shard, "/chat.v1.Messaging/Members", request).await
    }

    /// Reads a page of a conversation as one of its members. Sets the request's `epoch`.
    pub async fn history(&self, request: HistoryRequest) -> Attempt<HistoryResponse> {
        let shard = self.router().shard_of_conversation(request.conversation);
        let request = |epoch| HistoryRequest { epoch, ..request };
        self.call_leader(shard, "/chat.v1.Messaging/History", request).await
    }
}
