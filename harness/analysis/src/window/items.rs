//! Operations, attempts and writes as the analysis sees them.

use std::{ops::Deref, time::Duration};

use firedrill_core::{
    base::Nanos,
    history::{Class, CustomSubject, Outcome, Subject, is_application_error},
};

use super::Name;

/// An operation with all its attempts merged.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LogicalOp<'a> {
    /// The operation's id.
    pub id: u64,
    /// Its class.
    pub class: Class,
    /// The session that sent it.
    pub session: u64,
    /// The shard that it depends on.
    pub shard: &'a Name,
    /// The node that its first attempt went to, if known.
    pub node: Option<&'a Name>,
    /// The log that it writes an item to, if any.
    pub log: Option<&'a Name>,
    /// Whether the probe sent it.
    pub probe: bool,
    /// The scheduled send time.
    pub intended: Nanos,
    /// When its first attempt was sent.
    pub sent: Nanos,
    /// When the deciding attempt was sent: the first that was acknowledged, or else the last.
    pub decided_sent: Nanos,
    /// When the deciding attempt ended.
    pub done: Nanos,
    /// Ok if any attempt was acknowledged, else unknown if any was unknown, else failed. Shed if it was never sent.
    pub outcome: Outcome,
    /// The number of attempts.
    pub attempts: u32,
    /// The error of the deciding attempt.
    pub error: Option<&'a Name>,
    /// When the first unserved attempt ended, even if a later one succeeded.
    pub first_error: Option<Nanos>,
    /// When the last such attempt ended.
    pub last_error: Option<Nanos>,
    /// When its last attempt so far ended.
    pub(super) finished: Nanos,
    /// Whether no further attempt follows.
    pub(super) is_settled: bool,
    /// The index of its first attempt's labels.
    pub(super) labels: u32,
    /// The index of its first attempt's subject, or `None` if that subject is an item or empty.
    pub(super) subject: Option<u32>,
}

/// An operation of a run that has ended.
#[derive(Clone, Copy, Debug)]
pub struct Finished<'a> {
    /// The operation.
    pub operation: LogicalOp<'a>,
    /// The item that the operation wrote, with what the final reads show about it. `None` if it wrote no item.
    pub write: Option<Item<'a>>,
}

/// Whether a write took effect, as far as the history shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitStatus {
    /// Acknowledged or observed, so it must be present.
    Committed,
    /// May or may not have taken effect.
    Indeterminate,
    /// Definitely did not take effect.
    Failed,
}

/// An item written to a log, with all its attempts merged.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Item<'a> {
    /// The item's id.
    pub item: u64,
    /// The id of the operation that wrote it.
    pub operation: u64,
    /// The log.
    pub log: &'a Name,
    /// The sender's account.
    pub author: u64,
    /// The recipient accounts. For a group, the members at the item's position, if known.
    pub recipients: &'a [u64],
    /// Whether it was sent to a group.
    pub group: bool,
    /// Hash of its body.
    pub hash: u64,
    /// The session that sent it.
    pub session: u64,
    /// The shard that it was sent to. Empty if unknown.
    pub shard: &'a Name,
    /// Whether the probe sent it.
    pub probe: bool,
    /// The class of the operation that wrote it.
    pub class: Class,
    /// The outcome of that operation. A write with an unknown outcome may have been acknowledged later.
    pub outcome: Outcome,
    /// The scheduled send time.
    pub intended: Nanos,
    /// When its first attempt was sent.
    pub sent: Nanos,
    /// When its last attempt ended.
    pub finished: Nanos,
    /// When it was first acknowledged.
    pub acked: Option<Nanos>,
    /// The node that acknowledged it first.
    pub acked_by: Option<&'a Name>,
    /// The first position that a response reported.
    pub answered: Option<u64>,
    /// When it was first observed, on a device or in a read. Set only if it was not acknowledged.
    pub first_seen: Option<Nanos>,
    /// Its position according to the final read, or else a response, delivery or earlier read.
    pub position: Option<u64>,
    /// Whether it took effect.
    pub commit_status: CommitStatus,
    /// The number of attempts.
    pub attempts: u32,
    /// Whether it was retried after an attempt with an unknown outcome.
    pub retried_after_unknown: bool,
    /// When its deciding attempt ended.
    pub(super) decided: Nanos,
}

/// One attempt of an operation. The fields of [`AttemptLabels`] can be read as its own.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Attempt<'a> {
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
    pub subject: AttemptSubject<'a>,
    /// The fields that it shares with other attempts.
    pub labels: &'a AttemptLabels,
}

/// The fields of an [`Operation`](firedrill_core::history::Operation) that many attempts have in common.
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

/// The [`Subject`] of an attempt.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum AttemptSubject<'a> {
    /// No details to check.
    Nothing,
    /// A write to this log. The other details are in its [`Item`].
    Write(&'a Name),
    /// Any other subject.
    Other(&'a Subject),
}

pub(crate) fn is_served(outcome: Outcome, error: Option<&str>) -> bool {
    outcome == Outcome::Ok || (outcome == Outcome::Failed && is_application_error(error))
}

impl LogicalOp<'_> {
    /// Returns whether the service answered, with an acknowledgement or an application error.
    #[inline]
    #[must_use]
    pub fn served(&self) -> bool {
        self.outcome == Outcome::Ok || is_served(self.outcome, self.error.map(Name::as_str))
    }

    /// Returns the user-visible latency, from the scheduled time to the end of the deciding attempt.
    #[must_use]
    pub const fn latency(&self) -> Duration {
        self.done.since(self.intended)
    }
}

impl Item<'_> {
    /// Returns when the item was first known to be committed: its acknowledgement, else its first delivery or read, else the
    /// end of its last attempt.
    #[must_use]
    pub fn known_committed_at(&self) -> Nanos {
        self.acked.or(self.first_seen).unwrap_or(self.finished)
    }
}

impl Deref for Attempt<'_> {
    type Target = AttemptLabels;

    fn deref(&self) -> &AttemptLabels {
        self.labels
    }
}

impl<'a> AttemptSubject<'a> {
    /// Returns the log that the attempt writes to, if any.
    #[must_use]
    pub fn log(self) -> Option<&'a str> {
        match self {
            Self::Nothing => None,
            Self::Write(log) => Some(log),
            Self::Other(subject) => subject.log(),
        }
    }

    /// Returns the account and device, if the attempt is a log-in.
    #[must_use]
    pub const fn device(self) -> Option<(u64, u32)> {
        match self {
            Self::Other(Subject::Device { user, device, .. }) => Some((*user, *device)),
            _ => None,
        }
    }

    /// Returns the custom payload if it is a `T`.
    #[must_use]
    pub fn get<T: CustomSubject>(self) -> Option<&'a T> {
        match self {
            Self::Other(subject) => subject.get(),
            Self::Nothing | Self::Write(_) => None,
        }
    }
}
