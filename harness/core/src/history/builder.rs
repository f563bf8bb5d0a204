//! Builds a [`History`] from events as they are read, so that they are never all in memory in their recorded form.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    Arrival, Attempt, AttemptLabels, AttemptSubject, Delivered, Event, FaultEvent, HarnessEvent, Header, History, Item,
    MigrationEvent, Name, Operation, PhaseEvent, Phases, RunFacts, STATUS_DELAY_GAUGE, SessionUpdate, Subject,
    SystemView, TraceIds, fault_windows, migrations, name::intern,
};
use crate::base::{LookupMap, LookupSet, Nanos};

/// Collects the events of a history, in any order.
#[derive(Debug, Default)]
pub struct HistoryBuilder {
    systems: BTreeMap<String, SystemBuilder>,
    phases: Vec<PhaseEvent>,
    faults: Vec<FaultEvent>,
    migrations: Vec<MigrationEvent>,
    harness: Vec<HarnessEvent>,
    ended: Nanos,
}

#[derive(Debug, Default)]
struct SystemBuilder {
    view: SystemView,
    /// One per attempt of a write.
    writes: Vec<Item>,
    names: LookupSet<Name>,
    labels: LookupSet<Arc<AttemptLabels>>,
    recipients: LookupSet<Arc<[u64]>>,
    /// The client groups of each session's latest attempt.
    groups: LookupMap<u64, BTreeMap<String, String>>,
}

impl HistoryBuilder {
    /// Adds an event.
    pub fn add(&mut self, event: Event) {
        self.ended = self.ended.max(event.at());
        match event {
            Event::Phase(e) => self.phases.push(e),
            Event::Fault(e) => self.faults.push(e),
            Event::Migration(e) => self.migrations.push(e),
            Event::Harness(e) => self.harness.push(e),
            Event::Op(e) => self.system(&e.system).add_attempt(e),
            Event::Delivered(e) => self.system(&e.system).add_arrival(&e),
            Event::Session(e) => self.system(&e.system).view.sessions.push(SessionUpdate {
                at: e.at,
                session: e.session,
                user: e.user,
                device: e.device,
                change: e.change,
            }),
            Event::Observed(mut e) => {
                if let Some(status) = &mut e.status {
                    status.gauges = status.gauges.remove_entry(STATUS_DELAY_GAUGE).into_iter().collect();
                }
                self.system(&e.system).view.observed.push(e);
            }
            Event::Read(mut e) => {
                e.items.shrink_to_fit();
                self.system(&e.system).view.reads.push(e);
            }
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
        let facts = RunFacts::from_plan(&header.plan);
        for (name, kind) in &facts.systems {
            self.system(name).view.kind.clone_from(kind);
        }
        for (name, guarantee) in &facts.guarantees {
            self.system(name).view.guarantee = Some(*guarantee);
        }
        self.faults.sort_by_key(|e| e.at);
        self.migrations.sort_by_key(|e| e.at);
        self.harness.sort_by_key(|e| e.at);
        let index = |(name, SystemBuilder { mut view, writes, .. })| {
            view.index(writes);
            (name, view)
        };
        History {
            trace_ids: TraceIds::of(&header),
            header,
            facts,
            phases: Phases::new(&self.phases),
            faults: fault_windows(&self.faults),
            migrations: migrations(&self.migrations),
            harness: self.harness,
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

impl SystemBuilder {
    fn name(&mut self, text: &str) -> Name {
        intern(&mut self.names, text, |text| text.into())
    }

    fn add_attempt(&mut self, event: Operation) {
        if self.groups.get(&event.session) != Some(&event.groups) {
            let labels = event.groups.iter().map(|(label, value)| format!("{label}:{value}"));
            self.view
                .session_groups
                .entry(event.session)
                .or_default()
                .extend(labels);
            self.groups.insert(event.session, event.groups);
        }
        let labels = AttemptLabels {
            class: event.class,
            needs: self.name(&event.needs),
            last: event.last,
            probe: event.probe,
            outcome: event.outcome,
            node: event.node.map(|it| self.name(&it)),
            answered_by: event.answered_by.map(|it| self.name(&it)),
            error: event.error.map(|it| self.name(&it)),
        };
        let mut attempt = Attempt {
            id: event.id,
            attempt: event.attempt,
            session: event.session,
            intended: event.intended,
            sent: event.sent,
            done: event.done,
            subject: AttemptSubject::Nothing,
            labels: intern(&mut self.labels, &labels, |labels| Arc::new(labels.clone())),
        };
        match &event.subject {
            Subject::Nothing => {}
            Subject::Item { log, recipients, .. } => {
                let log = self.name(log);
                let recipients = intern(&mut self.recipients, recipients.as_slice(), |users| users.into());
                attempt.subject = AttemptSubject::Write(log.clone());
                self.writes.extend(Item::new(&attempt, &event.subject, log, recipients));
            }
            _ => attempt.subject = AttemptSubject::Other(Box::new(event.subject)),
        }
        self.view.attempts.push(attempt);
    }

    fn add_arrival(&mut self, event: &Delivered) {
        let log = self.name(&event.log);
        self.view.delivered.push(Arrival {
            at: event.at,
            session: event.session,
            user: event.user,
            device: event.device,
            connection: event.connection,
            incarnation: event.incarnation,
            sequence: event.sequence,
            log,
            position: event.position,
            author: event.author,
            item: event.item,
            hash: event.hash,
            repeated_on_wire: event.repeated_on_wire,
        });
    }
}
