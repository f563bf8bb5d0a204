//! Builds a [`History`] from events as they are read, so that they are never all in memory in their recorded form.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Duration,
};

use super::{
    Event, FaultEvent, HarnessEvent, Header, History, HostSample, Item, MigrationEvent, PhaseEvent, Phases, SystemView,
    TraceIds, fault_windows,
    interner::{Interner, Record},
    migrations,
};
use crate::base::{Nanos, spill};

/// A history of this many events takes up to about 200 MiB to analyze.
const IN_MEMORY_EVENTS: u64 = 500_000;
/// The environment variable that sets after how many events the analysis spills.
pub const IN_MEMORY_VARIABLE: &str = "FIREDRILL_IN_MEMORY_EVENTS";

/// Collects the events of a history, in any order.
#[derive(Debug, Default)]
pub struct HistoryBuilder {
    interner: Interner,
    systems: BTreeMap<String, SystemBuilder>,
    phases: Vec<PhaseEvent>,
    faults: Vec<FaultEvent>,
    migrations: Vec<MigrationEvent>,
    harness: Vec<HarnessEvent>,
    host: Vec<HostSample>,
    ended: Nanos,
    events: u64,
    /// After how many events to spill, and where.
    spill: Option<(u64, PathBuf)>,
}

#[derive(Debug, Default)]
struct SystemBuilder {
    view: SystemView,
    /// One per attempt of a write.
    writes: Vec<Item>,
}

impl HistoryBuilder {
    /// Creates a builder that makes its thread [`spill`] to `dir` once the history is long. The thread keeps spilling
    /// afterwards, for the rest of the analysis.
    #[must_use]
    pub fn spilling_to(dir: &Path) -> Self {
        spill::set_active(false);
        let limit = std::env::var(IN_MEMORY_VARIABLE).ok().and_then(|it| it.parse().ok());
        Self {
            spill: Some((limit.unwrap_or(IN_MEMORY_EVENTS), dir.to_owned())),
            ..Self::default()
        }
    }

    /// Adds an event.
    pub fn add(&mut self, event: Event) {
        let record = self.interner.convert(event);
        self.push(record);
    }

    pub(super) fn push(&mut self, record: Record) {
        if let Some((_, dir)) = self.spill.take_if(|(limit, _)| self.events >= *limit) {
            spill::start(&dir);
        }
        self.events += 1;
        self.ended = self.ended.max(match &record {
            Record::Attempt { attempt, .. } => attempt.done,
            Record::Arrival(_, arrival) => arrival.at,
            Record::Session(_, update) => update.at,
            Record::Other(event) => event.at(),
        });
        match record {
            Record::Attempt {
                system,
                attempt,
                write,
                groups,
            } => {
                let SystemBuilder { view, writes } = self.system(&system);
                if let Some(groups) = groups {
                    view.session_groups.entry(attempt.session).or_default().extend(groups);
                }
                writes.extend(write);
                view.attempts.push(attempt);
            }
            Record::Arrival(system, arrival) => self.system(&system).view.delivered.push(arrival),
            Record::Session(system, update) => self.system(&system).view.sessions.push(update),
            Record::Other(event) => self.push_event(*event),
        }
    }

    fn push_event(&mut self, event: Event) {
        match event {
            Event::Phase(e) => self.phases.push(e),
            Event::Fault(e) => self.faults.push(e),
            Event::Migration(e) => self.migrations.push(e),
            Event::Harness(e) => self.harness.push(e),
            Event::Host(e) => self.host.push(e),
            Event::Op(_) | Event::Delivered(_) | Event::Session(_) => unreachable!("the interner converts these"),
            Event::Observed(e) => self.system(&e.system).view.observed.push(e),
            Event::Read(e) => self.system(&e.system).view.reads.push(e),
            Event::HealthCheck(e) => self.system(&e.system).view.health_checks.push(e),
            Event::Notification(e) => self.system(&e.system).view.notifications.push(e),
            Event::Custom(e) => self.system(e.system()).view.custom.push(e),
            Event::Process(e) => self.system(&e.system).view.processes.push(e),
        }
    }

    /// Returns the time of the latest event so far.
    #[must_use]
    pub const fn ended(&self) -> Nanos {
        self.ended
    }

    /// Builds the indexes, in O(n log n) time.
    #[must_use]
    pub fn build(mut self, header: Header) -> History {
        for planned in &header.plan.systems {
            let view = &mut self.system(&planned.name).view;
            (view.kind, view.guarantee) = (planned.kind.clone(), planned.guarantee);
        }
        self.faults.sort_by_key(|e| e.at);
        self.migrations.sort_by_key(|e| e.at);
        self.harness.sort_by_key(|e| e.at);
        self.host.sort_by_key(|e| e.at);
        let index = |(name, SystemBuilder { mut view, writes })| {
            view.index(writes);
            (name, view)
        };
        History {
            trace_ids: TraceIds::of(&header),
            header,
            latency_margin: Duration::ZERO,
            phases: Phases::new(&self.phases),
            faults: fault_windows(&self.faults),
            migrations: migrations(&self.migrations),
            harness: self.harness,
            host: self.host,
            systems: self.systems.into_iter().map(index).collect(),
            ended: self.ended,
        }
    }

    fn system(&mut self, name: &str) -> &mut SystemBuilder {
        if !self.systems.contains_key(name) {
            let mut new = SystemBuilder::default();
            (new.view.name, new.view.kind) = (name.to_owned(), "unknown".to_owned());
            self.systems.insert(name.to_owned(), new);
        }
        self.systems.get_mut(name).expect("inserted above")
    }
}
