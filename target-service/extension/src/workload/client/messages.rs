//! The requests, responses and stream events of the workload's client.

use async_trait::async_trait;
use bytes::Bytes;
use firedrill_core::history::ReadItem;
use firedrill_proto::chat::v1::Caller;
use firedrill_workload::client::CallFailure;

use crate::history::{ChangeKind, GroupChange, Marks, Notice, Thread};

/// The result of a sign-up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Account {
    /// The account's ID.
    pub user: u64,
    /// Whether this call created it.
    pub created: bool,
}

/// An open session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenedSession {
    /// The session's id.
    pub session: u64,
    /// The last sequence that the device has acknowledged.
    pub acknowledged: u64,
    /// The server's incarnation of the device's stream.
    pub incarnation: u64,
}

/// A message to send.
#[derive(Clone, Debug)]
pub struct OutgoingMessage {
    /// The sending device.
    pub sender: Caller,
    /// The recipient's account; 0 for a group message.
    pub recipient: u64,
    /// The target group; 0 for a direct message.
    pub group: u64,
    /// The device's deduplication ID, which is the same for every attempt.
    pub client_id: u64,
    /// The message.
    pub body: Bytes,
}

/// The response to a send: where the message was committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommittedMessage {
    /// Its position in the conversation.
    pub position: u64,
    /// Whether the server deduplicated the send and returned its earlier response.
    pub repeated: bool,
}

/// A position in a device's stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamCursor {
    /// The device.
    pub caller: Caller,
    /// The last sequence delivered.
    pub after: u64,
    /// The incarnation that `after` belongs to.
    pub incarnation: u64,
}

/// An event on a device's stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamEvent {
    /// A message.
    Delivery {
        /// The sequence number in the device's stream.
        sequence: u64,
        /// The conversation.
        conversation: u64,
        /// Position in the conversation.
        position: u64,
        /// The author's account.
        author: u64,
        /// The message.
        body: Bytes,
    },
    /// A notification from the service that is not a message.
    Notice {
        /// The sequence number in the device's stream.
        sequence: u64,
        /// The notification.
        notice: Notice,
    },
    /// The server's heartbeat.
    Position {
        /// The last sequence assigned.
        last_sequence: u64,
        /// The server's incarnation of the stream.
        incarnation: u64,
        /// Whether nothing beyond `last_sequence` is pending for the device.
        current: bool,
    },
}

/// A device's open stream.
#[async_trait]
pub trait DeviceStream: Send {
    /// Returns the next event, or the reason why the stream ended. Cancel-safe: dropping the future loses no event.
    async fn next(&mut self) -> Result<StreamEvent, CallFailure>;
}

/// A page of a conversation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The messages, in order.
    pub items: Vec<ReadItem>,
    /// For a group, its membership changes, in order.
    pub changes: Vec<GroupChange>,
    /// The conversation's last position at the time of the read.
    pub last_position: u64,
    /// Each member's marks as the conversation's shard stores them, if the response has them.
    pub marks: Option<Vec<(u64, Marks)>>,
}

impl Page {
    /// Returns the last position in the page.
    #[must_use]
    pub fn end(&self) -> Option<u64> {
        let item = self.items.last().map(|item| item.position);
        item.max(self.changes.last().map(|change| change.position))
    }
}

/// A request to change a group's membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembershipRequest {
    /// The requesting device.
    pub caller: Caller,
    /// The device's deduplication ID, which is the same for every attempt.
    pub client_id: u64,
    /// The kind of change.
    pub change: ChangeKind,
    /// The group. A new group's ID is derived from the caller and `client_id`.
    pub group: u64,
    /// The users affected, other than the caller.
    pub users: Vec<u64>,
}

/// The result of a committed membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MembershipResult {
    /// Its position in the group's log, or the log's last position if nothing changed.
    pub position: u64,
    /// The number of members afterwards.
    pub members: u64,
}

/// The response to a contact import.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ImportResult {
    /// How many phone numbers were new to the address book.
    pub added: u64,
}

/// A page of a user's own conversations.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConversationList {
    /// Whether the page is up to date, from a linearizable read.
    pub current: bool,
    /// Whether more pages follow.
    pub more: bool,
    /// The conversations, ordered by ID.
    pub threads: Vec<Thread>,
}
