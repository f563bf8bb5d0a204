//! Converts operations and deliveries to the samples from which metrics are computed.

use std::{collections::BTreeSet, time::Duration};

use firedrill_core::{
    base::{LookupSet, Nanos},
    history::{Class, CommitStatus, History, Name, SystemView, Trigger},
};

use crate::harness_lag::{HarnessLag, lag};

/// The name of the group that contains all clients.
pub const ALL_CLIENTS: &str = "all";

/// One operation as its user experienced it.
#[derive(Clone, Debug, PartialEq)]
pub struct Sample<'a> {
    /// The scheduled send time.
    pub intended: Nanos,
    /// When the deciding attempt was sent.
    pub sent: Nanos,
    /// When it completed, or the end of the history if it never did.
    pub done: Nanos,
    /// Whether it succeeded.
    pub ok: bool,
    /// Its session.
    pub session: u64,
    /// The shard that it depended on.
    pub shard: &'a Name,
    /// Whether the probe sent it.
    pub probe: bool,
    /// The log that it writes to, if any. This stays the same across a handoff to another shard.
    pub log: Option<&'a Name>,
    /// The node that it was first sent to or, for a delivery, that acknowledged the message.
    pub node: Option<&'a Name>,
    /// Since when it waited for the system: its first attempt or, for a delivery, the acknowledgement.
    pub waiting_since: Option<Nanos>,
    /// When its client first saw an error, even if a retry succeeded.
    pub first_error: Option<Nanos>,
    /// When its client last saw one. For a delivery of a retried message, at the latest its acknowledgement.
    pub last_error: Option<Nanos>,
    /// The harness's lag in sending the first attempt or in recording the outcome.
    pub lag: Duration,
}

impl Sample<'_> {
    /// Returns the user-visible latency, measured from the scheduled time.
    #[must_use]
    pub const fn latency(&self) -> Duration {
        self.done.since(self.intended)
    }
}

/// Converts a number of operations for use in a ratio.
#[expect(clippy::cast_precision_loss, reason = "operation counts are far below 2^52")]
pub(crate) const fn count(number: usize) -> f64 {
    number as f64
}

/// Returns the classes that have operations during the load, in a fixed order. Excludes those that serve the checkers,
/// which are too few for a baseline.
#[must_use]
pub fn classes(history: &History, system: &SystemView) -> Vec<Class> {
    let load_end = history.load_end();
    let from = load_start(history);
    let mut classes: BTreeSet<Class> = system
        .operations
        .iter()
        .filter(|o| o.intended >= from && o.intended < load_end && o.class.info().trigger != Trigger::Check)
        .map(|o| o.class)
        .collect();
    if system
        .deliveries()
        .any(|d| d.item.intended >= from && d.item.intended < load_end)
    {
        classes.insert(Class::Deliver);
    }
    classes.into_iter().collect()
}

/// Returns the group of all clients, followed by each labelled client group.
#[must_use]
pub fn groups(system: &SystemView) -> Vec<String> {
    let labels: BTreeSet<&String> = system.session_groups.values().flatten().collect();
    std::iter::once(ALL_CLIENTS.to_owned())
        .chain(labels.into_iter().cloned())
        .collect()
}

/// The sessions of one client group. `None` stands for all sessions.
pub(crate) struct Members(Option<LookupSet<u64>>);

impl Members {
    pub(crate) fn of(system: &SystemView, group: &str) -> Self {
        let labelled = system
            .session_groups
            .iter()
            .filter(|(_, labels)| labels.contains(group));
        Self((group != ALL_CLIENTS).then(|| labelled.map(|(session, _)| *session).collect()))
    }

    pub(crate) fn contains(&self, session: u64) -> bool {
        self.0.as_ref().is_none_or(|sessions| sessions.contains(&session))
    }
}

/// Returns when sampling starts: the steady phase, else the disturb phase, else the origin.
#[must_use]
pub(crate) fn load_start(history: &History) -> Nanos {
    use firedrill_core::history::Phase;
    history
        .phases
        .start(Phase::Steady)
        .or_else(|| history.phases.start(Phase::Disturb))
        .unwrap_or_default()
}

/// Returns the operations of `class` by the clients in `group` during the load, sorted by `intended`.
#[must_use]
pub fn samples<'a>(history: &History, system: &'a SystemView, class: Class, group: &str) -> Vec<Sample<'a>> {
    samples_of(
        history,
        system,
        class,
        &Members::of(system, group),
        &HarnessLag::of(system),
    )
}

