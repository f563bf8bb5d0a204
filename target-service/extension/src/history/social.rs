//! History types for groups, contacts, notifications and query results. See docs/history-format.md.

use firedrill_analysis::window::StoredRead;
use firedrill_core::{
    base::Nanos,
    history::{ClientRead, CustomChange, CustomEvent, CustomNotice, ReadItem, register_payload},
};
use serde::{Deserialize, Serialize};

use super::user_state::{OnlineStatus, Thread};

/// The kinds of group membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ChangeKind {
    /// A user creates the group with its initial members.
    Create,
    /// A member adds other users.
    Add,
    /// A user joins.
    Join,
    /// A user leaves.
    Leave,
    /// The creator removes other users.
    Remove,
}

impl ChangeKind {
    /// Returns whether the change adds members rather than removing them.
    #[must_use]
    pub const fn adds_members(self) -> bool {
        matches!(self, Self::Create | Self::Add | Self::Join)
    }

    /// Returns a verb phrase for use after the actor's name.
    #[must_use]
    pub const fn describe(self) -> &'static str {
        match self {
            Self::Create => "created the group",
            Self::Add => "added members",
            Self::Join => "joined",
            Self::Leave => "left",
            Self::Remove => "removed members",
        }
    }
}

/// A membership change at its position in the group's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupChange {
    /// Its position.
    pub position: u64,
    /// What changed.
    pub kind: ChangeKind,
    /// The user who made the change.
    pub actor: u64,
    /// The client-assigned id, or 0 if not reported.
    pub client_id: u64,
    /// The users who joined or left.
    pub users: Vec<u64>,
}

impl CustomChange for GroupChange {}

register_payload!(GroupChange as CustomChange, "create", "add", "join", "leave", "remove");

/// Returns the membership changes that a read found, in log order.
pub fn group_changes(read: &StoredRead) -> impl Iterator<Item = &GroupChange> {
    read.changes.iter().filter_map(|change| change.get())
}

/// The content of a notification.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Notice {
    /// A group's membership changed.
    Change {
        /// The group's log.
        log: String,
        /// The change.
        change: GroupChange,
    },
    /// A user's delivery and read marks changed.
    Receipt {
        /// The conversation's log.
        log: String,
        /// The user whose marks changed.
        user: u64,
        /// The position up to which messages were delivered.
        delivered: u64,
        /// The position up to which messages were read.
        read: u64,
        /// The unread count in notifications to that user, and 0 in those to others.
        unread: u64,
    },
    /// A contact was found.
    Contact {
        /// The entry.
        contact: Contact,
    },
    /// A kind that this version does not recognize.
    Other,
}

impl CustomNotice for Notice {}

register_payload!(Notice as CustomNotice, "change", "receipt", "contact", "other");

/// One contact of a user, as the service lists it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contact {
    /// The phone number.
    pub phone: String,
    /// The account with that number, or 0 if there is none.
    pub user: u64,
    /// Whether the user imported the contact.
    pub imported: bool,
    /// Whether the contact imported the user.
    pub matched: bool,
}

/// The result of a user's query, recorded in addition to the operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueryResult {
    /// When the query was sent.
    pub began: Nanos,
    /// When the response arrived.
    pub ended: Nanos,
    /// The system.
    pub system: String,
    /// The session in the generator.
    pub session: u64,
    /// The user who sent the query.
    pub user: u64,
    /// The user's device.
    pub device: u32,
    /// The result.
    pub answer: Answer,
}

impl CustomEvent for QueryResult {
    fn at(&self) -> Nanos {
        self.ended
    }

    fn system(&self) -> &str {
        &self.system
    }

    fn began(&self) -> Nanos {
        self.began
    }

    fn size_estimate(&self) -> usize {
        let answer = match &self.answer {
            Answer::Log { items, changes, .. } => {
                items.len() * 48 + changes.iter().map(|it| 64 + it.users.len() * 8).sum::<usize>()
            }
            Answer::Contacts { contacts } => contacts.len() * 48,
            Answer::Threads { threads, .. } => threads.len() * 128,
            Answer::StoredMarks { members, .. } => members.len() * 24,
            Answer::Presence { devices, .. } => devices.len() * 24,
        };
        size_of::<Self>() + answer
    }

    fn client_read(&self) -> Option<ClientRead<'_>> {
        let Answer::Log { log, items, .. } = &self.answer else {
            return None;
        };
        Some(ClientRead {
            user: self.user,
            device: self.device,
            log,
            items,
        })
    }
}

register_payload!(QueryResult as CustomEvent, "query");

/// The content of a query result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Answer {
    /// The first page of a conversation, as visible to this user.
    Log {
        /// The log.
        log: String,
        /// The log's last position at the time of the read.
        last_position: u64,
        /// The messages.
        items: Vec<ReadItem>,
        /// The membership changes.
        changes: Vec<GroupChange>,
    },
    /// All of the user's contacts.
    Contacts {
        /// The contacts.
        contacts: Vec<Contact>,
    },
    /// The first page of the user's conversations, in id order.
    Threads {
        /// Whether the list was accurate at some time during the query. Otherwise it is a possibly stale replica's
        /// view.
        current: bool,
        /// Whether there are more pages.
        more: bool,
        /// The conversations.
        threads: Vec<Thread>,
    },
    /// The marks that a direct conversation's shard stores, from its final read. No user asked for them.
    StoredMarks {
        /// The log.
        log: String,
        /// The marks by user. Those of a missing user are zero.
        members: Vec<(u64, super::Marks)>,
    },
    /// The presence of a user's devices.
    Presence {
        /// The queried user.
        user: u64,
        /// That user's devices.
        devices: Vec<OnlineStatus>,
    },
}

impl Answer {
    /// Returns the lowest and highest position in the result, or `None` if it is empty or not a log read.
    #[must_use]
    pub fn span(&self) -> Option<(u64, u64)> {
        let Self::Log { items, changes, .. } = self else {
            return None;
        };
        let positions = items.iter().map(|it| it.position);
        let positions = positions.chain(changes.iter().map(|it| it.position));
        positions.fold(None, |span, at| {
            let (low, high) = span.unwrap_or((at, at));
            Some((low.min(at), high.max(at)))
        })
    }
}
