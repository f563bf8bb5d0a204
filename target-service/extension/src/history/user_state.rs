//! History types for what a user sees on opening the app: conversations, marks and presence.

use serde::{Deserialize, Serialize};

/// A user's delivery and read positions in a conversation, as reported by the service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marks {
    /// The position up to which messages were delivered.
    pub delivered: u64,
    /// The position up to which messages were read.
    pub read: u64,
    /// The number of unread messages from other users, capped at [`UNREAD_MAX`].
    pub unread: u64,
}

/// The cap on reported unread counts.
pub const UNREAD_MAX: u64 = 1000;

/// One conversation in a user's list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Thread {
    /// The conversation's log.
    pub log: String,
    /// Whether it is a group.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub group: bool,
    /// The position of the last entry.
    pub last_position: u64,
    /// The user's marks.
    pub marks: Marks,
    /// For a group, the position at which the user joined.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub joined: u64,
    /// For a group, the position at which the user left, or 0 for a current member.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub left: u64,
}

impl Thread {
    /// Returns the position after which messages from other users count as unread.
    #[must_use]
    pub fn unread_after(&self) -> u64 {
        self.marks.read.max(self.joined).max(self.left)
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
const fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// A device's presence, as reported by the service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OnlineStatus {
    /// The device.
    pub device: u32,
    /// Whether the device is online.
    pub online: bool,
    /// The number of entries that the device has not acknowledged.
    pub pending: u64,
}
