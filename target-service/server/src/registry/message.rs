//! Messages between registry members.

use std::{collections::BTreeMap, sync::Arc};

use super::{MemberId, Stamp, Update};

/// The content of a message.
#[derive(Clone, Debug, PartialEq)]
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
#[derive(Clone, Debug, PartialEq)]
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
