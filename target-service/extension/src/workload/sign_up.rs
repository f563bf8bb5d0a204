//! The `sign_up` load: sign-ups with new phone numbers, with registered ones, and with one number from two clients
//! concurrently.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use firedrill_core::base::{Nanos, lock};
use firedrill_workload::engine::{AttemptPolicy, Intent};
use rand_chacha::ChaCha8Rng;

use super::{
    ChatPlan, ChatState,
    accounts::sign_up_intent,
    affinity,
    generator::{Generator, Op, below, policy},
    loads::{SignUpEntry, settings_of},
};
use crate::history::ChatSubject;

/// Maximum distinct phone numbers per load; after that they are reused.
const NUMBERS_MAX: usize = 100_000;
/// First session number for sign-ups, above those of devices. Each sign-up has its own session.
pub(super) const SESSIONS_FROM: u64 = 1 << 40;

/// Every phone number whose sign-up was attempted, with its client group.
#[derive(Debug, Default)]
pub(super) struct Newcomers(Mutex<BTreeMap<String, usize>>);

impl Newcomers {
    /// Returns the client group and phone number of each.
    pub(super) fn all(&self) -> Vec<(usize, String)> {
        let numbers = lock(&self.0);
        numbers.iter().map(|(phone, group)| (*group, phone.clone())).collect()
    }

    pub(super) fn insert(&self, phone: &str, group: usize) {
        lock(&self.0).entry(phone.to_owned()).or_insert(group);
    }
}

/// Returns phone number `number` of load `load`. It differs from those of all existing users.
pub(super) fn phone(plan: &ChatPlan, load: usize, number: usize) -> String {
    let (system, suffix) = (plan.number, &plan.phone_suffix);
    let group = &plan.groups[number % plan.groups.len()];
    affinity::phone(group, format!("+998{system:03}{load:02}{number:05}{suffix}"))
}

/// Generates the operations of a `sign_up` load.
pub(super) struct SignUpGenerator {
    load: usize,
    spec: SignUpEntry,
    policy: AttemptPolicy,
    /// How many phone numbers have been used.
    used: usize,
    turn: u64,
    rng: ChaCha8Rng,
}

impl SignUpGenerator {
    pub(super) fn new(chat: &ChatState, load: usize) -> Option<Self> {
        Some(Self {
            load,
            spec: settings_of(&chat.plan.loads[load])?,
            policy: policy(chat, load),
            used: 0,
            turn: 0,
            rng: chat.plan.engine.streams.stream(&format!("sign-ups {load}")),
        })
    }

    /// Returns the index of the next phone number to sign up.
    fn draw(&mut self) -> usize {
        let again = self.used > 0 && below(&mut self.rng, 100) < self.spec.again_percent as usize;
        if again || self.used >= NUMBERS_MAX {
            return below(&mut self.rng, self.used);
        }
        self.used += 1;
        self.used - 1
    }
}

impl Generator for SignUpGenerator {
    fn next(&mut self, chat: &Arc<ChatState>, intended: Nanos) -> Op {
        let number = self.draw();
        let twice = below(&mut self.rng, 100) < self.spec.at_once_percent as usize;
        let phone = phone(&chat.plan, self.load, number);
        let group = number % chat.plan.groups.len();
        let session = SESSIONS_FROM + ((self.load as u64) << 32) + self.turn * 2;
        self.turn += 1;
        let intent = sign_up_intent(&chat.plan, group, &phone, session, intended);
        let policy = self.policy.clone();
        Op::new(chat, intent, move |chat, intent| async move {
            chat.newcomers.insert(&phone, group);
            let first = sign_up(&chat, group, &intent, &policy);
            if !twice {
                return first.await;
            }
            // With zone affinity, both requests come from the user's own group.
            let second_group = if affinity::is_disabled(&chat.plan.groups) {
                (group + 1) % chat.plan.groups.len()
            } else {
                group
            };
            let second = sign_up_intent(&chat.plan, second_group, &phone, session + 1, intended);
            tokio::join!(first, sign_up(&chat, second_group, &second, &policy));
        })
    }
}

/// Performs a sign-up. The engine records the outcome.
pub(super) async fn sign_up(chat: &ChatState, group: usize, intent: &Intent, policy: &AttemptPolicy) {
    let Some(ChatSubject::Account { phone, .. }) = intent.subject.get() else {
        return;
    };
    let client = &chat.plan.groups[group].client;
    let call = || client.sign_up(phone, policy.timeout);
    drop(chat.plan.engine.perform(intent, policy, call).await);
}
