//! The details of chat operations that checkers need. Messages and log-ins use the core's subjects.

use firedrill_core::history::{CustomSubject, register_payload};
use serde::{Deserialize, Serialize};

use super::{social::ChangeKind, user_state::Marks};

/// The details of a chat operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum ChatSubject {
    /// A sign-up.
    Account {
        /// The phone number.
        phone: String,
        /// The account, if the response included it.
        user: Option<u64>,
        /// Whether this call created the account, if the response included that.
        created: Option<bool>,
    },
    /// A change to a group's membership.
    Change {
        /// The group's log.
        log: String,
        /// The requested change.
        change: ChangeKind,
        /// The user who requested it.
        actor: u64,
        /// The affected users, other than the actor.
        users: Vec<u64>,
        /// The client-assigned id, from the same counter as for items.
        client_id: u64,
        /// The position in the log, if the response included it. For a no-op change, the log's last position.
        position: Option<u64>,
        /// The resulting member count, if the response included it.
        members: Option<u64>,
    },
    /// An import of phone numbers into an address book.
    Import {
        /// The owner of the address book.
        user: u64,
        /// The phone numbers.
        phones: Vec<String>,
        /// How many were new, if the response included that.
        added: Option<u64>,
    },
    /// A delivery and read receipt.
    Receipt {
        /// The conversation's log.
        log: String,
        /// The user whose marks are updated.
        user: u64,
        /// The position up to which the user confirms delivery.
        delivered: u64,
        /// The position up to which the user has read.
        read: u64,
        /// The resulting marks, if the response included them.
        marks: Option<Marks>,
    },
}

impl CustomSubject for ChatSubject {
    fn log(&self) -> Option<&str> {
        match self {
            Self::Change { log, .. } => Some(log),
            Self::Account { .. } | Self::Import { .. } | Self::Receipt { .. } => None,
        }
    }
}

register_payload!(ChatSubject as CustomSubject, "account", "change", "import", "receipt");
