//! One direction of a link: its rule and expiry, its bandwidth schedule and its traffic counters.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
    time::Duration,
};

use firedrill_core::base::{Nanos, RunClock, lock};
use tokio::{sync::watch, task::AbortHandle};

use crate::{Bypass, Count, Effect, LinkRule, ReplyDrop, Traffic};

/// Shares the bandwidth of one direction among its connections. Each reserves the next free time slot, so none starves.
/// Holds the end of the last reservation.
#[derive(Debug, Default)]
pub(super) struct BandwidthSchedule(AtomicU64);

impl BandwidthSchedule {
    /// Reserves the link for `duration` and returns the start of the slot. The load and store cannot interleave with
    /// another call, because all connections run on the link thread.
    pub(super) fn reserve(&self, now: Nanos, duration: Duration) -> Nanos {
        let from = now.max(Nanos(self.0.load(Ordering::Relaxed)));
        self.0.store(from.plus(duration).0, Ordering::Relaxed);
        from
    }
}

/// One direction of a link.
#[derive(Debug, Default)]
pub(super) struct Half {
    rule: Arc<watch::Sender<LinkRule>>,
    delivered: AtomicU64,
    /// The requests that the current [`ReplyDrop`] has selected.
    selected: AtomicU32,
    pub(super) traffic: Mutex<Traffic>,
    schedule: BandwidthSchedule,
    lease: Mutex<Option<AbortHandle>>,
}

impl Half {
    /// Applies `rule` until it expires. Call this on the link runtime: its single thread also runs the pumps, so the
    /// rule covers every byte after the call returns.
    pub(super) fn set(&self, rule: LinkRule, clock: RunClock) {
        let mut lease = lock(&self.lease);
        if let Some(earlier) = lease.take() {
            earlier.abort();
        }
        // Discard reservations made under the previous bandwidth limit.
        self.schedule.0.store(0, Ordering::Relaxed);
        if self.rule.send_replace(rule).drop_reply != rule.drop_reply {
            self.selected.store(0, Ordering::Relaxed);
        }
        if let Some(expires) = rule.expires {
            let sender = Arc::clone(&self.rule);
            let task = tokio::spawn(async move {
                clock.sleep_until(expires).await;
                sender.send_replace(LinkRule::default());
            });
            *lease = Some(task.abort_handle());
        }
    }

    pub(super) fn rule(&self) -> LinkRule {
        *self.rule.borrow()
    }

    /// Returns whether the limit of `rule` allows one more request to be selected, and counts that request.
    pub(super) fn select_request(&self, rule: &ReplyDrop) -> bool {
        let next = |count| (count < rule.limit).then(|| count + 1);
        self.selected
            .try_update(Ordering::Relaxed, Ordering::Relaxed, next)
            .is_ok()
    }

    pub(super) fn count(&self, effect: Effect, count: Count) {
        lock(&self.traffic).add(effect, count);
    }

    /// Records that traffic escaped the rule, if there is one.
    pub(super) fn note_bypass(&self, text: &str, clock: RunClock) {
        if !self.rule().is_clear() {
            let (seen, text) = (clock.now(), text.to_owned());
            lock(&self.traffic).bypass = Some(Bypass { seen, text });
        }
    }

    /// Subscribes to the rule.
    pub(super) fn subscribe(&self) -> watch::Receiver<LinkRule> {
        self.rule.subscribe()
    }

    /// Returns the bandwidth schedule.
    pub(super) const fn schedule(&self) -> &BandwidthSchedule {
        &self.schedule
    }

    /// Returns the counter of delivered bytes.
    pub(super) const fn delivered(&self) -> &AtomicU64 {
        &self.delivered
    }

    /// Returns the number of bytes delivered so far.
    pub(super) fn delivered_bytes(&self) -> u64 {
        self.delivered.load(Ordering::Relaxed)
    }
}
