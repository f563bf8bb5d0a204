//! Tracks the messages that a consumer has yet to receive, and decides which of them are overdue.
//!
//! A stalled message may still arrive, so the load should go on. A lost one never will. They are told apart by the later
//! messages of the same log: if those arrive on time, waiting does not help.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use firedrill_core::base::Nanos;

/// The undelivered messages of one consumer.
#[derive(Debug, Default)]
pub(crate) struct PendingDeliveries {
    /// The log and scheduled time of each item that is in flight or acknowledged.
    items: BTreeMap<u64, (Arc<str>, Nanos)>,
    /// The scheduled times of the last `nodes` messages of each log that arrived on time.
    on_time: BTreeMap<Arc<str>, VecDeque<Nanos>>,
    /// A log's messages go through the nodes in turn, and only one of those paths may be stalled.
    pub(crate) nodes: usize,
    /// When the baseline ended, and the age at which a message is overdue. None is before that.
    pub(crate) limit: Option<(Nanos, Duration)>,
}

impl PendingDeliveries {
    pub(crate) fn expect(&mut self, item: u64, log: &str, intended: Nanos) {
        let log = match self.on_time.get_key_value(log) {
            Some((known, _)) => Arc::clone(known),
            None => log.into(),
        };
        self.items.insert(item, (log, intended));
    }

    pub(crate) fn forget(&mut self, item: u64) {
        self.items.remove(&item);
    }

    pub(crate) fn delivered(&mut self, item: u64, at: Nanos) {
        let Some((log, intended)) = self.items.remove(&item) else {
            return;
        };
        if self.limit.is_some_and(|(_, limit)| at.since(intended) <= limit) {
            let on_time = self.on_time.entry(log).or_default();
            if on_time.len() == self.nodes.max(1) {
                on_time.pop_front();
            }
            on_time.push_back(intended);
        }
    }

    pub(crate) fn count(&self) -> u64 {
        self.items.len() as u64
    }

    /// Returns the age of each overdue message that is not presumed lost.
    pub(crate) fn overdue(&self, now: Nanos) -> Vec<Duration> {
        let Some((baseline_end, limit)) = self.limit else {
            return Vec::new();
        };
        let mut ages = Vec::new();
        for (log, intended) in self.items.values().filter(|it| now.since(it.1) > limit) {
            // Twice the limit, so that every late message counts for a while.
            let later = self.on_time.get(log).filter(|it| it.len() >= self.nodes);
            let is_lost = later.is_some_and(|it| it[0] >= intended.plus(limit * 2));
            if !is_lost {
                ages.push(now.since(*intended));
            } else if *intended < baseline_end {
                // The system loses messages without a fault, so there is no better state to wait for.
                return Vec::new();
            }
        }
        ages
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends one message every 100 ms through three nodes, of which those `missing` never arrive. Returns the times, in
    /// ms, at which any is overdue.
    fn overdue_times(missing: fn(u64) -> bool) -> Vec<u64> {
        let mut pending = PendingDeliveries {
            nodes: 3,
            limit: Some((Nanos::from_millis(1000), Duration::from_secs(1))),
            ..PendingDeliveries::default()
        };
        let send = |item: &u64| {
            let now = Nanos::from_millis(item * 100);
            pending.expect(*item, "l:0", now);
            if !missing(*item) {
                pending.delivered(*item, now);
            }
            !pending.overdue(now).is_empty()
        };
        (0..100).filter(send).map(|item| item * 100).collect()
    }

    fn every_100_ms(from: u64, to: u64) -> Vec<u64> {
        (from..=to).step_by(100).collect()
    }

    #[test]
    fn lost_message_is_overdue_until_later_ones_arrive_on_time() {
        assert_eq!(overdue_times(|item| item == 20), every_100_ms(3100, 4100));
    }

    #[test]
    fn stall_of_a_log_or_of_one_of_its_nodes_stays_overdue() {
        assert_eq!(overdue_times(|item| item >= 21), every_100_ms(3200, 9900));
        assert_eq!(
            overdue_times(|item| item >= 21 && item % 3 == 0),
            every_100_ms(3200, 9900)
        );
    }

    #[test]
    fn system_that_loses_messages_in_its_baseline_is_not_waited_for() {
        assert_eq!(overdue_times(|item| item % 3 == 0).last(), Some(&2200));
    }
}
