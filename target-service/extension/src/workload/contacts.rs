//! The `contacts` load: users import phone numbers into their address books and list their contacts.
//!
//! An address book holds numbers of other users of the load, and some unregistered ones that a sign-up load may
//! register during the run. Imports overlap with earlier ones.

use std::{ops::Range, sync::Arc, time::Duration};

use firedrill_core::{base::Nanos, history::Subject};
use firedrill_workload::engine::AttemptPolicy;
use rand_chacha::ChaCha8Rng;

use super::{
    ChatState, class,
    generator::{Generator, Op, below, policy, run_bounded},
    loads::{ContactsEntry, settings_of},
    sign_up,
    user_pool::Actor,
};
use crate::history::{Answer, ChatSubject};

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
    spec: ContactsEntry,
    policy: AttemptPolicy,
    rng: ChaCha8Rng,
}

impl ContactsGenerator {
    pub(super) fn new(chat: &ChatState, load: usize) -> Option<Self> {
        Some(Self {
            people: chat.ranges[load].clone(),
            spec: settings_of(&chat.plan.loads[load])?,
            policy: policy(chat, load),
            rng: chat.plan.engine.streams.stream(&format!("contacts {load}")),
        })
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
        let actor = Actor::at_any_device(chat, person, &mut self.rng);
        let adds = below(&mut self.rng, 100) < self.spec.import_percent as usize;
        let policy = self.policy.clone();
        if !adds {
            let intent = actor.account_intent(chat, class::CONTACTS, intended, Subject::Nothing);
            return Op::new(chat, intent, move |chat, intent| async move {
                let began = chat.plan.engine.clock.now();
                let call = || actor.client(&chat).contacts(actor.caller(&chat), policy.timeout);
                if let Ok(contacts) = chat.plan.engine.perform(&intent, &policy, call).await {
                    actor.record_result(&chat, began, Answer::Contacts { contacts });
                }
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
        let intent = actor.account_intent(chat, class::CONTACTS, intended, subject);
        Op::new(chat, intent, move |chat, intent| async move {
            let client = actor.client(&chat);
            let call = || client.import_contacts(actor.caller(&chat), &phones, policy.timeout);
            drop(chat.plan.engine.perform(&intent, &policy, call).await);
        })
    }
}

/// Lists every user's contacts once more, after the load and before the fence. A listing that times out is not
/// recorded.
pub(super) async fn list_all_contacts(chat: &Arc<ChatState>) {
    let deadline = chat.plan.engine.clock.now().plus(FINAL_LISTS_TIMEOUT);
    let loads = (0..chat.ranges.len()).filter(|load| chat.plan.loads[*load].class == class::CONTACTS);
    let list = |person| {
        let chat = Arc::clone(chat);
        async move {
            let (actor, began) = (Actor::at_first_device(&chat, person), chat.plan.engine.clock.now());
            let call = || actor.client(&chat).contacts(actor.caller(&chat), LIST_TIMEOUT);
            if let Ok(contacts) = chat.retry_until(&format!("contacts of {person}"), deadline, call).await {
                actor.record_result(&chat, began, Answer::Contacts { contacts });
            }
        }
    };
    let tasks = loads.flat_map(|load| chat.ranges[load].clone()).map(list).collect();
    run_bounded(tasks, LIST_CONCURRENCY).await;
}
