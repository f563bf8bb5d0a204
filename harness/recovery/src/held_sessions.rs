//! The times at which a client fault kept a session from receiving. What waits for it then is no outage of the system.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use firedrill_core::{
    base::{LookupMap, Nanos},
    history::{FaultScope, History, LOST_REASON_DISCONNECTED, SessionChange, SystemView},
};

use crate::{episode::start, sample::Sample};

/// For each recipient, the intervals in which it was paused or disconnected on purpose. A consumer group counts as held while
/// any of its members is, because the system may have given the message to that member.
#[derive(Default)]
pub(crate) struct HeldSessions(LookupMap<u64, Vec<Range<Nanos>>>);

impl HeldSessions {
    pub(crate) fn of(history: &History, system: &SystemView) -> Self {
        // A session that is still not connected after the heal waits for the system.
        let heal_after = |at: Nanos| {
            let faults = history.faults_of(&system.name);
            let begun = faults.filter(|it| it.effects.scope == FaultScope::Sessions && start(it) <= at);
            begun.map(|it| it.ended().unwrap_or(history.ended)).max().unwrap_or(at)
        };
        // The recipient and the intervals of each session.
        let mut sessions = BTreeMap::<u64, (u64, Vec<Range<Nanos>>)>::new();
        for event in &system.sessions {
            let begins = match &event.change {
                SessionChange::Paused => true,
                SessionChange::Lost { reason } if reason == LOST_REASON_DISCONNECTED => true,
                SessionChange::Resumed | SessionChange::Connected { .. } => false,
                _ => continue,
            };
            if begins {
                let new = || (system.recipient_session(event), Vec::new());
                let (_, intervals) = sessions.entry(event.session).or_insert_with(new);
                intervals.push(event.at..heal_after(event.at));
            } else if let Some(last) = sessions.get_mut(&event.session).and_then(|it| it.1.last_mut()) {
                last.end = last.end.min(event.at);
            }
        }
        let mut held = Self::default();
        for (recipient, intervals) in sessions.into_values() {
            held.0.entry(recipient).or_default().extend(intervals);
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
