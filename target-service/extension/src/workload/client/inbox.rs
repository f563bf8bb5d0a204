//! The client trait for the `open`, `receipt` and `presence` loads.

use std::time::Duration;

use async_trait::async_trait;
use firedrill_workload::client::AttemptResult;

use super::group_chat::Caller;
use crate::history::{Marks, OnlineStatus, Thread};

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

/// The conversation list, receipt and presence calls of a messaging service, for one group of users.
#[async_trait]
pub trait InboxClient: Send + Sync + 'static {
    /// Opens the app: returns the first page of the caller's conversations, which may be marked as stale.
    async fn open(&self, caller: Caller, timeout: Duration) -> AttemptResult<ConversationList>;
    /// Advances the caller's delivered and read marks in a conversation, as far as the service allows.
    async fn send_receipt(
        &self,
        caller: Caller,
        conversation: u64,
        delivered: u64,
        read: u64,
        timeout: Duration,
    ) -> AttemptResult<Marks>;
    /// Returns which devices of `user` are online.
    async fn presence(&self, caller: Caller, user: u64, timeout: Duration) -> AttemptResult<Vec<OnlineStatus>>;
}
