//! Converts operations and deliveries to the samples from which metrics are computed.
//!
//! A sample is one operation as its user saw it. For example, a send that was scheduled for 5.0 s, failed once and was
//! acknowledged at 5.3 s is one successful sample with a latency of 300 ms.

use std::{collections::VecDeque, ops::Range, time::Duration};

use firedrill_core::{
    base::{LookupSet, Nanos},
    history::{Class, ErrorCode},
};

use crate::{
    metrics::recovery::harness_lag::{HarnessLag, lag},
    window::{Delivery, History, Input, LogicalOp, Name, SystemView},
};

/// The name of the group that contains all clients.
pub const ALL_CLIENTS: &str = "all";

/// How many operations on each side show what chance could do at a time.
pub(crate) const NEIGHBOURHOOD: usize = 100;
/// A shard that gets no operation for this many of its usual intervals is idle.
pub(crate) const IDLE_SPACINGS: u32 = 20;

/// When a stored sample completes whose message never arrived. The end of the history is not known yet.
const NEVER: Nanos = Nanos(u64::MAX);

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

/// A sample whose names are borrowed from its system. The statistics read this form.
pub(crate) type Sample<'a> = SampleOf<&'a Name>;
/// A sample whose names are given by their [`Name::id`], so that it can be kept while the history grows.
pub(crate) type StoredSample = SampleOf<u32>;

/// One operation as its user experienced it. `N` is the type of a name.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct SampleOf<N> {
    /// The scheduled send time.
    pub(crate) intended: Nanos,
    /// When the deciding attempt was sent.
    pub(crate) sent: Nanos,
    /// When it completed, or the end of the history if it never did.
    pub(crate) done: Nanos,
    /// Whether it succeeded.
    pub(crate) ok: bool,
    /// Whether it failed because its only attempt timed out.
    pub(crate) is_timeout: bool,
    /// Its session.
    pub(crate) session: u64,
    /// The shard that it depended on.
    pub(crate) shard: N,
    /// Whether the probe sent it.
    pub(crate) probe: bool,
    /// The log that it writes to, if any. This stays the same across a handoff to another shard.
    pub(crate) log: Option<N>,
    /// The node that it was first sent to or, for a delivery, that acknowledged the message.
    pub(crate) node: Option<N>,
    /// Since when it waited for the system: its first attempt or, for a delivery, the acknowledgement.
    pub(crate) waiting_since: OptionalTime,
    /// When its client first saw an error, even if a retry succeeded.
    pub(crate) first_error: OptionalTime,
    /// When its client last saw one. For a delivery of a retried message, at the latest its acknowledgement.
    pub(crate) last_error: OptionalTime,
    /// The harness's lag in sending the first attempt or in recording the outcome.
    pub(crate) lag: Duration,
    /// The latest time at which its first attempt may have left the harness and the driver.
    pub(crate) first_left: Nanos,
    /// The number of attempts. It is 1 for a delivery.
    pub(crate) attempts: u16,
    /// How many of all earlier samples [`crate::metrics::recovery::thinning`] has dropped.
    pub(crate) dropped: u32,
}

impl<N: Copy> SampleOf<N> {
    /// Returns the user-visible latency, measured from the scheduled time.
    pub(crate) const fn latency(&self) -> Duration {
        self.done.since(self.intended)
    }

    /// Returns the series of the operation, from the narrowest to the widest.
    pub(crate) fn keys(&self) -> [Option<Key<N>>; KINDS] {
        [
            self.log.zip(self.node).map(|(log, node)| Key::Path(log, node)),
            self.log.map(Key::Log),
            Some(Key::Session(self.session)),
            self.node.map(Key::Node),
            (!self.probe).then_some(Key::Load(self.shard)),
            Some(Key::Shard(self.shard)),
        ]
    }
}

