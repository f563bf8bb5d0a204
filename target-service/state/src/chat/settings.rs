//! The limits of the state machine.

use serde::{Deserialize, Serialize};

use super::validate::GROUP_MEMBERS_MAX;

/// Settings that must be identical on all replicas of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Settings {
    /// How long a client id is remembered, in milliseconds of log time. An expired id is always rejected, because
    /// whether it was used is no longer known.
    pub dedup_ms: u64,
    /// Maximum unacknowledged items in the outbox to one shard. A send to a full outbox is rejected.
    pub outbox_max: u64,
    /// Maximum entries in a user's log that some device has not acknowledged. Beyond this the oldest are dropped, and
    /// devices that missed them must refetch their state. In protocol version 1, a full log instead blocks the outboxes
    /// that feed it.
    pub stream_max: u64,
    /// The same limit for an account that has no device yet.
    pub pending_max: u64,
    /// Maximum members of a group.
    pub group_max: u64,
    /// How long a sign-up verification code is valid, in milliseconds of log time.
    pub code_ms: u64,
    /// Maximum retained items addressed to unknown accounts. The oldest are dropped first; all are counted.
    pub dead_letters_max: u64,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            dedup_ms: 24 * 60 * 60 * 1000,
            outbox_max: 1_000_000,
            stream_max: 1_000_000,
            pending_max: 10_000,
            group_max: GROUP_MEMBERS_MAX,
            code_ms: 10 * 60 * 1000,
            dead_letters_max: 10_000,
        }
    }
}
