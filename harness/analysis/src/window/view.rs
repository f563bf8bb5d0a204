//! The state that checkers and metrics read. Rare events are kept as lists, and frequent ones in packed tables.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

use firedrill_core::{
    base::{LookupMap, Nanos},
    history::{
        Custom, CustomEvent, Event, FaultWindow, Guarantee, HarnessEvent, HarnessKind, Header, HostSample, Migration,
        Notification, Observed, Phase, Phases, ProcessEvent, SessionChange, TraceIds,
    },
    plan::RecordedPlan,
};

use super::{
    Device, HistoryBuilder, Name, NodeHealth, StoredRead, Stream, Totals, audit::Audit, counts::OperationCounts,
    deliveries::Arrivals, missed::Missed, name::Names, node_requests::NodeRequests, operations::Operations,
    reads::ReadEvidence,
};

/// What is known about a run from its events so far.
#[derive(Clone, Debug)]
pub struct History {
    /// Its first record.
    pub header: Header,
    /// The phases.
    pub phases: Phases,
    /// The faults of all systems, see `fault_windows`.
    pub faults: Vec<FaultWindow>,
    /// The admin operations of all systems.
    pub migrations: Vec<Migration>,
    /// The times at which a phase began, or a fault was requested, took effect or was healed, in order.
    pub changes: Vec<Nanos>,
    /// Increases whenever the phases or faults change, a process changes state, a node becomes unreachable, or a disk loses power.
    pub(crate) revision: u64,
    /// Events about the harness itself.
    pub harness: Vec<HarnessEvent>,
    /// The host's load, in time order. Consecutive samples without a sign of overload are merged.
    pub host: Vec<HostSample>,
    /// The violations that the run reported while it went on, as recorded. No check reads them.
    pub violations: Vec<firedrill_core::history::Violation>,
    /// The systems, by name.
    pub systems: BTreeMap<String, SystemView>,
    /// The time of the last event.
    pub ended: Nanos,
    /// Whether the last event has come.
    pub(crate) is_finished: bool,
    /// Whether the analysis may drop what it expects not to need. It may not in a second pass.
    pub(crate) may_forget: bool,
    /// The ids of its traces.
    pub trace_ids: TraceIds,
}

