//! The indexed history that checkers and metrics read. It is built once, in O(n log n) time.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::{
    Arrival, Attempt, Custom, CustomEvent, Deliveries, Event, FaultWindow, Guarantee, HarnessEvent, HarnessKind,
    Header, HealthCheck, HistoryBuilder, HostSample, Items, LogicalOp, Migration, Notification, Observed, Phase,
    Phases, ProcessEvent, ReadBack, SessionUpdate, TraceIds,
};
use crate::{base::Nanos, plan::RecordedPlan};

/// An indexed history.
#[derive(Clone, Debug)]
pub struct History {
    /// Its first record.
    pub header: Header,
    /// Added to the latency limit of every baseline. It is zero, except when the analysis asks whether an overloaded
    /// host explains a slow recovery.
    pub latency_margin: Duration,
    /// The phases.
    pub phases: Phases,
    /// The faults of all systems, see [`fault_windows`].
    pub faults: Vec<FaultWindow>,
    /// The admin operations of all systems.
    pub migrations: Vec<Migration>,
    /// Events about the harness itself.
    pub harness: Vec<HarnessEvent>,
    /// The host's load, in time order.
    pub host: Vec<HostSample>,
    /// The systems, by name.
    pub systems: BTreeMap<String, SystemView>,
    /// The time of the last event.
    pub ended: Nanos,
    /// The ids of its traces.
    pub trace_ids: TraceIds,
}

/// The events and indexes of one system.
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
    /// All attempts, sorted by `done`.
    pub attempts: Vec<Attempt>,
    /// Health checks of its nodes, as recorded.
    pub health_checks: Vec<HealthCheck>,
    /// All operations with their attempts merged, sorted by `intended`.
    pub operations: Vec<LogicalOp>,
    /// The items written to logs, by id.
    pub items: Items,
    /// Item ids used by more than one operation, which indicates a generator bug.
    pub item_conflicts: Vec<u64>,
    /// Delivered messages, sorted by time and sequence number.
    pub delivered: Vec<Arrival>,
    /// Notifications, sorted by time and sequence number.
    pub notifications: Vec<Notification>,
    /// The events that extensions define, sorted by start time.
    pub custom: Vec<Custom<dyn CustomEvent>>,
    /// The devices, by account and device.
    pub devices: BTreeMap<(u64, u32), Device>,
    /// Incremental and final reads, sorted by start time.
    pub reads: Vec<ReadBack>,
    /// Node status samples, in time order. Of their gauges, only [`super::STATUS_DELAY_GAUGE`] is kept.
    pub observed: Vec<Observed>,
    /// Process events, in time order.
    pub processes: Vec<ProcessEvent>,
    /// Session changes, in time order.
    pub sessions: Vec<SessionUpdate>,
    /// Read it through [`SystemView::deliveries`].
    pub expected: Deliveries,
    /// The client groups of each session, such as `zone:europe`.
    pub session_groups: BTreeMap<u64, BTreeSet<String>>,
}

/// One device.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Device {
    /// Its session in the generator.
    pub session: u64,
    /// When the service certainly knew the device: its first acknowledged log-in or open stream.
    pub registered: Option<Nanos>,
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

    /// Builds the indexes. Events may be in any order.
    #[must_use]
    pub fn new(header: Header, events: Vec<Event>) -> Self {
        let mut builder = HistoryBuilder::default();
        events.into_iter().for_each(|event| builder.add(event));
        builder.build(header)
    }

    /// Returns the faults of one system, including both flaps and their bursts.
    pub fn faults_of<'a>(&'a self, system: &'a str) -> impl Iterator<Item = &'a FaultWindow> {
        self.faults.iter().filter(move |f| f.system == system)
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

    /// Returns whether a driver's consumer is the recipient of its items.
    #[must_use]
    pub fn has_consumer(&self) -> bool {
        let item = self.items.values().next();
        self.guarantee.is_some() && item.is_some_and(|item| *item.recipients == [super::CONSUMER])
    }
}
