//! The device side of the delivery stream, as a state machine without I/O. It decides what to deliver, when to
//! acknowledge, and when to reconnect.
//!
//! The next sequence is delivered, a duplicate is dropped, and a gap causes a reconnect from the cursor. The server's
//! heartbeat carries the last sequence, so a lost tail is detected too.

use std::time::Duration;

use firedrill_core::{base::Nanos, history::LOST_REASON_GAP};

use super::client::StreamEvent;

/// Idle time after which a connection counts as dead. The server sends a heartbeat about once a second.
pub const SILENCE_MAX: Duration = Duration::from_secs(4);
/// How long the server may report undelivered entries without sending any before the device reconnects.
const BEHIND_MAX: Duration = Duration::from_secs(2);
/// Connections that must hit the same gap before the device skips it, which leaves the gap for the checkers to find.
const GAP_TRIES: u32 = 3;
/// Maximum delay before delivered messages are acknowledged.
const ACKNOWLEDGE_AFTER: Duration = Duration::from_millis(500);
/// Delayed acknowledgements are sent at multiples of this, so that those of many devices share packets and log syncs.
const ACKNOWLEDGE_SLOT: Nanos = Nanos::from_millis(50);
/// Number of unacknowledged messages that triggers an acknowledgement at once.
const ACKNOWLEDGE_COUNT: u64 = 16;

/// A device's reaction to a stream event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reaction {
    /// Deliver the message.
    Deliver,
    /// Drop it as a duplicate.
    Repeated,
    /// Reconnect from the cursor, for the given reason.
    Reconnect(&'static str),
    /// The server newly reports that nothing is pending for the device.
    Current,
    /// Nothing to do.
    Nothing,
}

/// A device's stream state.
#[derive(Clone, Debug)]
pub struct Device {
    cursor: u64,
    incarnation: u64,
    connection: u32,
    acknowledged: u64,
    /// When the oldest unacknowledged message was delivered.
    unacknowledged_since: Option<Nanos>,
    acknowledge_has_failed: bool,
    /// The sequence and incarnation at which the server last reported the device up to date.
    current: Option<(u64, u64)>,
    last_event_at: Nanos,
    /// Since when the server has reported more entries without sending any.
    behind_since: Option<Nanos>,
    gap: Option<(u64, u32)>,
}

impl Device {
    /// Creates a device that has received everything up to `cursor`.
    #[must_use]
    pub const fn new(cursor: u64, incarnation: u64) -> Self {
        Self {
            cursor,
            incarnation,
            connection: 0,
            acknowledged: cursor,
            unacknowledged_since: None,
            acknowledge_has_failed: false,
            current: None,
            last_event_at: Nanos(0),
            behind_since: None,
            gap: None,
        }
    }

    /// Adopts the server's cursor and incarnation, after the server has rejected the device's cursor.
    pub const fn resync(&mut self, acknowledged: u64, incarnation: u64) {
        self.cursor = acknowledged;
        self.acknowledged = acknowledged;
        self.incarnation = incarnation;
        self.unacknowledged_since = None;
        self.gap = None;
    }

    /// Returns the last sequence delivered.
    #[must_use]
    pub const fn cursor(&self) -> u64 {
        self.cursor
    }

    /// Returns the incarnation that the cursor belongs to.
    #[must_use]
    pub const fn incarnation(&self) -> u64 {
        self.incarnation
    }

    /// Returns how many times it has connected.
    #[must_use]
    pub const fn connection(&self) -> u32 {
        self.connection
    }

    /// Returns whether the server has reported it up to date at its cursor, on this connection.
    #[must_use]
    pub fn is_current(&self) -> bool {
        self.current == Some((self.cursor, self.incarnation))
    }

    /// Records that a new stream is open.
    pub fn connected(&mut self, now: Nanos) {
        self.connection += 1;
        self.last_event_at = now;
        self.behind_since = None;
        self.current = None;
    }

    /// Restarts the idle timer after a pause, since events may be waiting in the stream.
    pub const fn resumed(&mut self, now: Nanos) {
        self.last_event_at = now;
    }

    /// Handles an event from the server.
    pub fn on_event(&mut self, event: &StreamEvent, now: Nanos) -> Reaction {
        self.last_event_at = now;
        match event {
            StreamEvent::Delivery { sequence, .. } | StreamEvent::Notice { sequence, .. } => {
                self.on_delivery(*sequence, now)
            }
            StreamEvent::Position {
                last_sequence,
                incarnation,
                current,
            } => self.on_heartbeat(*last_sequence, *incarnation, *current, now),
        }
    }

    fn on_delivery(&mut self, sequence: u64, now: Nanos) -> Reaction {
        self.behind_since = None;
        if sequence <= self.cursor {
            return Reaction::Repeated;
        }
        if sequence > self.cursor + 1 {
            let tries = match self.gap {
                Some((at, tries)) if at == self.cursor => tries + 1,
                _ => 1,
            };
            self.gap = Some((self.cursor, tries));
            if tries < GAP_TRIES {
                return Reaction::Reconnect(LOST_REASON_GAP);
            }
        }
        self.gap = None;
        self.cursor = sequence;
        self.unacknowledged_since.get_or_insert(now);
        Reaction::Deliver
    }

