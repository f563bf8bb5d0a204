//! Merges attempts into logical operations and items.

use super::{Class, Operation, Outcome, Subject, is_application_error};
use crate::base::Nanos;

/// An operation with all its attempts merged.
#[derive(Clone, Debug, PartialEq)]
pub struct LogicalOp {
    /// The operation's id.
    pub id: u64,
    /// Its class.
    pub class: Class,
    /// The session that sent it.
    pub session: u64,
    /// The shard that it depends on.
    pub needs: String,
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
    pub error: Option<String>,
    /// When the first unserved attempt ended, even if a later one succeeded.
    pub first_error: Option<Nanos>,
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
#[derive(Clone, Debug, PartialEq)]
pub struct Item {
    /// The item's id.
    pub item: u64,
    /// The id of the operation that wrote it.
    pub operation: u64,
    /// The log.
    pub log: String,
    /// The sender's account.
    pub author: u64,
    /// The recipient accounts. For a group, the members at the item's position, if known.
    pub recipients: Vec<u64>,
    /// Whether it was sent to a group.
    pub group: bool,
    /// Hash of its body.
    pub hash: u64,
    /// The session that sent it.
    pub session: u64,
    /// The client-assigned id.
    pub client_id: u64,
    /// When its first attempt was sent.
    pub sent: Nanos,
    /// When its last attempt ended.
    pub finished: Nanos,
    /// When it was first acknowledged.
    pub acked: Option<Nanos>,
    /// The node that acknowledged it first.
    pub acked_by: Option<String>,
    /// Every position that a response reported, with the time of that response.
    pub positions: Vec<(u64, Nanos)>,
    /// When it was first observed, on a device or in a read.
    pub first_seen: Option<Nanos>,
    /// Its position according to the final read, or else a response or sighting.
    pub position: Option<u64>,
    /// Whether it took effect.
    pub commit_status: CommitStatus,
    /// The number of attempts.
    pub attempts: u32,
    /// Whether it was retried after an attempt with an unknown outcome.
    pub retried_after_unknown: bool,
}

fn served(outcome: Outcome, error: Option<&str>) -> bool {
    outcome == Outcome::Ok || (outcome == Outcome::Failed && is_application_error(error))
}

impl LogicalOp {
    pub(super) fn new(attempt: &Operation) -> Self {
        Self {
            id: attempt.id,
            class: attempt.class,
            session: attempt.session,
            needs: attempt.needs.clone(),
            probe: attempt.probe,
            intended: attempt.intended,
            sent: attempt.sent,
            decided_sent: attempt.sent,
            done: attempt.done,
            outcome: attempt.outcome,
            attempts: 1,
            error: attempt.error.clone(),
            first_error: (!served(attempt.outcome, attempt.error.as_deref())).then_some(attempt.done),
        }
    }

    /// Merges another attempt. Attempts must arrive in completion order.
    pub(super) fn merge(&mut self, attempt: &Operation) {
        self.attempts += 1;
        self.sent = self.sent.min(attempt.sent);
        self.intended = self.intended.min(attempt.intended);
        if !served(attempt.outcome, attempt.error.as_deref()) {
            self.first_error.get_or_insert(attempt.done);
        }
        if self.outcome == Outcome::Ok {
            return;
        }
        self.done = attempt.done;
        self.decided_sent = attempt.sent;
        self.error.clone_from(&attempt.error);
        self.outcome = match (self.outcome, attempt.outcome) {
            (_, Outcome::Ok) => Outcome::Ok,
            (Outcome::Unknown, _) | (_, Outcome::Unknown) => Outcome::Unknown,
            (Outcome::Shed, Outcome::Shed) => Outcome::Shed,
            _ => Outcome::Failed,
        };
    }

    /// Returns whether the service answered, with an acknowledgement or an application error.
    #[must_use]
    pub fn served(&self) -> bool {
        served(self.outcome, self.error.as_deref())
    }

    /// Returns the user-visible latency, from the scheduled time to the end of the deciding attempt.
    #[must_use]
    pub const fn latency(&self) -> std::time::Duration {
        self.done.since(self.intended)
    }
}

impl Item {
    /// Returns when the item was first known to be committed: its acknowledgement, else its first sighting, else the
    /// end of its last attempt.
    #[must_use]
    pub fn known_committed_at(&self) -> Nanos {
        self.acked.or(self.first_seen).unwrap_or(self.finished)
    }

    pub(super) fn new(attempt: &Operation) -> Option<Self> {
        let Subject::Item {
            item,
            log,
            author,
            recipients,
            group,
            client_id,
            hash,
            ..
        } = &attempt.subject
        else {
            return None;
        };
        let mut new = Self {
            item: *item,
            operation: attempt.id,
            log: log.clone(),
            author: *author,
            recipients: recipients.clone(),
            group: *group,
            hash: *hash,
            session: attempt.session,
            client_id: *client_id,
            sent: attempt.sent,
            finished: attempt.done,
            acked: None,
            acked_by: None,
            positions: Vec::new(),
            first_seen: None,
            position: None,
            commit_status: CommitStatus::Failed,
            attempts: 0,
            retried_after_unknown: false,
        };
        new.merge(attempt);
        Some(new)
    }

    pub(super) fn merge(&mut self, attempt: &Operation) {
        if self.attempts > 0 && self.commit_status == CommitStatus::Indeterminate {
            self.retried_after_unknown = true;
        }
        self.attempts += 1;
        self.sent = self.sent.min(attempt.sent);
        self.finished = self.finished.max(attempt.done);
        match attempt.outcome {
            Outcome::Ok => {
                self.commit_status = CommitStatus::Committed;
                if self.acked.is_none() {
                    self.acked = Some(attempt.done);
                    self.acked_by.clone_from(&attempt.answered_by);
                }
            }
            Outcome::Unknown if self.commit_status == CommitStatus::Failed => {
                self.commit_status = CommitStatus::Indeterminate
            }
            Outcome::Unknown | Outcome::Failed | Outcome::Shed => {}
        }
        if let Subject::Item {
            position: Some(position),
            ..
        } = attempt.subject
        {
            self.positions.push((position, attempt.done));
        }
    }
}
