//! The client traits of the chat workload. As in [`firedrill_workload::client`], each call is one attempt.

mod contacts;
mod group_chat;
mod inbox;
mod messages;
mod response;

use std::time::Duration;

use async_trait::async_trait;
use firedrill_workload::client::AttemptResult;

pub use contacts::{ContactsClient, ImportResult};
pub use group_chat::{Caller, GroupChatClient, MembershipRequest, MembershipResult};
pub use inbox::{ConversationList, InboxClient};
pub use messages::{
    Account, CommittedMessage, DeviceStream, OpenedSession, OutgoingMessage, Page, StreamCursor, StreamEvent,
};

/// A client of a messaging service, for one group of users.
#[async_trait]
pub trait ChatClient: GroupChatClient + ContactsClient + InboxClient {
    /// Returns the service's shards, named as in [`firedrill_core::history::Operation::shard`].
    fn shards(&self) -> Vec<String>;
    /// Returns the shard that creates the account for `phone`.
    fn shard_of_phone(&self, phone: &str) -> String;
    /// Returns the shard that holds an account and its devices.
    fn shard_of_user(&self, user: u64) -> String;
    /// Returns the conversation of two users and the shard that holds it.
    fn conversation(&self, a: u64, b: u64) -> (u64, String);
    /// Returns whether messages are also delivered to the sender's own devices.
    fn syncs_own_devices(&self) -> bool {
        false
    }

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
    async fn acknowledge(&self, cursor: StreamCursor, timeout: Duration) -> AttemptResult<u64>;
    /// Reads a page of a conversation after position `after`, linearizably, as one of its members.
    async fn history(&self, reader: Caller, conversation: u64, after: u64, timeout: Duration) -> AttemptResult<Page>;
    /// Ends `sessions` on one shard.
    async fn fence(&self, shard: &str, sessions: &[u64], timeout: Duration) -> AttemptResult<()>;
}