    fn on_heartbeat(&mut self, last: u64, incarnation: u64, current: bool, now: Nanos) -> Reaction {
        if incarnation != self.incarnation {
            // The server may have been restored from an older copy, so sequences after `last` are new.
            self.incarnation = incarnation;
            self.cursor = self.cursor.min(last);
            self.acknowledged = self.acknowledged.min(self.cursor);
        }
        if last > self.cursor {
            let since = *self.behind_since.get_or_insert(now);
            if now.since(since) >= BEHIND_MAX {
                return Reaction::Reconnect("behind");
            }
        } else {
            self.behind_since = None;
        }
        let reported = Some((last, incarnation));
        if current && self.current != reported {
            self.current = reported;
            return Reaction::Current;
        }
        Reaction::Nothing
    }

    /// Returns the sequence to acknowledge now, if any. With `all`, it does not wait to batch acknowledgements.
    #[must_use]
    pub fn acknowledge_due(&self, now: Nanos, all: bool) -> Option<u64> {
        let waiting = self.cursor.saturating_sub(self.acknowledged);
        let since = self.unacknowledged_since?;
        // An attempt can fail without any wait, so retrying at once would be a busy loop.
        let early = !self.acknowledge_has_failed && (all || waiting >= ACKNOWLEDGE_COUNT);
        let due = early || now >= acknowledge_at(since);
        (waiting > 0 && due).then_some(self.cursor)
    }

    /// Returns whether an entry still has to be acknowledged.
    #[must_use]
    pub const fn has_unacknowledged(&self) -> bool {
        self.unacknowledged_since.is_some() && self.cursor > self.acknowledged
    }

    /// Records that the server accepted an acknowledgement up to `sequence`.
    pub fn acknowledged(&mut self, sequence: u64, now: Nanos) {
        self.acknowledged = self.acknowledged.max(sequence.min(self.cursor));
        self.unacknowledged_since = (self.acknowledged < self.cursor).then_some(now);
        self.acknowledge_has_failed = false;
    }

    /// Records a failed acknowledgement, to be retried after a delay.
    pub const fn acknowledge_failed(&mut self, now: Nanos) {
        self.unacknowledged_since = Some(now);
        self.acknowledge_has_failed = true;
    }

    /// Returns the next timer deadline. While an acknowledgement is in flight, only the idle timeout counts.
    #[must_use]
    pub fn next_deadline(&self, acknowledging: bool) -> Nanos {
        let silent = self.last_event_at.plus(SILENCE_MAX);
        match self.unacknowledged_since {
            Some(since) if !acknowledging => silent.min(acknowledge_at(since)),
            _ => silent,
        }
    }

    /// Returns whether the idle timeout has expired.
    #[must_use]
    pub fn is_silent(&self, now: Nanos) -> bool {
        now.since(self.last_event_at) >= SILENCE_MAX
    }
}

