//! Converts operations and deliveries to the samples from which metrics are computed.

use std::{collections::BTreeSet, ops::Range, time::Duration};

use firedrill_core::{
    base::{LookupSet, Nanos},
    history::{Class, Trigger},
};

use crate::{
    metrics::recovery::harness_lag::{HarnessLag, lag},
    window::{Delivery, History, LogicalOp, Name, SystemView},
};

/// The name of the group that contains all clients.
pub const ALL_CLIENTS: &str = "all";

/// Up to this many operations and arrivals, the samples of a system are not thinned.
pub(crate) const EXACT_MAX: u64 = 1 << 20;

/// An `Option<Nanos>` of half the size.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct OptionalTime(Nanos);

impl OptionalTime {
    pub(crate) const NONE: Self = Self(Nanos(u64::MAX));

    pub(crate) fn get(self) -> Option<Nanos> {
        (self != Self::NONE).then_some(self.0)
    }
}

impl From<Option<Nanos>> for OptionalTime {
    fn from(time: Option<Nanos>) -> Self {
        time.map_or(Self::NONE, Self)
    }
}

/// One operation as its user experienced it.
#[derive(Clone, Copy, Debug, PartialEq)]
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
    pub(crate) waiting_since: OptionalTime,
    /// When its client first saw an error, even if a retry succeeded.
    pub(crate) first_error: OptionalTime,
    /// When its client last saw one. For a delivery of a retried message, at the latest its acknowledgement.
    pub(crate) last_error: OptionalTime,
    /// The harness's lag in sending the first attempt or in recording the outcome.
    pub lag: Duration,
    /// The number of attempts. It is 1 for a delivery.
    pub(crate) attempts: u16,
    /// How many of all earlier samples [`crate::metrics::recovery::thinning`] has dropped.
    pub(crate) dropped: u32,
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

/// Returns the group of all clients, followed by each labelled client group.
pub(crate) fn groups(system: &SystemView) -> Vec<String> {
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

/// Returns the scheduled times that are sampled. They start with the steady phase, else the disturb phase, else the origin.
pub(crate) fn load_window(history: &History) -> Range<Nanos> {
    use firedrill_core::history::Phase;
    let start = |phase| history.phases.start(phase);
    let from = start(Phase::Steady).or_else(|| start(Phase::Disturb));
    from.unwrap_or_default()..history.load_end()
}

/// Converts the operations and deliveries of one system to samples.
#[derive(Debug)]
pub struct Sampler<'a> {
    pub(crate) history: &'a History,
    pub(crate) system: &'a SystemView,
    pub(crate) harness_lag: HarnessLag,
    /// The classes that have operations during the load. Excludes those that serve the checkers, which are too few for a
    /// baseline.
    pub(crate) classes: BTreeSet<Class>,
    /// Whether the system has too many samples to hold them all.
    pub(crate) is_long: bool,
}

impl<'a> Sampler<'a> {
    /// Estimates the harness's lag, which takes one pass over the operations.
    #[must_use]
    pub fn new(history: &'a History, system: &'a SystemView) -> Self {
        Self::with_limit(history, system, EXACT_MAX)
    }

    pub(crate) fn with_limit(history: &'a History, system: &'a SystemView, exact_max: u64) -> Self {
        let (load, is_long) = (load_window(history), system.len() > exact_max);
        let (mut classes, mut previous) = (BTreeSet::new(), None);
        let operations = system.operations().inspect(|it| {
            if load.contains(&it.intended) && previous.replace(it.class) != Some(it.class) {
                classes.insert(it.class);
            }
        });
        let harness_lag = HarnessLag::of(system, operations, is_long);
        classes.retain(|class| class.info().trigger != Trigger::Check);
        classes.extend(system.deliveries_in(load).next().map(|_| Class::Deliver));
        Self {
            history,
            system,
            harness_lag,
            classes,
            is_long,
        }
    }

