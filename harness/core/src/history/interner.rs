//! Converts events to the rows of an indexed history, which share what repeats.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use super::{
    Arrival, ArrivalLabels, Attempt, AttemptLabels, AttemptSubject, Delivered, Event, Item, Name, Operation,
    STATUS_DELAY_GAUGE, SessionUpdate, Subject, name::intern,
};
use crate::base::{LookupMap, LookupSet, lock};

/// An event in its stored form. Rows come with the name of their system.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a box would cost an allocation per event")]
pub(super) enum Record {
    Attempt {
        system: Name,
        attempt: Attempt,
        write: Option<Item>,
        /// The session's client groups, unless an earlier record had the same.
        groups: Option<Vec<String>>,
    },
    Arrival(Name, Arrival),
    Session(Name, SessionUpdate),
    Other(Box<Event>),
}

/// The shared values seen so far. Each thread has its own clone.
#[derive(Clone, Debug, Default)]
pub(super) struct Interner {
    names: LookupSet<Name>,
    logs: LookupSet<Name>,
    /// The logs of all clones. Equal names then have one address, which makes them fast to compare.
    all_logs: Arc<Mutex<LookupSet<Name>>>,
    attempts: LookupSet<Arc<AttemptLabels>>,
    arrivals: LookupSet<Arc<ArrivalLabels>>,
    recipients: LookupSet<Arc<[u64]>>,
    /// The sessions seen with each system and set of client groups.
    sessions: LookupMap<(Name, BTreeMap<String, String>), LookupSet<u64>>,
}

impl Interner {
    pub(super) fn convert(&mut self, mut event: Event) -> Record {
        match event {
            Event::Op(e) => return self.attempt(e),
            Event::Delivered(e) => return Record::Arrival(self.name(&e.system), self.arrival(&e)),
            Event::Session(e) => {
                let update = SessionUpdate {
                    at: e.at,
                    session: e.session,
                    user: e.user,
                    device: e.device,
                    change: e.change,
                };
                return Record::Session(self.name(&e.system), update);
            }
            Event::Observed(ref mut e) => {
                if let Some(status) = &mut e.status {
                    status.gauges = status.gauges.remove_entry(STATUS_DELAY_GAUGE).into_iter().collect();
                    status.groups.shrink_to_fit();
                }
            }
            Event::Read(ref mut e) => e.items.shrink_to_fit(),
            _ => {}
        }
        Record::Other(Box::new(event))
    }

    fn name(&mut self, text: &str) -> Name {
        intern(&mut self.names, text, |text| text.into())
    }

    fn log(&mut self, text: &str) -> Name {
        intern(&mut self.logs, text, |text| {
            intern(&mut lock(&self.all_logs), text, |text| text.into())
        })
    }

    fn attempt(&mut self, event: Operation) -> Record {
        let key = (self.name(&event.system), event.groups);
        let is_known = self.sessions.get(&key).is_some_and(|it| it.contains(&event.session));
        let groups = (!is_known).then(|| {
            self.sessions.entry(key.clone()).or_default().insert(event.session);
            key.1.iter().map(|(label, value)| format!("{label}:{value}")).collect()
        });
        let labels = AttemptLabels {
            class: event.class,
            attempt: event.attempt,
            shard: self.name(&event.shard),
            last: event.last,
            probe: event.probe,
            outcome: event.outcome,
            node: event.node.map(|it| self.name(&it)),
            answered_by: event.answered_by.map(|it| self.name(&it)),
            error: event.error.map(|it| self.name(&it)),
        };
        let mut attempt = Attempt {
            id: event.id,
            session: event.session,
            intended: event.intended,
            sent: event.sent,
            done: event.done,
            subject: AttemptSubject::Nothing,
            labels: intern(&mut self.attempts, &labels, |labels| Arc::new(labels.clone())),
        };
        let mut write = None;
        match &event.subject {
            Subject::Nothing => {}
            Subject::Item { log, recipients, .. } => {
                let log = self.log(log);
                let recipients = intern(&mut self.recipients, recipients.as_slice(), |users| users.into());
                attempt.subject = AttemptSubject::Write(log.clone());
                write = Item::new(&attempt, &event.subject, log, recipients);
            }
            _ => attempt.subject = AttemptSubject::Other(Box::new(event.subject)),
        }
        Record::Attempt {
            system: key.0,
            attempt,
            write,
            groups,
        }
    }

    fn arrival(&mut self, event: &Delivered) -> Arrival {
        let labels = ArrivalLabels {
            session: event.session,
            user: event.user,
            device: event.device,
            connection: event.connection,
            incarnation: event.incarnation,
            repeated_on_wire: event.repeated_on_wire,
        };
        Arrival {
            at: event.at,
            sequence: event.sequence,
            log: self.log(&event.log),
            position: event.position,
            author: event.author,
            item: event.item,
            hash: event.hash,
            labels: intern(&mut self.arrivals, &labels, |labels| Arc::new(*labels)),
        }
    }
}
