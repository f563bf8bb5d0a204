//! Handles a shard's callers during a graceful leader transfer.
//!
//! During a transfer, no node accepts proposals. New calls are held here and then redirected to the new leader, instead
//! of being rejected without a leader hint. Earlier proposals reach the new leader through the log, and are answered
//! when this replica, now a follower, sees them commit. A planned leader change therefore leaves no outcome unknown.

use std::time::Duration;

use firedrill_proto::chat::v1::Command;
use prost::Message as _;

use crate::{
    replication::shard::Shard,
    serving::{answer::Reason, waiters::Waiter},
    telemetry::entries::Parent,
};

/// Maximum number and total bytes of held calls. Further calls are rejected immediately.
const HELD_MAX: usize = 1024;
const HELD_BYTES_MAX: usize = 1 << 20;

/// Maximum time that a held call waits for the new leader to become known after the old one steps down.
const NEW_LEADER_TIMEOUT: Duration = Duration::from_millis(100);

/// Retry delay when no leader is known.
const RETRY_NO_LEADER: Duration = Duration::from_millis(20);

impl Shard {
    /// Holds a call until the transfer ends. Returns the waiter if the call cannot be held.
    pub(crate) fn hold(&mut self, command: Command, waiter: Waiter, parents: &[Parent]) -> Result<(), Waiter> {
        let bytes = command.encoded_len();
        let transfer = &mut self.transfer;
        if !self.replica.is_transferring()
            || !waiter.has_caller()
            || transfer.held.len() >= HELD_MAX
            || transfer.held_bytes + bytes > HELD_BYTES_MAX
        {
            return Err(waiter);
        }
        transfer.in_progress = true;
        transfer.held_bytes += bytes;
        transfer.held.push_back((command, waiter, parents.to_vec()));
        Ok(())
    }

    /// Records whether a transfer is in progress. Called while this node still leads.
    pub(crate) fn track_transfer(&mut self) {
        self.transfer.in_progress = self.replica.is_transferring();
    }

    /// Handles pending proposals at the end of a term of leadership. Client proposals keep waiting after a graceful
    /// transfer. All others fail.
    pub(crate) fn release_proposals(&mut self, now: Duration) {
        let transferred = std::mem::take(&mut self.transfer.in_progress) && !self.replica.is_leader();
        let pending = std::mem::take(&mut self.pending).into_iter();
        let (kept, lost) = pending.partition(|(_, it)| transferred && it.waiting.has_caller());
        self.pending = lost;
        self.refuse_proposals();
        self.pending = kept;
        let until = now + self.transfer.commit_timeout;
        self.transfer.pending_deadline = (!self.pending.is_empty()).then_some(until);
    }

    /// Fails all pending proposals with an unknown outcome.
    pub(crate) fn refuse_proposals(&mut self) {
        self.transfer.pending_deadline = None;
        for (_, pending) in std::mem::take(&mut self.pending) {
            let maybe = self.refusal(Reason::Maybe, "leadership was lost before the outcome was known");
            pending.refuse(maybe);
        }
    }

    /// Expires earlier proposals and, once the transfer is over, redirects or proposes the held calls.
    pub(crate) fn poll_transfer(&mut self, now: Duration) {
        if let Some(until) = self.transfer.pending_deadline {
            if self.pending.is_empty() {
                self.transfer.pending_deadline = None;
            } else if until <= now || self.replica.is_leader() {
                self.refuse_proposals();
            }
        }
        if self.transfer.held.is_empty() || self.replica.is_transferring() {
            return;
        }
        let leader_unknown = self.replica.leader() == 0;
        if leader_unknown
            && self
                .leaderless_since
                .is_none_or(|since| now < since + NEW_LEADER_TIMEOUT)
        {
            return;
        }
        self.transfer.held_bytes = 0;
        for (command, waiter, parents) in std::mem::take(&mut self.transfer.held) {
            if self.replica.is_leader() {
                // The transfer failed and this node still leads.
                if !waiter.is_gone() {
                    self.propose_traced(command, waiter, &parents);
                }
                continue;
            }
            let moved = self.refusal(Reason::NotLeader, "leadership was transferred");
            waiter.refuse(if leader_unknown {
                moved.with_retry_after(RETRY_NO_LEADER)
            } else {
                moved
            });
        }
    }

    /// Rejects the held calls because this node no longer holds the shard.
    pub(crate) fn reject_held_calls(&mut self) {
        self.transfer.held_bytes = 0;
        for (_, waiter, _) in std::mem::take(&mut self.transfer.held) {
            waiter.refuse(self.refusal(Reason::NotLeader, "this node no longer holds the shard"));
        }
    }
}
