//! The times at which a client fault kept a session from receiving. What waits for it then is no outage of the system.

use std::{ops::Range, time::Duration};

use firedrill_core::{
    base::{LookupMap, Nanos},
    history::SystemView,
};

use crate::sample::Sample;

/// For each recipient, the intervals in which it was paused or disconnected on purpose. A consumer group counts as held while
/// any of its members is, because the system may have given the message to that member.
#[derive(Default)]
pub(crate) struct HeldSessions(LookupMap<u64, Vec<Range<Nanos>>>);

impl HeldSessions {
    pub(crate) fn of(system: &SystemView) -> Self {
        let mut held = Self::default();
        for (update, period) in system.held_sessions() {
            held.0.entry(system.recipient_session(update)).or_default().push(period);
        }
        held
    }

    /// Returns whether a message was for a held recipient, and was not yet slower than `limit` when the recipient stopped
    /// receiving. That includes a failed send, or else the recipient would seem to have had only failures.
    pub(crate) fn delayed(&self, delivery: &Sample<'_>, limit: Duration) -> bool {
        let mut intervals = self.0.get(&delivery.session).into_iter().flatten();
        intervals.any(|it| (it.start.minus(limit)..it.end).contains(&delivery.intended) && delivery.done >= it.start)
    }
}
