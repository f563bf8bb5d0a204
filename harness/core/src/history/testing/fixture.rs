//! Builds small histories by hand, and mutates them, for the tests of checkers.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

pub use crate::history::build::session;
use crate::{
    base::Nanos,
    history::{
        Class, Custom, CustomChange, Delivered, Event, Header, Operation, Outcome, Phase, ReadBack, ReadItem, Subject,
        build,
        synthetic::{Effect, OutageSpec, Script},
    },
    plan::{RecordedPlan, RecordedSystem},
};

/// Devices per user.
pub const DEVICES: u32 = 2;
/// When the load ends, in milliseconds.
pub const LOAD_END: u64 = 60_000;

/// The history of a correct publish/subscribe system with a few users.
pub struct Fixture {
    pub events: Vec<Event>,
    /// The current time.
    pub now: Nanos,
    sequences: BTreeMap<(u64, u32), u64>,
    pub next_id: u64,
}

impl Fixture {
    /// Creates a fixture with users `1..=user_count`, all connected.
    pub fn of(user_count: u64) -> Self {
        let mut fixture = Self {
            events: Vec::new(),
            now: Nanos::from_millis(1000),
            sequences: BTreeMap::new(),
            next_id: 1,
        };
        for (phase, ms) in [
            (Phase::Prepare, 0),
            (Phase::WarmUp, 100),
            (Phase::Steady, 200),
            (Phase::Drain, LOAD_END),
            (Phase::Fence, LOAD_END + 100),
            (Phase::ReadBack, LOAD_END + 200),
            (Phase::TearDown, LOAD_END + 900),
        ] {
            fixture.events.push(build::phase(ms, phase));
        }
        for user in 1..=user_count {
            for device in 1..=DEVICES {
                let connected = build::session_event(Nanos::from_millis(150), user, device, build::connected(1, 0));
                fixture.events.push(connected);
            }
        }
        fixture
    }

    /// Advances the time by 10 ms.
    pub fn tick(&mut self) -> Nanos {
        self.now = self.now.plus(Duration::from_millis(10));
        self.now
    }

    pub fn operation(&mut self, class: Class, user: u64, subject: Subject) -> Operation {
        let id = self.next_id;
        self.next_id += 1;
        let sent = self.tick();
        Operation {
            done: sent.plus(Duration::from_millis(2)),
            ..build::operation(id, class, session(user, 1), sent, subject)
        }
    }

    /// Returns the next sequence number of a device's stream.
    pub fn sequence(&mut self, user: u64, device: u32) -> u64 {
        let sequence = self.sequences.entry((user, device)).or_default();
        *sequence += 1;
        *sequence
    }

    fn deliver(&mut self, users: &BTreeSet<u64>, log: &str, found: &ReadItem) {
        for user in users {
            for device in 1..=DEVICES {
                let shown = Delivered {
                    at: self.now.plus(Duration::from_millis(5)),
                    system: "main".to_owned(),
                    session: session(*user, device),
                    user: *user,
                    device,
                    connection: 1,
                    incarnation: 1,
                    sequence: self.sequence(*user, device),
                    log: log.to_owned(),
                    position: found.position,
                    author: found.author,
                    item: found.item,
                    hash: found.hash,
                    repeated_on_wire: false,
                };
                self.events.push(Event::Delivered(shown));
            }
        }
    }

    /// Sends a direct message and returns its item id.
    pub fn send_direct(&mut self, author: u64, to: u64) -> u64 {
        let log = format!("c:{}", author * 100 + to);
        let found = self.put(author, &log, 1, false, &BTreeSet::from([author, to]));
        let item = found.item.unwrap_or_default();
        self.read_back(&log, vec![found], Vec::new());
        item
    }

    pub fn put(&mut self, author: u64, log: &str, position: u64, group: bool, recipients: &BTreeSet<u64>) -> ReadItem {
        let item = self.next_id;
        let found = ReadItem {
            position,
            author,
            item: Some(item),
            hash: item * 7,
        };
        let subject = Subject::Item {
            item,
            log: log.to_owned(),
            author,
            recipients: if group {
                Vec::new()
            } else {
                recipients.iter().copied().collect()
            },
            group,
            client_id: item,
            hash: found.hash,
            position: Some(position),
            repeated: Some(false),
        };
        let operation = self.operation(Class::Send, author, subject);
        self.events.push(Event::Op(operation));
        self.deliver(recipients, log, &found);
        found
    }