    /// Returns the samples of `class` by the clients in `group` that were scheduled both during the load and in
    /// `intended`, in that order.
    pub fn samples(
        &self,
        class: Class,
        group: &str,
        intended: Range<Nanos>,
    ) -> Box<dyn Iterator<Item = Sample<'a>> + '_> {
        let (load, members) = (load_window(self.history), Members::of(self.system, group));
        let from = intended.start.max(load.start);
        let intended = from..intended.end.min(load.end).max(from);
        if class == Class::Deliver {
            let deliveries = self.system.deliveries_in(intended);
            let own = deliveries.filter(move |it| members.contains(it.session));
            return Box::new(own.map(|it| self.of_delivery(&it)));
        }
        let operations = self.system.operations_in(intended);
        let own = operations.filter(move |it| it.class == class && members.contains(it.session));
        Box::new(own.map(|it| self.of_operation(&it)))
    }

    /// Passes the deliveries, or else the operations, of the `wanted` classes and sessions to `visit`.
    pub(crate) fn scan(
        &self,
        deliveries: bool,
        intended: Range<Nanos>,
        wanted: impl Fn(Class, u64) -> bool,
        mut visit: impl FnMut(Class, &Sample<'a>),
    ) {
        if deliveries {
            let all = self.system.deliveries_in(intended);
            all.filter(|it| wanted(Class::Deliver, it.session))
                .for_each(|it| visit(Class::Deliver, &self.of_delivery(&it)));
        } else {
            let all = self.system.operations_in(intended);
            all.filter(|it| wanted(it.class, it.session))
                .for_each(|it| visit(it.class, &self.of_operation(&it)));
        }
    }

    fn of_operation(&self, it: &LogicalOp<'a>) -> Sample<'a> {
        let driver_delay = self.harness_lag.driver_delay_at(it.sent).min(it.done.since(it.sent));
        let record_lag = self.harness_lag.known_lag_at(it.done).min(it.latency());
        Sample {
            intended: it.intended,
            sent: it.decided_sent,
            done: it.done,
            ok: it.served(),
            session: it.session,
            shard: it.shard,
            probe: it.probe,
            log: it.log,
            node: it.node,
            waiting_since: Some(it.sent).into(),
            first_error: it.first_error.into(),
            last_error: it.last_error.into(),
            lag: record_lag.max(lag(it).unwrap_or_default() + driver_delay),
            attempts: u16::try_from(it.attempts).unwrap_or(u16::MAX),
            dropped: 0,
        }
    }

    /// An undelivered message fails at the end of the history if it was due, and otherwise when its send ended.
    fn of_delivery(&self, delivery: &Delivery<'a>) -> Sample<'a> {
        let item = &delivery.item;
        let done = match delivery.delivered {
            Some(shown) => shown,
            None if delivery.is_due() => self.history.ended,
            None => item.finished,
        };
        let record_lag = self.harness_lag.known_lag_at(done).min(done.since(item.intended));
        let driver_delay = self.harness_lag.driver_delay_at(item.sent).min(done.since(item.sent));
        Sample {
            intended: item.intended,
            sent: item.intended,
            done,
            ok: delivery.delivered.is_some(),
            session: delivery.session,
            shard: item.shard,
            probe: item.probe,
            log: Some(item.log),
            node: item.acked_by,
            waiting_since: item.acked.into(),
            first_error: OptionalTime::NONE,
            last_error: item.acked.filter(|_| item.attempts > 1).into(),
            lag: record_lag.max(item.sent.since(item.intended) + driver_delay),
            attempts: 1,
            dropped: 0,
        }
    }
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
        let sampler = Sampler::new(&history, &history.systems["main"]);
        let mut samples = sampler.samples(Class::Deliver, ALL_CLIENTS, Nanos(0)..history.ended);
        let held = samples.find(|it| it.intended > Nanos::from_millis(5000));
        assert_eq!(held.unwrap().lag, Duration::from_millis(650));
    }

    #[test]
    fn a_group_has_only_the_sessions_with_its_label() {
        let labelled = |session, label: &str| (session, BTreeSet::from([label.to_owned()]));
        let mut system = SystemView::default();
        system.session_groups = [labelled(1, "zone:a"), labelled(2, "zone:b")].into();
        let contained = |group| [1, 2, 3].map(|session| Members::of(&system, group).contains(session));
        assert_eq!(contained("zone:b"), [false, true, false]);
        assert_eq!(contained(ALL_CLIENTS), [true; 3]);
    }
}
