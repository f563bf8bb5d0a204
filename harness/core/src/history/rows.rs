//! The frequent events as an indexed history stores them: without their system, and sharing what repeats.

use std::{ops::Deref, sync::Arc};

use super::{Class, CustomSubject, Name, Outcome, SessionChange, Subject};
use crate::base::Nanos;

/// One attempt of an operation. The fields of [`AttemptLabels`] can be read as its own.
#[derive(Clone, Debug, PartialEq)]
pub struct Attempt {
    /// The operation's id, shared by all its attempts.
    pub id: u64,
    /// The session that sent it.
    pub session: u64,
    /// The scheduled send time of the first attempt.
    pub intended: Nanos,
    /// When this attempt was sent.
    pub sent: Nanos,
    /// When its outcome was known.
    pub done: Nanos,
    /// What it was about.
    pub subject: AttemptSubject,
    pub(super) labels: Arc<AttemptLabels>,
}

/// The fields of an [`Operation`](super::Operation) that many attempts have in common.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct AttemptLabels {
    /// Its class.
    pub class: Class,
    /// The attempt number, starting at 1.
    pub attempt: u32,
    /// The shard that it depends on. Empty if unknown.
    pub shard: Name,
    /// Whether it is the operation's last attempt.
    pub last: bool,
    /// Whether the fixed-rate probe sent it.
    pub probe: bool,
    /// The outcome.
    pub outcome: Outcome,
    /// The node of an external system that it was sent to.
    pub node: Option<Name>,
    /// The node that answered, if one did.
    pub answered_by: Option<Name>,
    /// The error code.
    pub error: Option<Name>,
}

impl Deref for Attempt {
    type Target = AttemptLabels;

    fn deref(&self) -> &AttemptLabels {
        &self.labels
    }
}

/// The [`Subject`] of an attempt.
#[derive(Clone, Debug, PartialEq)]
pub enum AttemptSubject {
    /// No details to check.
    Nothing,
    /// A write to this log. The other details are in its [`Item`](super::Item).
    Write(Name),
    /// Any other subject.
    Other(Box<Subject>),
}

impl AttemptSubject {
    /// Returns the log that the attempt writes to, if any.
    #[must_use]
    pub fn log(&self) -> Option<&str> {
        match self {
            Self::Nothing => None,
            Self::Write(log) => Some(log),
            Self::Other(subject) => subject.log(),
        }
    }

    /// Returns the account and device, if the attempt is a log-in.
    #[must_use]
    pub fn device(&self) -> Option<(u64, u32)> {
        match self.other()? {
            Subject::Device { user, device, .. } => Some((*user, *device)),
            _ => None,
        }
    }

    /// Returns the custom payload if it is a `T`.
    #[must_use]
    pub fn get<T: CustomSubject>(&self) -> Option<&T> {
        self.other()?.get()
    }

    fn other(&self) -> Option<&Subject> {
        match self {
            Self::Other(subject) => Some(subject),
            Self::Nothing | Self::Write(_) => None,
        }
    }
}

/// The arrival of a message on a device. The fields are those of [`Delivered`](super::Delivered).
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the event documents the fields")]
pub struct Arrival {
    pub at: Nanos,
    pub sequence: u64,
    pub log: Name,
    pub position: u64,
    pub author: u64,
    pub item: Option<u64>,
    pub hash: u64,
    pub(super) labels: Arc<ArrivalLabels>,
}

/// The fields that the arrivals on one connection have in common. They can be read as an [`Arrival`]'s own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[expect(missing_docs, reason = "the event documents the fields")]
pub struct ArrivalLabels {
    pub session: u64,
    pub user: u64,
    pub device: u32,
    pub connection: u32,
    pub incarnation: u64,
    pub repeated_on_wire: bool,
}

impl Deref for Arrival {
    type Target = ArrivalLabels;

    fn deref(&self) -> &ArrivalLabels {
        &self.labels
    }
}

/// A change of a device's session. The fields are those of [`SessionEvent`](super::SessionEvent).
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "the event documents the fields")]
pub struct SessionUpdate {
    pub at: Nanos,
    pub session: u64,
    pub user: u64,
    pub device: u32,
    pub change: SessionChange,
}
