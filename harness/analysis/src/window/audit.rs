//! The one pass over all writes at the end of a run. It counts them, and notes where the exceptions are, so that most
//! checkers need no [review](crate::checks::Review).

use std::{ops::Range, time::Duration};

use firedrill_core::base::Nanos;

use super::{CommitStatus, Delivery, Item, SystemView, operations::ALWAYS};

/// Exceptions that are scheduled closer together than this share a range.
const NEARBY: Duration = Duration::from_secs(1);

/// Counts over all writes of a system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Writes that were acknowledged.
    pub acknowledged: u64,
    /// Writes that were acknowledged or observed.
    pub committed: u64,
    /// Of those, the ones that the final reads have confirmed through a digest. Monitors have not seen their entries.
    pub digested: u64,
    /// Writes that definitely failed.
    pub failed: u64,
    /// Expected deliveries of committed writes.
    pub due: u64,
    /// Of those, the ones to another device of the sender.
    pub due_to_sender: u64,
}

/// Ranges of scheduled times that contain all exceptions of one kind.
#[derive(Clone, Debug, Default)]
pub(super) struct Audit {
    unconfirmed: Vec<Range<Nanos>>,
    undelivered: Vec<Range<Nanos>>,
}

fn include(ranges: &mut Vec<Range<Nanos>>, at: Nanos) {
    let end = at.plus(Duration::from_nanos(1));
    match ranges.last_mut() {
        Some(last) if at.since(last.end) < NEARBY => last.end = end,
        _ => ranges.push(at..end),
    }
}

impl Delivery<'_> {
    /// Returns whether it goes to another device of the sender. The sending device already has the message.
    #[must_use]
    pub const fn is_to_sender(&self) -> bool {
        self.item.author == self.user && self.item.session != self.session
    }
}

impl SystemView {
    /// Counts the writes. A delivery is an exception if it had not arrived by `load_end`.
    pub(super) fn run_audit(&mut self, load_end: Nanos) {
        let digested = self.operations.digest.count();
        let mut totals = Totals {
            acknowledged: digested,
            committed: digested,
            digested,
            ..Totals::default()
        };
        let mut audit = Audit::default();
        for item in self.kept_items_in(ALWAYS) {
            totals.failed += u64::from(item.commit_status == CommitStatus::Failed);
            if item.commit_status != CommitStatus::Committed {
                continue;
            }
            totals.committed += 1;
            totals.acknowledged += u64::from(item.acked.is_some());
            if self.is_unconfirmed(&item) {
                include(&mut audit.unconfirmed, item.intended);
            }
            for delivery in self.deliveries_of(item).filter(Delivery::is_due) {
                totals.due += 1;
                totals.due_to_sender += u64::from(delivery.is_to_sender());
                if delivery.delivered.is_none_or(|at| at > load_end) {
                    include(&mut audit.undelivered, item.intended);
                }
            }
        }
        (self.totals, self.audit) = (totals, audit);
    }

    fn is_unconfirmed(&self, item: &Item<'_>) -> bool {
        item.commit_status == CommitStatus::Committed && (item.acked.is_none() || !self.is_stored(item.item))
    }

    /// Returns the committed items that were not acknowledged, or are not in a final read of their log. Needs a finished
    /// history.
    pub fn unconfirmed_items(&self) -> impl Iterator<Item = Item<'_>> {
        let near = self
            .audit
            .unconfirmed
            .iter()
            .flat_map(|range| self.kept_items_in(range.clone()));
        near.filter(|item| self.is_unconfirmed(item))
    }

    /// Returns the deliveries of committed items that never arrived. Needs a finished history.
    pub fn missing_deliveries(&self) -> impl Iterator<Item = Delivery<'_>> {
        self.deliveries_pending_at(Nanos(u64::MAX))
    }

    /// Returns the deliveries of committed items that had not arrived by `time`, which must not be before the end of the load.
    pub(crate) fn deliveries_pending_at(&self, time: Nanos) -> impl Iterator<Item = Delivery<'_>> {
        let near = self
            .audit
            .undelivered
            .iter()
            .flat_map(|range| self.deliveries_in(range.clone()));
        near.filter(move |it| it.is_due() && it.delivered.is_none_or(|at| at > time))
    }
}
