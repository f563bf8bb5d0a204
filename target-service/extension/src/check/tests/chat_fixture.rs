//! Builds the history of a correct chat service with a few users and two devices each, for tests to mutate.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{Deref, DerefMut},
    time::Duration,
};

use firedrill_analysis::checks::{Finding, all, evaluate};
use firedrill_core::{
    base::Nanos,
    history::{
        Event, Header, Notification, ReadItem, SessionChange, SessionEvent, Subject,
        fixture::{DEVICES, Fixture},
    },
};

use crate::{
    history::{Answer, ChangeKind, ChatSubject, GroupChange, Notice, QueryResult},
    workload::class,
};

pub(super) use firedrill_core::history::fixture::{LOAD_END, session};

/// The log of the fixture's only group.
pub(super) const GROUP: &str = "c:900";

pub(super) struct ChatFixture {
    pub(super) base: Fixture,
    members: BTreeSet<u64>,
    /// The position at which each member joined.
    joined: BTreeMap<u64, u64>,
    position: u64,
    items: Vec<ReadItem>,
    changes: Vec<GroupChange>,
}

impl Deref for ChatFixture {
    type Target = Fixture;

    fn deref(&self) -> &Fixture {
        &self.base
    }
}

impl DerefMut for ChatFixture {
    fn deref_mut(&mut self) -> &mut Fixture {
        &mut self.base
    }
}

impl ChatFixture {
    /// Creates a fixture with users `1..=user_count`, all connected.
    pub(super) fn of(user_count: u64) -> Self {
        Self {
            base: Fixture::of(user_count),
            members: BTreeSet::new(),
            joined: BTreeMap::new(),
            position: 0,
            items: Vec::new(),
            changes: Vec::new(),
        }
    }

    /// Sends a notification to every device of `users`.
    pub(super) fn notice(&mut self, users: &BTreeSet<u64>, notice: &Notice) {
        for user in users {
            for device in 1..=DEVICES {
                let noticed = Notification {
                    at: self.now.plus(Duration::from_millis(5)),
                    system: "main".to_owned(),
                    session: session(*user, device),
                    user: *user,
                    device,
                    connection: 1,
                    incarnation: 1,
                    sequence: self.sequence(*user, device),
                    repeated_on_wire: false,
                    notice: notice.clone().into(),
                };
                self.events.push(Event::Notification(noticed));
            }
        }
    }

    /// Changes the group's membership and returns the position of the change.
    pub(super) fn change(&mut self, kind: ChangeKind, actor: u64, users: &[u64]) -> u64 {
        self.position += 1;
        let affected: BTreeSet<u64> = match kind {
            ChangeKind::Create => users.iter().copied().chain([actor]).collect(),
            ChangeKind::Join | ChangeKind::Leave => BTreeSet::from([actor]),
            ChangeKind::Add | ChangeKind::Remove => users.iter().copied().collect(),
        };
        let recipients = &self.members | &affected;
        if kind.adds_members() {
            self.members.extend(&affected);
            self.joined.extend(affected.iter().map(|user| (*user, self.position)));
        } else {
            self.members.retain(|user| !affected.contains(user));
        }
        let client_id = self.next_id;
        let subject = Subject::custom(ChatSubject::Change {
            log: GROUP.to_owned(),
            change: kind,
            actor,
            users: users.to_vec(),
            client_id,
            position: Some(self.position),
            members: Some(self.members.len() as u64),
        });
        let operation = self.operation(class::GROUP, actor, subject);
        self.events.push(Event::Op(operation));
        let change = GroupChange {
            position: self.position,
            kind,
            actor,
            client_id,
            users: affected.into_iter().collect(),
        };
        self.changes.push(change.clone());
        let log = GROUP.to_owned();
        self.notice(&recipients, &Notice::Change { log, change });
        self.position
    }

    /// Sends a message to the group and returns its item id.
    pub(super) fn send_to_group(&mut self, author: u64) -> u64 {
        self.position += 1;
        let (position, recipients) = (self.position, self.members.clone());
        let found = self.put(author, GROUP, position, true, &recipients);
        let item = found.item.unwrap_or_default();
        self.items.push(found);
        item
    }

    /// Records that a member reads the group from the position at which it joined.
    pub(super) fn read_group(&mut self, user: u64) {
        let from = self.joined[&user];
        let began = self.tick();
        let answer = Answer::Log {
            log: GROUP.to_owned(),
            last_position: self.position,
            items: self.items.iter().filter(|it| it.position >= from).cloned().collect(),
            changes: self.changes.iter().filter(|it| it.position >= from).cloned().collect(),
        };
        self.record_query(user, began, answer);
    }

    /// Records a change of a device's session at `ms`.
    pub(super) fn change_session(&mut self, (user, device): (u64, u32), ms: u64, change: SessionChange) {
        self.events.push(Event::Session(SessionEvent {
            at: Nanos::from_millis(ms),
            system: "main".to_owned(),
            session: session(user, device),
            user,
            device,
            change,
        }));
    }

    /// Records `answer` as the result of a query that `user` started at `began`.
    pub(super) fn record_query(&mut self, user: u64, began: Nanos, answer: Answer) {
        self.events.push(Event::custom(QueryResult {
            began,
            ended: began.plus(Duration::from_millis(2)),
            system: "main".to_owned(),
            session: session(user, 1),
            user,
            device: 1,
            answer,
        }));
    }

    /// Ends the run with a final read of the group and empty backlogs, and returns its events.
    pub(super) fn finish(mut self) -> Vec<Event> {
        let changes = self.changes.into_iter().map(Into::into).collect();
        self.base.read_back(GROUP, self.items, changes);
        self.base.finish()
    }
}

pub(super) fn header() -> Header {
    let mut header = firedrill_core::history::fixture::header();
    header.plan.systems[0].kind = "messaging".to_owned();
    header
}

/// Runs every check on the events of a fixture.
pub(super) fn run_checks(events: Vec<Event>) -> BTreeMap<&'static str, Finding> {
    evaluate(header(), events, all())
        .into_iter()
        .map(|f| (f.name, f))
        .collect()
}