impl StoredSample {
    /// Looks up the sample's names. If it never completed, it ends at `ended`.
    pub(crate) fn resolve<'a>(&self, system: &'a SystemView, ended: Nanos) -> Sample<'a> {
        Sample {
            intended: self.intended,
            sent: self.sent,
            done: if self.done == NEVER { ended } else { self.done },
            ok: self.ok,
            is_timeout: self.is_timeout,
            session: self.session,
            shard: system.name(self.shard),
            probe: self.probe,
            log: self.log.map(|id| system.name(id)),
            node: self.node.map(|id| system.name(id)),
            waiting_since: self.waiting_since,
            first_error: self.first_error,
            last_error: self.last_error,
            lag: self.lag,
            first_left: self.first_left,
            attempts: self.attempts,
            dropped: self.dropped,
        }
    }

    /// Returns the sample of an operation. Its `lag` is only that of sending the first attempt.
    pub(crate) fn of_operation(operation: &LogicalOp<'_>) -> Self {
        Self {
            intended: operation.intended,
            sent: operation.decided_sent,
            done: operation.done,
            ok: operation.served(),
            is_timeout: operation.attempts == 1
                && operation
                    .error
                    .is_some_and(|it| ErrorCode::of(it) == Some(ErrorCode::Deadline)),
            session: operation.session,
            shard: operation.shard.id(),
            probe: operation.probe,
            log: operation.log.map(Name::id),
            node: operation.node.map(Name::id),
            waiting_since: Some(operation.sent).into(),
            first_error: operation.first_error.into(),
            last_error: operation.last_error.into(),
            lag: lag(operation).unwrap_or_default(),
            first_left: operation.sent,
            attempts: u16::try_from(operation.attempts).unwrap_or(u16::MAX),
            dropped: 0,
        }
    }

    /// Returns the sample of a delivery. Its `lag` is only that of sending the message. An undelivered message fails at the
    /// end of the history if it was due, and otherwise when its send ended.
    pub(crate) fn of_delivery(delivery: &Delivery<'_>) -> Self {
        let item = &delivery.item;
        let given_up = if delivery.is_due() { NEVER } else { item.finished };
        Self {
            intended: item.intended,
            sent: item.intended,
            done: delivery.delivered.unwrap_or(given_up),
            ok: delivery.delivered.is_some(),
            is_timeout: false,
            session: delivery.session,
            shard: item.shard.id(),
            probe: item.probe,
            log: Some(item.log.id()),
            node: item.acked_by.map(Name::id),
            waiting_since: item.acked.into(),
            first_error: OptionalTime::NONE,
            last_error: item.acked.filter(|_| item.attempts > 1).into(),
            lag: item.sent.since(item.intended),
            first_left: item.sent,
            attempts: 1,
            dropped: 0,
        }
    }

    /// Adds the driver's delay to the `lag`, or replaces it with the lag in recording the outcome if that is longer.
    pub(crate) fn with_lag(self, harness_lag: &HarnessLag) -> Self {
        let first_sent = self.first_left;
        let driver_delay = harness_lag.driver_delay_at(first_sent).min(self.done.since(first_sent));
        let record_lag = harness_lag.known_lag_at(self.done).min(self.latency());
        Self {
            lag: record_lag.max(self.lag + driver_delay),
            first_left: first_sent.plus(driver_delay),
            ..self
        }
    }
}

/// What the operations of a series have in common.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Key<N> {
    Log(N),
    Session(u64),
    Node(N),
    /// A shard's operations other than the probe's.
    Load(N),
    /// A log's operations through one node.
    Path(N, N),
    Shard(N),
}

/// The number of kinds of [`Key`].
pub(crate) const KINDS: usize = 6;

impl Key<u32> {
    /// Looks up the key's names.
    pub(crate) fn resolve(self, system: &SystemView) -> Key<&Name> {
        match self {
            Self::Log(log) => Key::Log(system.name(log)),
            Self::Session(session) => Key::Session(session),
            Self::Node(node) => Key::Node(system.name(node)),
            Self::Load(shard) => Key::Load(system.name(shard)),
            Self::Path(log, node) => Key::Path(system.name(log), system.name(node)),
            Self::Shard(shard) => Key::Shard(system.name(shard)),
        }
    }
}

/// Converts a number of operations for use in a ratio.
#[expect(clippy::cast_precision_loss, reason = "operation counts are far below 2^52")]
pub(crate) const fn count(number: usize) -> f64 {
    number as f64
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

/// Converts the finished operations and deliveries of one system to samples.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sampler {
    pub(crate) harness_lag: HarnessLag,
    /// The lag at an operation's end shows only in the operations that were scheduled then, so it waits for those.
    waiting: VecDeque<(Class, StoredSample)>,
    ready: Vec<(Class, StoredSample)>,
}

impl Sampler {
    /// Returns the samples that are complete after `input`. Those of each class are in the order of `intended`.
    pub(crate) fn observe(&mut self, system: &SystemView, input: &Input<'_>) -> &[(Class, StoredSample)] {
        self.ready.clear();
        self.harness_lag.add_delays(system);
        match input {
            Input::Operations(operations) => {
                for operation in *operations {
                    self.harness_lag.add_operation(operation);
                    self.waiting
                        .push_back((operation.class, StoredSample::of_operation(operation)));
                }
                self.release(self.harness_lag.known_until());
            }
            Input::Deliveries(deliveries) => {
                let sample = |it| StoredSample::of_delivery(it).with_lag(&self.harness_lag);
                self.ready
                    .extend(deliveries.iter().map(|it| (Class::Deliver, sample(it))));
            }
            Input::End => self.release(Nanos(u64::MAX)),
            _ => {}
        }
        &self.ready
    }

    fn release(&mut self, until: Nanos) {
        let count = self.waiting.iter().take_while(|(_, it)| it.done <= until).count();
        let released = self.waiting.drain(..count);
        self.ready
            .extend(released.map(|(class, it)| (class, it.with_lag(&self.harness_lag))));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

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
        let (mut sampler, mut samples) = (Sampler::default(), Vec::new());
        crate::window::HistoryBuilder::fold(script.header(), events, &mut |_, system, inputs| {
            inputs
                .iter()
                .for_each(|it| samples.extend_from_slice(sampler.observe(system, it)));
        });
        let mut deliveries = samples
            .iter()
            .filter(|(class, _)| *class == Class::Deliver)
            .map(|(_, it)| it);
        let held = deliveries.find(|it| it.intended > Nanos::from_millis(5000));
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
