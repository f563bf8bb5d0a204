//! The `contacts` load: users import phone numbers into their address books and list their contacts.
//!
//! An address book holds numbers of other users of the load, and some unregistered ones that a sign-up load may
//! register during the run. Imports overlap with earlier ones.

use std::{ops::Range, sync::Arc, time::Duration};

use firedrill_core::{
    base::Nanos,
    history::{Event, Subject},
};
use firedrill_workload::engine::{AttemptPolicy, Intent};
use rand_chacha::ChaCha8Rng;
use tokio::task::JoinSet;

use super::{
    ChatState, class,
    client::Caller,
    generator::{Generator, Op, below, policy},
    population::Population,
    sign_up,
    spec::{ActivitySpec, ContactsSpec},
};
use crate::history::{Answer, ChatSubject, QueryResult};

/// One in this many address book entries is unregistered when the load starts.
const UNKNOWN_ONE_IN: usize = 4;
/// Total number of distinct unregistered phone numbers in address books.
const UNREGISTERED_COUNT: usize = 64;
/// Phone numbers per import.
const BATCH: usize = 6;
/// Concurrent contact listings after the load.
const LIST_CONCURRENCY: usize = 8;
/// Timeout for all listings after the load.
const FINAL_LISTS_TIMEOUT: Duration = Duration::from_secs(10);
const LIST_TIMEOUT: Duration = Duration::from_secs(3);

/// Generates the operations of a `contacts` load.
pub(super) struct ContactsGenerator {
    people: Range<usize>,
    spec: ContactsSpec,
    policy: AttemptPolicy,
    rng: ChaCha8Rng,
}

impl ContactsGenerator {
    pub(super) fn new(chat: &ChatState, load: usize) -> Self {
        Self {
            people: chat.ranges[load].clone(),
            spec: spec_of(chat, load).unwrap_or_default(),
            policy: policy(chat, load),
            rng: chat.plan.engine.streams.stream(&format!("contacts {load}")),
        }
    }
}

fn spec_of(chat: &ChatState, load: usize) -> Option<ContactsSpec> {
    match &chat.plan.settings[load].activity {
        Some(ActivitySpec::Contacts(spec)) => Some(*spec),
        _ => None,
    }
}

/// Returns entry `at` of the address book of `person`: a subsequent user's number, or an unregistered one.
fn entry(chat: &ChatState, people: &Range<usize>, person: usize, at: usize) -> String {
    if at % UNKNOWN_ONE_IN == UNKNOWN_ONE_IN - 1 {
        let signing_up = |load: &firedrill_workload::LoadSpec| load.class == class::SIGN_UP;
        let load = chat
            .plan
            .loads
            .iter()
            .position(signing_up)
            .unwrap_or(chat.plan.loads.len());
        return sign_up::phone(&chat.plan, load, (person * 7 + at) % UNREGISTERED_COUNT);
    }
    let offset = (person - people.start + 1 + at) % people.len();
    chat.population.users[people.start + offset].phone.clone()
}

impl Generator for ContactsGenerator {
    fn next(&mut self, chat: &Arc<ChatState>, intended: Nanos) -> Op {
        let person = self.people.start + below(&mut self.rng, self.people.len());
        let slot = chat.population.users[person].first_slot
            + below(&mut self.rng, chat.population.users[person].devices as usize);
        let adds = below(&mut self.rng, 100) < self.spec.import_percent as usize;
        let policy = self.policy.clone();
        if !adds {
            let intent = new_intent(chat, slot, Subject::Nothing, intended);
            return Op::new(chat, intent, move |chat, intent| async move {
                list_contacts(&chat, slot, &intent, &policy).await;
            });
        }
        let book = self.spec.book as usize;
        let from = below(&mut self.rng, book);
        let phones: Vec<String> = (from..from + BATCH.min(book))
            .map(|at| entry(chat, &self.people, person, at % book))
            .collect();
        let subject = Subject::custom(ChatSubject::Import {
            user: chat.population.users[person].user,
            phones: phones.clone(),
            added: None,
        });
        let intent = new_intent(chat, slot, subject, intended);
        Op::new(chat, intent, move |chat, intent| async move {
            let client = &chat.plan.groups[chat.population.users[person].group].client;
            let call = || client.import_contacts(caller(&chat, slot), &phones, policy.timeout);
            drop(chat.plan.engine.perform(&intent, &policy, call).await);
        })
    }
}

fn new_intent(chat: &ChatState, slot: usize, subject: Subject, intended: Nanos) -> Intent {
    let person = &chat.population.users[chat.population.slots[slot].person];
    let group = &chat.plan.groups[person.group];
    Intent {
        id: chat.plan.engine.next_id(),
        session: Population::session_number(slot),
        class: class::CONTACTS,
        shard: group.client.shard_of_user(person.user),
        groups: group.labels.clone(),
        probe: false,
        intended,
        subject,
    }
}

/// Returns the device's identity with its current session, which changes on each login.
fn caller(chat: &ChatState, slot: usize) -> Caller {
    let device = &chat.population.slots[slot];
    Caller {
        user: chat.population.users[device.person].user,
        device: device.device,
        session: device.session(),
    }
}

async fn list_contacts(chat: &ChatState, slot: usize, intent: &Intent, policy: &AttemptPolicy) {
    let engine = &chat.plan.engine;
    let person = &chat.population.users[chat.population.slots[slot].person];
    let client = &chat.plan.groups[person.group].client;
    let began = engine.clock.now();
    let call = || client.contacts(caller(chat, slot), policy.timeout);
    if let Ok(contacts) = engine.perform(intent, policy, call).await {
        record_result(chat, slot, began, Answer::Contacts { contacts });
    }
}

fn record_result(chat: &ChatState, slot: usize, began: Nanos, answer: Answer) {
    let engine = &chat.plan.engine;
    let Caller { user, device, .. } = caller(chat, slot);
    engine.recorder.record(Event::custom(QueryResult {
        began,
        ended: engine.clock.now(),
        system: engine.system.clone(),
        session: Population::session_number(slot),
        user,
        device,
        answer,
    }));
}

/// Lists every user's contacts once more, after the load and before the fence. A listing that times out is not
/// recorded.
pub(super) async fn list_all_contacts(chat: &Arc<ChatState>) {
    let deadline = chat.plan.engine.clock.now().plus(FINAL_LISTS_TIMEOUT);
    let loads = (0..chat.ranges.len()).filter(|load| spec_of(chat, *load).is_some());
    let people: Vec<usize> = loads.flat_map(|load| chat.ranges[load].clone()).collect();
    let mut waiting = people.into_iter();
    let mut tasks = JoinSet::new();
    loop {
        while tasks.len() < LIST_CONCURRENCY
            && let Some(person) = waiting.next()
        {
            let (chat, slot) = (Arc::clone(chat), chat.population.users[person].first_slot);
            tasks.spawn(async move {
                let client = &chat.plan.groups[chat.population.users[person].group].client;
                let began = chat.plan.engine.clock.now();
                let call = || client.contacts(caller(&chat, slot), LIST_TIMEOUT);
                let name = format!("contacts of {person}");
                if let Ok(contacts) = chat.retry_until(&name, deadline, call).await {
                    record_result(&chat, slot, began, Answer::Contacts { contacts });
                }
            });
        }
        if tasks.join_next().await.is_none() {
            return;
        }
    }
}
