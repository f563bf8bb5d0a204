//! The indexed history that checkers and metrics read. It is built once, in O(n log n) time.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Custom, CustomEvent, Delivered, Event, FaultWindow, Guarantee, HarnessEvent, HarnessKind, Header, HealthCheck,
    Migration, Notification, Observed, Operation, Phase, Phases, ProcessEvent, ReadBack, RunFacts, SessionEvent,
    TraceIds, fault_windows,
    items::{CommitStatus, Item, LogicalOp},
    migrations,
};
use crate::base::Nanos;

/// An indexed history.
#[derive(Clone, Debug)]
pub struct History {
    /// Its first record.
    pub header: Header,
    /// The parts of the plan that analysis needs.
    pub facts: RunFacts,
    /// The phases.
    pub phases: Phases,
    /// The faults of all systems, see [`fault_windows`].
    pub faults: Vec<FaultWindow>,
    /// The admin operations of all systems.
    pub migrations: Vec<Migration>,
    /// Events about the harness itself.
    pub harness: Vec<HarnessEvent>,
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
    pub attempts: Vec<Operation>,
    /// Health checks of its nodes, as recorded.
    pub health_checks: Vec<HealthCheck>,
    /// All operations with their attempts merged, sorted by `intended`.
    pub operations: Vec<LogicalOp>,
    /// The items written to logs, by id.
    pub items: BTreeMap<u64, Item>,
    /// Item ids used by more than one operation, which indicates a generator bug.
    pub item_conflicts: Vec<u64>,
    /// Delivered messages, in time order.
    pub delivered: Vec<Delivered>,
    /// Notifications, in time order.
    pub notifications: Vec<Notification>,
    /// The events that extensions define, sorted by start time.
    pub custom: Vec<Custom<dyn CustomEvent>>,
    /// The devices, by account and device.
    pub devices: BTreeMap<(u64, u32), Device>,
    /// Incremental and final reads, sorted by start time.
    pub reads: Vec<ReadBack>,
    /// Node status samples, in time order.
    pub observed: Vec<Observed>,
    /// Process events, in time order.
    pub processes: Vec<ProcessEvent>,
    /// Session changes, in time order.
    pub sessions: Vec<SessionEvent>,
    /// Expected deliveries, one per message and device, sorted by `intended`.
    pub deliveries: Vec<Delivery>,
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
    /// The device's events in order, as indexes into the lists of [`SystemView`].
    pub timeline: Vec<(Nanos, DeviceEvent)>,
}

/// An event on a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeviceEvent {
    /// An index into [`SystemView::delivered`].
    Delivered(usize),
    /// An index into [`SystemView::notifications`].
    Notification(usize),
    /// An index into [`SystemView::sessions`].
    Session(usize),
}

/// The expected delivery of one message to one device.
#[derive(Clone, Debug, PartialEq)]
pub struct Delivery {
    /// The item.
    pub item: u64,
    /// The recipient.
    pub user: u64,
    /// The recipient's device.
    pub device: u32,
    /// The device's session in the generator.
    pub session: u64,
    /// The message's scheduled send time.
    pub intended: Nanos,
    /// When it was first sent.
    pub sent: Nanos,
    /// When it was acknowledged.
    pub acked: Option<Nanos>,
    /// When it was first delivered to the device.
    pub delivered: Option<Nanos>,
    /// Whether the message was committed.
    pub commit_status: CommitStatus,
    /// When the last send attempt ended.
    pub finished: Nanos,
    /// The shard that the send depended on.
    pub needs: String,
    /// Whether the probe sent it.
    pub probe: bool,
    /// Whether the send was shed.
    pub shed: bool,
}

impl History {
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
        let facts = RunFacts::from_plan(&header.plan);
        let mut systems: BTreeMap<String, SystemView> = BTreeMap::new();
        for (name, kind) in &facts.systems {
            view(&mut systems, name).kind.clone_from(kind);
        }
        for (name, guarantee) in &facts.guarantees {
            view(&mut systems, name).guarantee = Some(*guarantee);
        }
        let ended = events.iter().map(Event::at).max().unwrap_or_default();
        let trace_ids = TraceIds::of(&header);
        let (mut phases, mut faults, mut harness, mut migration_events) =
            (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        for event in events {
            match event {
                Event::Phase(e) => phases.push(e),
                Event::Fault(e) => faults.push(e),
                Event::Migration(e) => migration_events.push(e),
                Event::Harness(e) => harness.push(e),
                Event::Op(e) => view(&mut systems, &e.system.clone()).attempts.push(e),
                Event::HealthCheck(e) => view(&mut systems, &e.system.clone()).health_checks.push(e),
                Event::Delivered(e) => view(&mut systems, &e.system.clone()).delivered.push(e),
                Event::Notification(e) => view(&mut systems, &e.system.clone()).notifications.push(e),
                Event::Custom(e) => view(&mut systems, e.system()).custom.push(e),
                Event::Session(e) => view(&mut systems, &e.system.clone()).sessions.push(e),
                Event::Observed(e) => view(&mut systems, &e.system.clone()).observed.push(e),
                Event::Read(e) => view(&mut systems, &e.system.clone()).reads.push(e),
                Event::Process(e) => view(&mut systems, &e.system.clone()).processes.push(e),
            }
        }
        faults.sort_by_key(|e| e.at);
        migration_events.sort_by_key(|e| e.at);
        harness.sort_by_key(|e| e.at);
        for system in systems.values_mut() {
            system.index();
        }
        Self {
            header,
            facts,
            phases: Phases::new(&phases),
            faults: fault_windows(&faults),
            migrations: migrations(&migration_events),
            harness,
            systems,
            ended,
            trace_ids,
        }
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

fn view<'a>(systems: &'a mut BTreeMap<String, SystemView>, name: &str) -> &'a mut SystemView {
    if !systems.contains_key(name) {
        let new = SystemView {
            name: name.to_owned(),
            kind: "unknown".to_owned(),
            ..SystemView::default()
        };
        systems.insert(name.to_owned(), new);
    }
    systems.get_mut(name).expect("inserted above")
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
        self.guarantee.is_some() && item.is_some_and(|item| item.recipients == [super::CONSUMER])
    }

    /// Returns the messages delivered to `device` in order, excluding discarded retransmissions.
    pub fn delivered_to<'a>(&'a self, device: &'a Device) -> impl Iterator<Item = &'a Delivered> {
        device.timeline.iter().filter_map(|(_, event)| match event {
            DeviceEvent::Delivered(index) => Some(&self.delivered[*index]).filter(|s| !s.repeated_on_wire),
            DeviceEvent::Notification(_) | DeviceEvent::Session(_) => None,
        })
    }

    /// Returns the last complete full read of each log.
    #[must_use]
    pub fn final_reads(&self) -> BTreeMap<&str, &ReadBack> {
        self.reads
            .iter()
            .filter(|r| r.complete && r.after.is_none())
            .map(|r| (r.log.as_str(), r))
            .collect()
    }
}