pub(crate) fn samples_of<'a>(
    history: &History,
    system: &'a SystemView,
    class: Class,
    members: &Members,
    harness_lag: &HarnessLag,
) -> Vec<Sample<'a>> {
    let (from, to) = (load_start(history), history.load_end());
    let in_window = |at: Nanos| at >= from && at < to;
    let member = |session: u64| members.contains(session);
    if class == Class::Deliver {
        return deliveries(history, system, harness_lag, &in_window, &member);
    }
    system
        .operations
        .iter()
        .filter(|o| o.class == class && in_window(o.intended) && member(o.session))
        .map(|o| Sample {
            intended: o.intended,
            sent: o.decided_sent,
            done: o.done,
            ok: o.served(),
            session: o.session,
            shard: &o.shard,
            probe: o.probe,
            log: system.items.get(&o.id).map(|item| &item.log),
            node: o.node.as_ref(),
            waiting_since: Some(o.sent),
            first_error: o.first_error,
            last_error: o.last_error,
            lag: (lag(o).unwrap_or_default() + harness_lag.driver_delay_at(o.sent).min(o.done.since(o.sent)))
                .max(harness_lag.known_lag_at(o.done).min(o.latency())),
        })
        .collect()
}

/// Returns a sample per expected delivery. An undelivered message fails at the end of the history if it was committed,
/// and otherwise when its send ended.
fn deliveries<'a>(
    history: &History,
    system: &'a SystemView,
    harness_lag: &HarnessLag,
    in_window: &dyn Fn(Nanos) -> bool,
    member: &dyn Fn(u64) -> bool,
) -> Vec<Sample<'a>> {
    system
        .deliveries()
        .filter(|d| in_window(d.item.intended) && member(d.session))
        .map(|d| {
            let done = match (d.delivered, d.item.commit_status) {
                (Some(shown), _) => shown,
                (None, CommitStatus::Committed) => history.ended,
                (None, CommitStatus::Indeterminate | CommitStatus::Failed) => d.item.finished,
            };
            let record_lag = harness_lag.known_lag_at(done).min(done.since(d.item.intended));
            let driver_delay = harness_lag.driver_delay_at(d.item.sent).min(done.since(d.item.sent));
            Sample {
                intended: d.item.intended,
                sent: d.item.intended,
                done,
                ok: d.delivered.is_some(),
                session: d.session,
                shard: &d.item.shard,
                probe: d.item.probe,
                log: Some(&d.item.log),
                node: d.item.acked_by.as_ref(),
                waiting_since: d.item.acked,
                first_error: None,
                last_error: d.item.acked.filter(|_| d.item.attempts > 1),
                lag: record_lag.max(d.item.sent.since(d.item.intended) + driver_delay),
            }
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_sent_while_the_driver_stalled_has_that_lag() {
        use firedrill_core::history::{
            DriverDelay, Event,
            synthetic::{Effect, OutageSpec, Script},
        };
        let script = Script {
            outages: vec![OutageSpec::ms(5000, 5700, Effect::Stall)],
            ..Script::default()
        };
        let delay = |from, to, round_trip| {
            Event::custom(DriverDelay {
                system: "main".to_owned(),
                from: Nanos::from_millis(from),
                at: Nanos::from_millis(to),
                round_trip_ns: Nanos::from_millis(round_trip).0,
            })
        };
        let mut events = script.events();
        // The held messages arrive a little after the ping is answered.
        events.extend([delay(0, 5000, 0), delay(5000, 5650, 650)]);
        let history = History::new(script.header(), events);
        let samples = samples(&history, &history.systems["main"], Class::Deliver, ALL_CLIENTS);
        let held = samples.iter().find(|it| it.intended > Nanos::from_millis(5000));
        assert_eq!(held.unwrap().lag, Duration::from_millis(650));
    }

    #[test]
    fn a_group_has_only_the_sessions_with_its_label() {
        let labelled = |session, label: &str| (session, BTreeSet::from([label.to_owned()]));
        let system = SystemView {
            session_groups: [labelled(1, "zone:a"), labelled(2, "zone:b")].into(),
            ..SystemView::default()
        };
        let contained = |group| [1, 2, 3].map(|session| Members::of(&system, group).contains(session));
        assert_eq!(contained("zone:b"), [false, true, false]);
        assert_eq!(contained(ALL_CLIENTS), [true; 3]);
    }
}
