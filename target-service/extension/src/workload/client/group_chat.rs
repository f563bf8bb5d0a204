//! The client trait for group chat loads: membership changes and conversation reads.

use std::time::Duration;

use async_trait::async_trait;
use firedrill_workload::client::AttemptResult;

use super::messages::Page;
use crate::history::ChangeKind;

/// The identity under which a call is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The account.
    pub user: u64,
    /// The device.
    pub device: u32,
    /// Its session.
    pub session: u64,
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

/// The group chat calls of a messaging service, for one group of users.
#[async_trait]
pub trait GroupChatClient: Send + Sync + 'static {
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
}
