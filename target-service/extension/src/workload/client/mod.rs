//! The client trait of the chat workload. As in [`firedrill_workload::client`], each call is one attempt.

mod messages;
mod response;

use std::time::Duration;

use async_trait::async_trait;
use firedrill_proto::chat::v1::Caller;
use firedrill_workload::client::AttemptResult;
use target_service::node::Request;

use crate::history::{Contact, Marks, OnlineStatus};

pub use messages::{
    Account, CommittedMessage, ConversationList, DeviceStream, ImportResult, MembershipRequest, MembershipResult,
    OpenedSession, OutgoingMessage, Page, StreamCursor, StreamEvent,
};

/// A client of a messaging service, for one group of users.
#[async_trait]
pub trait ChatClient: Send + Sync + 'static {
    /// Returns the service's shards, named as in [`firedrill_core::history::Operation::shard`].
    fn shards(&self) -> Vec<String>;
    /// Returns the shard that creates the account for `phone`.
    fn shard_of_phone(&self, phone: &str) -> String;
    /// Returns the shard that holds an account and its devices.
    fn shard_of_user(&self, user: u64) -> String;
    /// Returns the conversation of two users and the shard that holds it.
    fn conversation(&self, a: u64, b: u64) -> (u64, String);

    /// Makes any call on a device's connection, and returns the encoded response.
    async fn request(&self, caller: Caller, request: Request, timeout: Duration) -> AttemptResult<bytes::Bytes>;

    /// Creates an account.
    async fn sign_up(&self, phone: &str, timeout: Duration) -> AttemptResult<Account>;
    /// Opens a session. `nonce` makes the call idempotent.
    async fn open_session(&self, user: u64, device: u32, nonce: u64, timeout: Duration)
    -> AttemptResult<OpenedSession>;
    /// Sends a message.
    async fn send(&self, message: &OutgoingMessage, timeout: Duration) -> AttemptResult<CommittedMessage>;
    /// Opens a device's stream.
    async fn subscribe(&self, cursor: StreamCursor, timeout: Duration) -> AttemptResult<Box<dyn DeviceStream>>;
    /// Advances a device's cursor and returns the resulting cursor, which may be lower than requested.
    async fn acknowledge(&self, caller: Caller, sequence: u64, timeout: Duration) -> AttemptResult<u64>;
    /// Reads a page of a conversation after position `after`, linearizably, as one of its members.
    async fn history(&self, reader: Caller, conversation: u64, after: u64, timeout: Duration) -> AttemptResult<Page>;
    /// Ends `sessions` on one shard.
    async fn fence(&self, shard: &str, sessions: &[u64], timeout: Duration) -> AttemptResult<()>;

    /// Returns the ID of the group that a device creates with `client_id`.
    fn new_group_id(&self, user: u64, device: u32, client_id: u64) -> u64;
    /// Returns the shard that holds a conversation.
    fn shard_of_conversation(&self, conversation: u64) -> String;
    /// Creates a group or changes its membership.
    async fn change_membership(&self, change: &MembershipRequest, timeout: Duration)
    -> AttemptResult<MembershipResult>;
    /// Returns the first page of a conversation, as visible to the caller.
    async fn first_page(&self, caller: Caller, conversation: u64, timeout: Duration) -> AttemptResult<Page>;
    /// Reads a page of a conversation after position `after`, linearizably and without a membership check.
    async fn audit(&self, conversation: u64, after: u64, timeout: Duration) -> AttemptResult<Page>;

    /// Adds phone numbers to the caller's address book, ignoring those already in it.
    async fn import_contacts(
        &self,
        caller: Caller,
        phones: &[String],
        timeout: Duration,
    ) -> AttemptResult<ImportResult>;
    /// Returns all of the caller's contacts.
    async fn contacts(&self, caller: Caller, timeout: Duration) -> AttemptResult<Vec<Contact>>;

    /// Opens the app: returns the first page of the caller's conversations, which may be marked as stale.
    async fn open(&self, caller: Caller, timeout: Duration) -> AttemptResult<ConversationList>;
    /// Advances the caller's delivered and read marks in a conversation, as far as the service allows.
    async fn send_receipt(
        &self,
        caller: Caller,
        conversation: u64,
        marks: (u64, u64),
        timeout: Duration,
    ) -> AttemptResult<Marks>;
    /// Returns which devices of `user` are online.
    async fn presence(&self, caller: Caller, user: u64, timeout: Duration) -> AttemptResult<Vec<OnlineStatus>>;
}
