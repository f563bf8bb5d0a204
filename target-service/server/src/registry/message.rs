//! Messages between registry members.

use std::{collections::BTreeMap, sync::Arc};

use super::MemberId;

/// The version of one owner's session set, ordered by incarnation and then by version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stamp {
    /// The owner's incarnation, which increases on each start. 0 means that nothing is known.
    pub incarnation: u64,
    /// Number of changes in this incarnation.
    pub version: u64,
}

/// A full or incremental update of one owner's sessions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Update {
    /// The member that owns the sessions.
    pub owner: MemberId,
    /// The stamp after applying the update.
    pub stamp: Stamp,
    /// The base version that a copy of the same incarnation must have. `None` replaces the copy entirely.
    pub since: Option<u64>,
    /// Open sessions, with the version at which each opened.
    pub opened: BTreeMap<u64, u64>,
    /// Ended sessions, with the version at which each ended.
    pub ended: BTreeMap<u64, u64>,
}

/// The content of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// The stamps of all of the sender's copies.
    Digest(BTreeMap<MemberId, Stamp>),
    /// The reply to a digest.
    Answer {
        /// Updates that the digest's sender lacks.
        updates: Vec<Update>,
        /// The responder's stamps for the copies in which it is behind.
        outdated: BTreeMap<MemberId, Stamp>,
    },
    /// Updates that the receiver lacks, or a naive broadcast. Shared, because it may have many recipients.
    Update(Arc<[Update]>),
}

/// A message with its sender and recipient.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// The sender.
    pub from: MemberId,
    /// The recipient.
    pub to: MemberId,
    /// The content.
    pub body: Body,
}

impl Body {
    /// Returns the number of full copies, as opposed to deltas.
    #[must_use]
    pub fn copies(&self) -> usize {
        let count_full = |updates: &[Update]| updates.iter().filter(|updates| updates.since.is_none()).count();
        match self {
            Self::Digest(_) => 0,
            Self::Answer { updates, .. } => count_full(updates),
            Self::Update(updates) => count_full(updates),
        }
    }
}
