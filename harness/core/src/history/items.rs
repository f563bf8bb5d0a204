//! Merges attempts into logical operations and items.

use std::sync::Arc;

use smallvec::SmallVec;

use super::{Attempt, Class, Name, Outcome, Subject, is_application_error};
use crate::base::{IdIndex, Nanos, sort_nearly_sorted};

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
    pub shard: Name,
    /// The node that its first attempt went to, if known.
    pub node: Option<Name>,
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
    pub error: Option<Name>,
    /// When the first unserved attempt ended, even if a later one succeeded.
    pub first_error: Option<Nanos>,
    /// When the last such attempt ended.
    pub last_error: Option<Nanos>,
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
    pub log: Name,
    /// The sender's account.
    pub author: u64,
    /// The recipient accounts. For a group, the members at the item's position, if known.
    pub recipients: Arc<[u64]>,
    /// Whether it was sent to a group.
    pub group: bool,
    /// Hash of its body.
    pub hash: u64,
    /// The session that sent it.
    pub session: u64,
    /// The client-assigned id.
    pub client_id: u64,
    /// The shard that it was sent to. Empty if unknown.
    pub shard: Name,
    /// Whether the probe sent it.
    pub probe: bool,
    /// Whether the generator never sent it.
    pub shed: bool,
    /// The scheduled send time.
    pub intended: Nanos,
    /// When its first attempt was sent.
    pub sent: Nanos,
    /// When its last attempt ended.
    pub finished: Nanos,
    /// When it was first acknowledged.
    pub acked: Option<Nanos>,
    /// The node that acknowledged it first.
    pub acked_by: Option<Name>,
    /// Every position that a response reported, with the time of that response.
    pub positions: SmallVec<[(u64, Nanos); 1]>,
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
    pub(super) fn new(attempt: &Attempt) -> Self {
        let error = (!served(attempt.outcome, attempt.error.as_deref())).then_some(attempt.done);
        Self {
            id: attempt.id,
            class: attempt.class,
            session: attempt.session,
            shard: attempt.shard.clone(),
            node: attempt.node.clone(),
            probe: attempt.probe,
            intended: attempt.intended,
            sent: attempt.sent,
            decided_sent: attempt.sent,
            done: attempt.done,
            outcome: attempt.outcome,
            attempts: 1,
            error: attempt.error.clone(),
            first_error: error,
            last_error: error,
        }
    }

    /// Merges another attempt. Attempts must arrive in completion order.
    pub(super) fn merge(&mut self, attempt: &Attempt) {
        self.attempts += 1;
        self.sent = self.sent.min(attempt.sent);
        self.intended = self.intended.min(attempt.intended);
        if !served(attempt.outcome, attempt.error.as_deref()) {
            self.first_error.get_or_insert(attempt.done);
            self.last_error = Some(attempt.done);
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

    /// Returns the item as one attempt shows it, with the attempt's number in `attempts`.
    pub(super) fn new(attempt: &Attempt, subject: &Subject, log: Name, recipients: Arc<[u64]>) -> Option<Self> {
        let &Subject::Item {
            item,
            author,
            group,
            client_id,
            hash,
            position,
            ..
        } = subject
        else {
            return None;
        };
        let is_ok = attempt.outcome == Outcome::Ok;
        Some(Self {
            item,
            operation: attempt.id,
            log,
            author,
            recipients,
            group,
            hash,
            session: attempt.session,
            client_id,
            shard: attempt.shard.clone(),
            probe: attempt.probe,
            shed: attempt.outcome == Outcome::Shed,
            intended: attempt.intended,
            sent: attempt.sent,
            finished: attempt.done,
            acked: is_ok.then_some(attempt.done),
            acked_by: attempt
                .answered_by
                .as_ref()
                .or(attempt.node.as_ref())
                .filter(|_| is_ok)
                .cloned(),
            positions: position.map(|position| (position, attempt.done)).into_iter().collect(),
            first_seen: None,
            position: None,
            commit_status: match attempt.outcome {
                Outcome::Ok => CommitStatus::Committed,
                Outcome::Unknown => CommitStatus::Indeterminate,
                Outcome::Failed | Outcome::Shed => CommitStatus::Failed,
            },
            attempts: attempt.attempt,
            retried_after_unknown: false,
        })
    }

    /// Merges the attempt that ended next.
    fn merge(&mut self, next: &Self) {
        self.retried_after_unknown |= self.commit_status == CommitStatus::Indeterminate;
        self.attempts += 1;
        self.shed &= next.shed;
        self.intended = self.intended.min(next.intended);
        self.sent = self.sent.min(next.sent);
        self.finished = next.finished;
        if self.acked.is_none() {
            (self.acked, self.acked_by) = (next.acked, next.acked_by.clone());
        }
        if next.commit_status == CommitStatus::Committed || self.commit_status == CommitStatus::Failed {
            self.commit_status = next.commit_status;
        }
        self.positions.extend_from_slice(&next.positions);
    }
}

/// The items of a system, by id.
#[derive(Clone, Debug, Default)]
pub struct Items {
    sorted: Vec<Item>,
    indexes: IdIndex,
}

impl Items {
    /// Merges one entry per attempt, as [`Item::new`] returns them. Also returns the ids that several operations use.
    pub(super) fn merge(mut sorted: Vec<Item>) -> (Self, Vec<u64>) {
        sort_nearly_sorted(&mut sorted, |it| (it.item, it.finished, it.operation, it.attempts));
        for retry in sorted.iter_mut().filter(|it| it.attempts != 1) {
            retry.attempts = 1;
        }
        let mut conflicts = Vec::new();
        sorted.dedup_by(|next, kept| {
            match (next.item == kept.item, next.operation == kept.operation) {
                (true, true) => kept.merge(next),
                (true, false) => conflicts.push(next.item),
                (false, _) => {}
            }
            next.item == kept.item
        });
        sorted.shrink_to_fit();
        conflicts.dedup();
        let indexes = IdIndex::new(sorted.iter().map(|it| it.item));
        (Self { sorted, indexes }, conflicts)
    }

    /// Returns the item with this id.
    #[inline]
    #[must_use]
    pub fn get(&self, id: &u64) -> Option<&Item> {
        self.index_of(*id).map(|index| self.at(index))
    }

    /// Returns whether there is an item with this id.
    #[must_use]
    pub fn contains_key(&self, id: &u64) -> bool {
        self.index_of(*id).is_some()
    }

    /// Returns the items in the order of their ids.
    pub fn values(&self) -> std::slice::Iter<'_, Item> {
        self.sorted.iter()
    }

    /// Returns the items for modification. Their ids must not change.
    pub fn values_mut(&mut self) -> std::slice::IterMut<'_, Item> {
        self.sorted.iter_mut()
    }

    /// Returns the index of the item with this id in [`Items::values`].
    #[inline]
    #[must_use]
    pub fn index_of(&self, id: u64) -> Option<u32> {
        self.indexes.get(id)
    }

    #[inline]
    pub(super) fn at(&self, index: u32) -> &Item {
        &self.sorted[index as usize]
    }
}