/// The part of a [`History`] that concerns one system.
#[derive(Clone, Debug, Default)]
pub struct SystemView {
    /// Its name.
    pub name: String,
    /// Its kind.
    pub kind: String,
    /// Whether its nodes are known to report state digests, so that their absence makes `consensus` inconclusive.
    pub reports_digests: bool,
    /// What it guarantees, if it is tested through a driver.
    pub guarantee: Option<Guarantee>,
    /// The other systems whose faults can cause an outage of this one.
    pub affected_by: BTreeSet<String>,
    /// The systems that it depends on. Their faults may affect all its clients.
    pub depends_on: Vec<String>,
    /// Whether a node that exits by itself is started again.
    pub restarts: bool,
    /// The health checks of each node that had any.
    pub health: BTreeMap<String, NodeHealth>,
    /// The first item id that more than one operation uses, which indicates a generator bug.
    pub item_conflict: Option<u64>,
    /// The first item whose write was recorded only after checkers had stopped waiting for it.
    pub late_write: Option<u64>,
    /// Notifications, sorted by time and sequence number.
    pub notifications: Vec<Notification>,
    /// The events that extensions define, sorted by start time.
    pub custom: Vec<Custom<dyn CustomEvent>>,
    /// What may explain its outages. These events are not in `custom`.
    pub clues: super::Clues,
    /// The devices, by [`Device::index`].
    pub devices: Vec<Device>,
    /// What each device received of each log.
    pub streams: Vec<Stream>,
    /// Incremental and final reads, sorted by start time.
    pub reads: Vec<StoredRead>,
    /// Node status samples, in time order. Of their gauges, only [`firedrill_core::history::STATUS_DELAY_GAUGE`] is kept.
    /// A sample is dropped if no role changed and nothing else happened for 10 s before and after it. Monitors see every sample.
    pub observed: Vec<Observed>,
    /// Process events, in time order.
    pub processes: Vec<ProcessEvent>,
    /// Session changes other than [`SessionChange::Current`], in time order.
    pub sessions: Vec<SessionUpdate>,
    /// The client groups of each session, such as `zone:europe`.
    pub session_groups: BTreeMap<u64, BTreeSet<String>>,
    /// For each group's log, the recipients of the items after each position, sorted. An extension supplies them.
    pub group_members: LookupMap<String, Vec<(u64, Vec<u64>)>>,
    /// When the last message arrived on a device.
    pub last_arrival: Nanos,
    /// Counts of writes and deliveries. They are zero until the history is finished.
    pub totals: Totals,
    /// The end of each interval in which the driver's delay was measured, and the longest delay in it.
    pub(crate) driver_delays: Vec<(Nanos, Duration)>,
    /// The largest clock error of a remote load generator.
    pub(crate) clock_error: Duration,
    /// Increases whenever a client fault begins or ceases to hold a session.
    pub(crate) holds_revision: u64,
    /// The times whose status samples have been dropped, in order.
    pub(crate) quiet_periods: Vec<Range<Nanos>>,
    pub(super) missed: Missed,
    /// When each session first sent an operation or opened a stream.
    pub(super) first_seen: LookupMap<u64, Nanos>,
    pub(super) counts: OperationCounts,
    pub(super) node_requests: NodeRequests,
    pub(super) names: Names,
    pub(super) operations: Operations,
    pub(super) arrivals: Arrivals,
    pub(super) evidence: ReadEvidence,
    pub(super) audit: Audit,
}

/// A change of a device's session. The fields are those of [`SessionEvent`](firedrill_core::history::SessionEvent).
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "the event documents the fields")]
pub struct SessionUpdate {
    pub at: Nanos,
    pub session: u64,
    pub user: u64,
    pub device: u32,
    pub change: SessionChange,
}

impl History {
    /// Returns the plan.
    #[must_use]
    pub const fn plan(&self) -> &RecordedPlan {
        &self.header.plan
    }

    /// Returns how long metrics must stay at the baseline before a system counts as recovered.
    #[must_use]
    pub const fn stable_for(&self) -> Duration {
        self.plan().settle.stable_for.get()
    }

    /// Returns the start time of each restore of this system, with the backup's recovery point if known, in time order.
    #[must_use]
    pub fn restores(&self, system: &SystemView) -> Vec<(Nanos, Option<Nanos>)> {
        let own = self.migrations.iter().filter(|it| it.system == system.name);
        let recovery_point = |id: &str| own.clone().find(|it| it.id == id)?.covers;
        let from = own
            .clone()
            .filter_map(|it| Some((it.began()?, recovery_point(it.begins_from.as_deref()?))));
        from.collect()
    }

    /// Builds a finished history from events in any order, without running checkers.
    #[must_use]
    pub fn new(header: Header, events: Vec<Event>) -> Self {
        HistoryBuilder::fold(header, events, &mut |_, _, _| {})
    }

    /// Returns the faults of one system, including both flaps and their bursts.
    pub fn faults_of<'a>(&'a self, system: &'a str) -> impl Iterator<Item = &'a FaultWindow> + Clone {
        self.faults.iter().filter(move |f| f.system == system)
    }

    /// Returns the faults of one system, and those of the systems that can affect it.
    pub fn faults_affecting<'a>(&'a self, system: &'a SystemView) -> impl Iterator<Item = &'a FaultWindow> {
        let faults = self.faults.iter();
        faults.filter(move |it| it.system == system.name || system.affected_by.contains(&it.system))
    }

