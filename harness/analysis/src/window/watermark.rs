//! Passes on each operation and each delivery once: when it is finished, and in the order of the scheduled times.
//!
//! An attempt is recorded when it ends, so the history is in the order of completion. With a timeout of 2 s, the events up to
//! 60 s include every first attempt that was scheduled before 58 s. The *watermark* follows a few seconds behind that, and
//! stops at an operation that is still being retried. Deliveries have a watermark of their own, which stops at a message that
//! has yet to arrive.

use std::{ops::Range, time::Duration};

use firedrill_core::{
    base::{IdSet, Nanos},
    history::Trigger,
};

use super::{CommitStatus, Delivery, Item, LogicalOp, SystemView};

/// About this many operations or deliveries are passed on at once. They fit in the processor's cache.
const BATCH: usize = 128;
/// For this long, the watermark waits for a delivery. The message is then passed on as undelivered.
const DELIVERY_WAIT: Duration = Duration::from_secs(60);

/// How far the watermarks may move.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// The first attempt of every operation that was scheduled before this time has been recorded.
    pub(super) scheduled_before: Nanos,
    /// The faults and phases up to this time are certain. It is later than `scheduled_before`.
    pub(super) known_until: Nanos,
    /// Nothing is passed on until everything that was scheduled before this time is finished. Metrics need the whole steady
    /// phase before they can judge the first operation.
    pub(super) steady_end: Nanos,
    /// The longest time between the ends of two attempts of one operation.
    pub(super) retry_interval: Duration,
}

impl Limits {
    /// The limits after the last event, when everything is finished.
    pub(super) const END: Self = Self {
        scheduled_before: Nanos(u64::MAX),
        known_until: Nanos(u64::MAX),
        steady_end: Nanos(0),
        retry_interval: Duration::ZERO,
    };

    fn is_end(&self) -> bool {
        self.known_until == Self::END.known_until
    }
}

/// The progress through one kind of entry.
#[derive(Clone, Copy, Debug, Default)]
struct Watermark {
    /// All entries that were scheduled before this time have been passed on.
    passed: Nanos,
    /// The entries before this time are known to be finished. It matters only until the steady phase is passed on.
    checked: Nanos,
}

impl Watermark {
    /// Passes the entries up to `until` to `each`, and stops before the first that is not finished. `scan` yields the
    /// scheduled time of each entry, and the entry if it is finished.
    fn advance<T, I: Iterator<Item = (Nanos, Option<T>)>>(
        &mut self,
        until: Nanos,
        steady_end: Nanos,
        scan: impl Fn(Range<Nanos>) -> I,
        mut each: impl FnMut(&[T]),
    ) {
        if self.checked < steady_end {
            let end = until.clamp(self.checked, steady_end);
            let unfinished = scan(self.checked..end).find(|(_, entry)| entry.is_none());
            self.checked = unfinished.map_or(end, |(scheduled, _)| scheduled);
        }
        if self.checked < steady_end || until <= self.passed {
            return;
        }
        // Entries with the same scheduled time are passed on together. Those of the latest time begin at `tied`.
        let (mut batch, mut tied, mut latest) = (Vec::with_capacity(BATCH + BATCH / 4), 0, self.passed);
        for (scheduled, entry) in scan(std::mem::replace(&mut self.passed, until)..until) {
            if scheduled > latest {
                if batch.len() >= BATCH {
                    each(&batch);
                    batch.clear();
                }
                (tied, latest) = (batch.len(), scheduled);
            }
            let Some(entry) = entry else {
                batch.truncate(tied);
                self.passed = scheduled;
                break;
            };
            batch.push(entry);
        }
        if !batch.is_empty() {
            each(&batch);
        }
    }
}

/// The watermarks of one system.
#[derive(Clone, Debug, Default)]
pub(super) struct Watermarks {
    operations: Watermark,
    deliveries: Watermark,
    /// The latest scheduled time that was passed on. The harness's lag is known up to it.
    last_scheduled: Nanos,
    /// The items that were passed on with a delivery that had not arrived and was not expected any more.
    pub(super) undelivered: IdSet,
}

impl Watermarks {
    /// Returns the time before which all operations have been passed on.
    pub(super) const fn operations(&self) -> Nanos {
        self.operations.passed
    }

    /// Returns the time before which all operations were taken to be finished. Until the steady phase is passed on, it is ahead
    /// of [`Watermarks::operations`].
    pub(super) fn finished_operations(&self) -> Nanos {
        self.operations.passed.max(self.operations.checked)
    }

    /// Returns the time before which all deliveries have been passed on.
    pub(super) const fn deliveries(&self) -> Nanos {
        self.deliveries.passed
    }

    pub(super) fn pass_operations(
        &mut self,
        system: &SystemView,
        limits: Limits,
        mut each: impl FnMut(&[LogicalOp<'_>]),
    ) {
        let is_finished = |it: &LogicalOp<'_>| {
            let wait = limits.retry_interval * u32::from(!it.is_settled);
            it.finished.plus(wait) <= limits.known_until
        };
        let scan = |period| {
            let operations = system.operations_in(period);
            operations.map(|it| (it.intended, Some(it).filter(is_finished)))
        };
        let last_scheduled = &mut self.last_scheduled;
        self.operations
            .advance(limits.scheduled_before, limits.steady_end, scan, |batch| {
                let is_timed =
                    |it: &&LogicalOp<'_>| matches!(it.class.info().trigger, Trigger::Schedule | Trigger::Check);
                *last_scheduled = batch.iter().rfind(is_timed).map_or(*last_scheduled, |it| it.intended);
                each(batch);
            });
    }

    pub(super) fn pass_deliveries(
        &mut self,
        system: &SystemView,
        limits: Limits,
        mut each: impl FnMut(&[Delivery<'_>]),
    ) {
        let is_finished = |it: &Delivery<'_>| match it.delivered {
            _ if limits.is_end() => true,
            Some(at) => at <= self.last_scheduled,
            None if it.item.commit_status == CommitStatus::Failed => true,
            // A session may be offline for any length of time.
            None if it.is_due() && !system.sessions.is_empty() => false,
            None => it.item.finished.plus(DELIVERY_WAIT) <= limits.known_until,
        };
        let scan = |period: Range<Nanos>| {
            let items = system.items_in(if system.devices.is_empty() {
                Nanos(0)..Nanos(0)
            } else {
                period
            });
            items.flat_map(|item: Item<'_>| {
                // Only the final read shows who was in a group when the message was sent.
                let unknown = (item.group && !limits.is_end()).then_some((item.intended, None));
                let deliveries = system.deliveries_of(item);
                unknown
                    .into_iter()
                    .chain(deliveries.map(|it| (it.item.intended, Some(it).filter(is_finished))))
            })
        };
        let undelivered = &mut self.undelivered;
        self.deliveries
            .advance(self.operations.passed, limits.steady_end, scan, |batch| {
                for delivery in batch.iter().filter(|it| it.delivered.is_none()) {
                    undelivered.insert(delivery.item.item);
                }
                each(batch);
            });
    }
}
