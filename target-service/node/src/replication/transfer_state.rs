//! The calls that a shard holds during a graceful leader transfer.

use std::{collections::VecDeque, time::Duration};

use firedrill_proto::chat::v1::Command;

use crate::{serving::waiters::Waiter, telemetry::entries::Parent};

/// Leader transfer state of one shard.
#[derive(Debug)]
pub(crate) struct LeaderTransfer {
    pub(crate) held: VecDeque<(Command, Waiter, Vec<Parent>)>,
    pub(crate) held_bytes: usize,
    /// Whether a transfer was in progress at the last check.
    pub(crate) in_progress: bool,
    /// Deadline for the earlier proposals that are still awaited after stepping down.
    pub(crate) pending_deadline: Option<Duration>,
    pub(crate) commit_timeout: Duration,
}

impl LeaderTransfer {
    /// Creates the state. The new leader gets `commit_timeout` to commit the old leader's proposals.
    pub(crate) const fn new(commit_timeout: Duration) -> Self {
        Self {
            held: VecDeque::new(),
            held_bytes: 0,
            in_progress: false,
            pending_deadline: None,
            commit_timeout,
        }
    }

    /// Returns whether any caller is still waiting because of a transfer.
    pub(crate) fn has_waiters(&self) -> bool {
        !self.held.is_empty() || self.pending_deadline.is_some()
    }
}