    /// Returns the faults that hit one system, or a system that it is declared to depend on.
    ///
    /// A fault on the link from an application to its database hits the application. It does not hit the database, or the other
    /// systems that use the database.
    pub(crate) fn own_and_dependency_faults<'a>(
        &'a self,
        system: &'a SystemView,
    ) -> impl Iterator<Item = &'a FaultWindow> {
        let is_used = move |name: &str| name == system.name || system.depends_on.iter().any(|it| it == name);
        let depends = |name: &str, on: &str| {
            self.systems
                .get(name)
                .is_some_and(|it| it.depends_on.iter().any(|it| it == on))
        };
        self.faults.iter().filter(move |fault| {
            let mut ends = fault
                .linked_systems()
                .flat_map(|(from, to)| [(from, to), (to, from)])
                .peekable();
            match ends.peek() {
                None => is_used(&fault.system),
                Some(_) => ends.any(|(end, other)| is_used(end) && !depends(other, end)),
            }
        })
    }

    /// Returns whether a result needed events that were forgotten, so that the history must be read again.
    pub(crate) fn has_missed_events(&self) -> bool {
        self.systems.values().any(|it| it.missed.is_set())
    }

    /// Returns whether the history has a harness event of this kind.
    #[must_use]
    pub fn has_event(&self, kind: HarnessKind) -> bool {
        self.harness.iter().any(|e| e.kind == kind)
    }

    /// Returns when the load ended: the start of the drain, or else the end of the history.
    #[must_use]
    pub fn load_end(&self) -> Nanos {
        self.phases.load_end().unwrap_or(self.ended)
    }

    /// Returns when the run began closing sessions, or else the end of the history.
    #[must_use]
    pub fn fenced_from(&self) -> Nanos {
        let ends = [Phase::Fence, Phase::ReadBack, Phase::TearDown];
        ends.iter()
            .find_map(|phase| self.phases.start(*phase))
            .unwrap_or(self.ended)
    }

    /// Returns when tear-down began. Later events say nothing about the system.
    #[must_use]
    pub fn tear_down(&self) -> Nanos {
        self.phases.start(Phase::TearDown).unwrap_or(Nanos(u64::MAX))
    }
}

impl SystemView {
    /// Returns the custom events of type `T`, sorted by start time.
    pub fn events<T: CustomEvent>(&self) -> impl Iterator<Item = &T> {
        self.custom.iter().filter_map(Custom::get)
    }

    /// Returns whether the recipients of its items are a driver's consumer or sessions.
    #[must_use]
    pub const fn has_consumer(&self) -> bool {
        self.guarantee.is_some() && !self.devices.is_empty()
    }

    /// Returns the session under which the deliveries to the device of `update` are counted. The members of a consumer group
    /// are one device, so they share it.
    #[must_use]
    pub fn recipient_session(&self, update: &SessionUpdate) -> u64 {
        let device = self.devices_of(update.user).find(|it| it.device == update.device);
        device.map_or(update.session, |it| it.session)
    }

    /// Returns each period in which a client fault kept a session paused or disconnected, with the update that began it. A
    /// period that never ended lasts until `u64::MAX`.
    #[must_use]
    pub fn held_sessions(&self) -> Vec<(&SessionUpdate, Range<Nanos>)> {
        let (mut periods, mut open) = (Vec::new(), BTreeMap::new());
        for update in &self.sessions {
            match update.change {
                SessionChange::Paused | SessionChange::Held => drop(open.insert(update.session, update)),
                SessionChange::Resumed | SessionChange::Released => {
                    periods.extend(open.remove(&update.session).map(|it| (it, it.at..update.at)));
                }
                _ => {}
            }
        }
        periods.extend(open.into_values().map(|it| (it, it.at..Nanos(u64::MAX))));
        periods
    }

    /// Notes that a result needs events that were forgotten.
    pub(crate) fn miss_forgotten_events(&self) {
        self.missed.set_if(true);
    }

    /// Returns the name whose [`Name::id`] is `id`.
    #[inline]
    pub(crate) fn name(&self, id: u32) -> &Name {
        self.names.at(id)
    }
}
