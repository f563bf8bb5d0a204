//! Tracks pending deliveries: each acknowledged message is pending for every recipient device until it arrives there.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use firedrill_core::{base::Nanos, history::Outcome};

use crate::engine::Engine;

/// The messages that are not yet fully delivered.
#[derive(Debug, Default)]
pub struct DeliveryTracker {
    entries: BTreeMap<u64, Entry>,
    /// Number of (message, device) pairs that are acknowledged but undelivered.
    pending: u64,
    /// Acknowledged messages, ordered by the time at which they become overdue.
    due: VecDeque<(Nanos, u64)>,
}

#[derive(Debug)]
struct Entry {
    intended: Nanos,
    acknowledged: bool,

    /// The sessions that have not received it yet.
    waiting: BTreeSet<u64>,
    /// While the recipients are unknown, the sessions that have already received it.
    early: Option<BTreeSet<u64>>,
}

impl DeliveryTracker {
    /// Registers a message about to be sent to `sessions`. It becomes pending only when acknowledged.
    pub fn register(&mut self, item: u64, intended: Nanos, sessions: impl IntoIterator<Item = u64>) {
        let entry = Entry {
            intended,
            acknowledged: false,

            waiting: sessions.into_iter().collect(),
            early: None,
        };
        self.entries.insert(item, entry);
    }

    /// Registers a message about to be sent to a group. Its recipients are known only once its position is.
    pub fn register_for_group(&mut self, item: u64, intended: Nanos) {
        self.register(item, intended, []);
        if let Some(entry) = self.entries.get_mut(&item) {
            entry.early = Some(BTreeSet::new());
        }
    }

    /// Sets the recipients of a message found in a group's log. It becomes pending for those that have not received it.
    pub fn set_recipients(&mut self, item: u64, sessions: impl IntoIterator<Item = u64>) {
        let Some(entry) = self.entries.get_mut(&item) else {
            return;
        };
        let Some(early) = entry.early.take() else { return };
        entry.acknowledged = true;
        entry.waiting = sessions
            .into_iter()
            .filter(|session| !early.contains(session))
            .collect();
        self.pending += entry.waiting.len() as u64;
        if entry.waiting.is_empty() {
            self.entries.remove(&item);
        }
    }

    /// Marks a message as acknowledged. It becomes overdue after `timeout`.
    pub fn acknowledged(&mut self, item: u64, now: Nanos, timeout: Duration) {
        let Some(entry) = self.entries.get_mut(&item) else {
            return;
        };
        if entry.acknowledged || entry.early.is_some() {
            return;
        }
        entry.acknowledged = true;
        self.pending += entry.waiting.len() as u64;
        if entry.waiting.is_empty() {
            self.entries.remove(&item);
        } else {
            self.due.push_back((now.plus(timeout), item));
        }
    }

    /// Records a delivery.
    pub fn delivered(&mut self, item: u64, session: u64) {
        let Some(entry) = self.entries.get_mut(&item) else {
            return;
        };
        if let Some(early) = &mut entry.early {
            early.insert(session);
        } else if entry.waiting.remove(&session) && entry.acknowledged {
            self.pending -= 1;
            if entry.waiting.is_empty() {
                self.entries.remove(&item);
            }
        }
    }

    /// Counts the deliveries that have become overdue as failures in the live statistics.
    pub fn count_overdue(&mut self, engine: &Engine) {
        let now = engine.clock.now();
        for (intended, devices) in self.overdue(now) {
            (0..devices).for_each(|_| engine.unfinished().timed_out.add(Outcome::Failed, intended, now));
        }
    }

    /// Returns the sessions with pending deliveries.
    pub(super) fn waiting_sessions(&self) -> BTreeSet<u64> {
        let pending = self.entries.values().filter(|entry| entry.acknowledged);
        pending.flat_map(|entry| &entry.waiting).copied().collect()
    }

