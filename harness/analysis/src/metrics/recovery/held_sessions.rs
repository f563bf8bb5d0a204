//! The times at which a client fault kept a session from receiving. What waits for it then is no outage of the system.

use std::{ops::Range, time::Duration};

use firedrill_core::base::{LookupMap, Nanos};

use crate::{metrics::recovery::sample::StoredSample, window::SystemView};

/// For each recipient, the intervals in which it was paused or disconnected on purpose. A consumer group counts as held while
/// any of its members is, because the system may have given the message to that member.
#[derive(Clone, Default)]
pub(crate) struct HeldSessions(LookupMap<u64, Vec<Range<Nanos>>>);

impl HeldSessions {
    pub(crate) fn of(system: &SystemView) -> Self {
        let mut held = Self::default();
        for (update, period) in system.held_sessions() {
            held.0.entry(system.recipient_session(update)).or_default().push(period);
        }
        held
    }

    /// Returns what a delivery says about the system, if its recipient was held while it was under way.
    ///
    /// That is nothing, unless the delivery was already slower than `limit` when the recipient stopped receiving. It then counts
    /// as failed at that time. A failed send says nothing either, or else the recipient would seem to have had only failures.
    pub(crate) fn without_holds(&self, delivery: &StoredSample, limit: Duration) -> Option<StoredSample> {
        let intervals = self.0.get(&delivery.session).into_iter().flatten();
        let met = intervals.filter(|it| delivery.intended < it.end && delivery.done >= it.start);
        match met.map(|it| it.start).min() {
            None => Some(*delivery),
            Some(start) if delivery.intended >= start.minus(limit) => None,
            Some(start) => Some(StoredSample {
                done: start,
                ok: false,
                ..*delivery
            }),
        }
    }
}