/// Returns when to acknowledge a message that was delivered at `since`.
fn acknowledge_at(since: Nanos) -> Nanos {
    let latest = since.plus(ACKNOWLEDGE_AFTER).0;
    Nanos(latest - latest % ACKNOWLEDGE_SLOT.0)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;

    fn delivery(sequence: u64) -> StreamEvent {
        StreamEvent::Delivery {
            sequence,
            conversation: 1,
            position: sequence,
            author: 2,
            body: Bytes::new(),
        }
    }

    fn position(last_sequence: u64, incarnation: u64, current: bool) -> StreamEvent {
        StreamEvent::Position {
            last_sequence,
            incarnation,
            current,
        }
    }

    fn ms(ms: u64) -> Nanos {
        Nanos::from_millis(ms)
    }

    fn device(cursor: u64) -> Device {
        let mut device = Device::new(cursor, 1);
        device.connected(ms(0));
        device
    }

    #[test]
    fn delivers_next_sequence_and_drops_duplicates() {
        let mut device = device(3);
        assert_eq!(device.on_event(&delivery(4), ms(1)), Reaction::Deliver);
        assert_eq!(device.on_event(&delivery(4), ms(1)), Reaction::Repeated);
        assert_eq!(device.on_event(&delivery(2), ms(1)), Reaction::Repeated);
        assert_eq!(device.cursor(), 4);
    }

    #[test]
    fn gap_causes_reconnects_and_is_then_skipped() {
        let mut device = device(3);
        for _ in 1..GAP_TRIES {
            assert_eq!(device.on_event(&delivery(6), ms(1)), Reaction::Reconnect("gap"));
            assert_eq!(device.cursor(), 3);
            device.connected(ms(2));
        }
        assert_eq!(device.on_event(&delivery(6), ms(3)), Reaction::Deliver);
        assert_eq!(device.cursor(), 6);
    }

    #[test]
    fn detects_lost_tail() {
        let mut device = device(3);
        assert_eq!(device.on_event(&position(5, 1, false), ms(1000)), Reaction::Nothing);
        assert_eq!(device.on_event(&position(5, 1, false), ms(2000)), Reaction::Nothing);
        assert_eq!(
            device.on_event(&position(5, 1, false), ms(3000)),
            Reaction::Reconnect("behind")
        );
        device.connected(ms(3001));
        device.on_event(&delivery(4), ms(3002));
        assert_eq!(
            device.on_event(&position(5, 1, false), ms(4000)),
            Reaction::Nothing,
            "a delivery resets the timer"
        );
    }

    #[test]
    fn current_is_reported_once_per_position_and_connection() {
        let mut device = device(3);
        assert_eq!(device.on_event(&position(3, 1, true), ms(1)), Reaction::Current);
        assert!(device.is_current());
        assert_eq!(device.on_event(&position(3, 1, true), ms(2)), Reaction::Nothing);
        device.on_event(&delivery(4), ms(3));
        assert!(!device.is_current());
        assert_eq!(device.on_event(&position(4, 1, true), ms(4)), Reaction::Current);
        device.connected(ms(5));
        assert!(!device.is_current());
        assert_eq!(device.on_event(&position(4, 1, true), ms(6)), Reaction::Current);
    }

    #[test]
    fn false_current_is_reported_but_not_trusted() {
        let mut device = device(3);
        assert_eq!(device.on_event(&position(9, 1, true), ms(1)), Reaction::Current);
        assert!(!device.is_current(), "the device has not received sequence 9");
    }

    #[test]
    fn resync_continues_from_server_cursor() {
        let mut device = device(9);
        device.on_event(&delivery(10), ms(1));
        device.resync(5, 2);
        assert_eq!((device.cursor(), device.incarnation()), (5, 2));
        assert!(
            device.acknowledge_due(ms(9000), true).is_none(),
            "nothing from this stream has been delivered"
        );
        device.connected(ms(2));
        assert_eq!(device.on_event(&delivery(6), ms(3)), Reaction::Deliver);
        assert_eq!(device.on_event(&position(6, 2, true), ms(4)), Reaction::Current);
        assert!(device.is_current());
    }

    #[test]
    fn new_incarnation_rewinds_cursor() {
        let mut device = device(9);
        device.on_event(&position(5, 2, false), ms(1));
        assert_eq!((device.cursor(), device.incarnation()), (5, 2));
        assert_eq!(device.on_event(&delivery(6), ms(2)), Reaction::Deliver);
    }

    #[test]
    fn acknowledgements_are_batched_by_count_and_time() {
        let mut device = device(0);
        assert_eq!(device.acknowledge_due(ms(0), true), None);
        device.on_event(&delivery(1), ms(10));
        assert_eq!(device.acknowledge_due(ms(11), false), None);
        assert_eq!(device.acknowledge_due(ms(11), true), Some(1));
        assert_eq!(device.next_deadline(false), ms(500));
        assert_eq!(
            device.next_deadline(true),
            ms(4010),
            "no acknowledgement timer while one is in flight"
        );
        assert_eq!(device.acknowledge_due(ms(500), false), Some(1));
        for sequence in 2..=16 {
            device.on_event(&delivery(sequence), ms(11));
        }
        assert_eq!(device.acknowledge_due(ms(12), false), Some(16));
        device.acknowledge_failed(ms(12));
        assert_eq!(device.acknowledge_due(ms(499), true), None, "a retry waits");
        assert_eq!(device.acknowledge_due(ms(500), false), Some(16));
        device.acknowledged(16, ms(13));
        assert_eq!(device.acknowledge_due(ms(1000), true), None);
    }

    #[test]
    fn detects_idle_stream() {
        let mut device = device(0);
        device.on_event(&position(0, 1, true), ms(1000));
        assert!(!device.is_silent(ms(4999)));
        assert!(device.is_silent(ms(5000)));
        assert_eq!(device.next_deadline(false), ms(5000));
    }

    proptest! {
        /// On any at-least-once stream with gaps and reconnects, nothing is delivered twice or out of order, and the
        /// device catches up with a server that has everything.
        #[test]
        fn delivers_once_and_in_order(
            noise in proptest::collection::vec((0..6u64, any::<bool>()), 0..200), total in 1..50u64,
        ) {
            let mut device = device(0);
            let mut delivered = Vec::new();
            let mut next = 1u64;
            for (jump, back) in noise {
                let sequence = if back { next.saturating_sub(jump).max(1) } else { (next + jump / 5).min(total) };
                match device.on_event(&delivery(sequence), ms(1)) {
                    Reaction::Deliver => delivered.push(sequence),
                    Reaction::Reconnect(_) => device.connected(ms(2)),
                    _ => {}
                }
                next = device.cursor() + 1;
                if next > total { break; }
            }
            // Only GAP_TRIES gaps in a row skip a sequence; delivered sequences always increase.
            prop_assert!(delivered.array_windows().all(|[a, b]| a < b));
            for sequence in device.cursor() + 1..=total {
                prop_assert_eq!(device.on_event(&delivery(sequence), ms(3)), Reaction::Deliver);
                delivered.push(sequence);
            }
            prop_assert_eq!(device.cursor(), total);
        }
    }
}