    pub fn read_back(&mut self, log: &str, items: Vec<ReadItem>, changes: Vec<Custom<dyn CustomChange>>) {
        let began = Nanos::from_millis(LOAD_END + 300);
        self.events.push(Event::Read(ReadBack {
            began,
            ended: began.plus(Duration::from_millis(1)),
            system: "main".to_owned(),
            log: log.to_owned(),
            complete: true,
            after: None,
            items,
            changes,
        }));
    }

    /// Ends the run with empty backlogs, and returns its events.
    pub fn finish(mut self) -> Vec<Event> {
        for (node, leader) in [("n1", true), ("n2", false)] {
            let status = build::status(|it| (it.leader, it.applied, it.digest) = (leader, 5, 77));
            let observed = build::observed(LOAD_END + 350, node, Some(status));
            self.events.push(Event::Observed(observed));
        }
        self.events
    }
}

pub fn header() -> Header {
    Header::new(RecordedPlan {
        systems: vec![RecordedSystem::new("main", "broker")],
        ..RecordedPlan::default()
    })
}

/// Returns a short run with outages that cause unknown outcomes, retries and a backlog.
pub fn script() -> Script {
    Script {
        users: 6,
        gap: Duration::from_millis(20),
        probe_gap: Duration::from_millis(200),
        outages: vec![
            OutageSpec::ms(4500, 7500, Effect::Stall),
            OutageSpec::ms(9000, 9400, Effect::Refuse),
        ],
        retries: 1,
        load_end: Nanos::from_millis(13_000),
        ..Script::default()
    }
}

pub fn delivered_mut(event: &mut Event) -> Option<&mut Delivered> {
    match event {
        Event::Delivered(shown) => Some(shown),
        _ => None,
    }
}

pub fn op_mut(event: &mut Event) -> Option<&mut Operation> {
    match event {
        Event::Op(op) => Some(op),
        _ => None,
    }
}

/// Returns the events of one variant, given a function such as [`op_mut`].
pub fn each<'a, T: 'a>(
    events: &'a mut [Event],
    select: fn(&mut Event) -> Option<&mut T>,
) -> impl Iterator<Item = &'a mut T> {
    events.iter_mut().filter_map(select)
}

pub fn read_mut(event: &mut Event) -> Option<&mut ReadBack> {
    match event {
        Event::Read(read) => Some(read),
        _ => None,
    }
}

pub fn fault_mut(event: &mut Event) -> Option<&mut crate::history::FaultEvent> {
    match event {
        Event::Fault(fault) => Some(fault),
        _ => None,
    }
}

/// Sets the backlog that every node reports.
pub fn set_backlog(events: &mut [Event], pending: u64) {
    for event in events {
        if let Event::Observed(observed) = event
            && let Some(status) = observed.status_mut()
        {
            status.backlog = pending;
        }
    }
}

pub fn apply_mutations(events: &mut Vec<Event>, mutations: &[(usize, u8, u64)]) {
    for (place, how, value) in mutations {
        if events.is_empty() {
            return;
        }
        let place = place % events.len();
        let time = if value % 3 == 0 { Nanos(u64::MAX) } else { Nanos(*value) };
        match (how % 6, &mut events[place]) {
            (0, _) => {
                events.remove(place);
            }
            (1, Event::Delivered(s)) => (s.at, s.sequence, s.position) = (time, *value, u64::MAX),
            (1, Event::Op(o)) => (o.done, o.sent) = (time, Nanos(u64::MAX - 1)),
            (1, Event::Fault(f)) => f.change = build::installed(time),
            (2, Event::Delivered(s)) => (s.item, s.user, s.device) = (Some(*value), *value, u32::MAX),
            (2, Event::Op(o)) => (o.intended, o.outcome) = (time, Outcome::Unknown),
            (2, Event::Fault(f)) => f.change = build::healed(time),
            (3, Event::Session(s)) => s.change = build::connected(9, u64::MAX),
            (3, Event::Read(r)) => (r.began, r.ended) = (time, Nanos(0)),
            (3, Event::Phase(p)) => p.at = time,
            (4, _) => {
                let event = events[place].clone();
                events.insert((place * 7) % events.len(), event);
            }
            (_, Event::Observed(o)) => (o.at, o.status) = (time, None),
            _ => events.truncate(events.len() * 3 / 4),
        }
    }
}