    /// Returns the scheduled time and number of waiting devices of each newly overdue message.
    fn overdue(&mut self, now: Nanos) -> Vec<(Nanos, usize)> {
        let mut found = Vec::new();
        while self.due.front().is_some_and(|(at, _)| *at <= now) {
            let Some((_, item)) = self.due.pop_front() else { break };
            if let Some(entry) = self.entries.get(&item) {
                found.push((entry.intended, entry.waiting.len()));
            }
        }
        found
    }

    /// Returns the number of (message, device) pairs that are acknowledged but undelivered.
    #[must_use]
    pub const fn pending(&self) -> u64 {
        self.pending
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(100);

    #[test]
    fn message_is_pending_from_ack_until_fully_delivered() {
        let mut tracker = DeliveryTracker::default();
        tracker.register(1, Nanos(5), [10, 11]);
        assert_eq!(tracker.pending(), 0, "not yet acknowledged");
        tracker.delivered(1, 10);
        tracker.acknowledged(1, Nanos(9), TIMEOUT);
        tracker.acknowledged(1, Nanos(9), TIMEOUT);
        assert_eq!(tracker.pending(), 1);
        tracker.delivered(1, 10);
        tracker.delivered(1, 12);
        assert_eq!(
            tracker.pending(),
            1,
            "one device got it twice, and the other is not a recipient"
        );
        tracker.delivered(1, 11);
        assert_eq!(tracker.pending(), 0);
    }

    #[test]
    fn overdue_pair_is_counted_once() {
        let mut tracker = DeliveryTracker::default();
        tracker.register(1, Nanos(5), [10, 11]);
        tracker.acknowledged(1, Nanos(0), TIMEOUT);
        assert!(tracker.overdue(Nanos::from_millis(99)).is_empty());
        assert_eq!(tracker.overdue(Nanos::from_millis(100)), [(Nanos(5), 2)]);
        assert!(tracker.overdue(Nanos::from_millis(500)).is_empty());
        tracker.delivered(1, 10);
        assert_eq!(tracker.pending(), 1, "a late delivery is no longer pending");
    }

    #[test]
    fn group_message_is_pending_once_recipients_are_known() {
        let mut tracker = DeliveryTracker::default();
        tracker.register_for_group(1, Nanos(5));
        tracker.delivered(1, 10);
        tracker.acknowledged(1, Nanos(9), TIMEOUT);
        assert_eq!(tracker.pending(), 0);
        assert!(tracker.overdue(Nanos::from_millis(500)).is_empty());
        tracker.set_recipients(1, [10, 11, 12]);
        tracker.set_recipients(1, [10, 11, 12]);
        assert_eq!(tracker.pending(), 2, "one device had already received it");
        tracker.delivered(1, 11);
        tracker.delivered(1, 12);
        assert_eq!(tracker.pending(), 0);
        tracker.set_recipients(7, [10]);
        assert_eq!(tracker.pending(), 0, "an unregistered message is ignored");
    }

    proptest! {
        /// For any order of acknowledgements and deliveries, the pending count matches a naive count.
        #[test]
        fn pending_count_matches_naive_model(steps in proptest::collection::vec((0..4u8, 0..6u64, 0..3u64), 0..120)) {
            let mut tracker = DeliveryTracker::default();
            let (mut acked, mut delivered) = (BTreeSet::new(), BTreeSet::new());
            for item in 0..6 {
                tracker.register(item, Nanos(item), 0..3);
            }
            for (step, item, session) in steps {
                match step {
                    0 => { tracker.acknowledged(item, Nanos(0), TIMEOUT); acked.insert(item); }
                    1 => { tracker.overdue(Nanos::from_millis(200)); }
                    _ => { tracker.delivered(item, session); delivered.insert((item, session)); }
                }
                let naive: u64 = acked.iter().map(|i| (0..3).filter(|s| !delivered.contains(&(*i, *s))).count() as u64).sum();
                prop_assert_eq!(tracker.pending(), naive);
            }
        }
    }
}
