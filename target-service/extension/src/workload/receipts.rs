//! The `receipt` load: users send delivery and read receipts for messages that they received. Some operations read the
//! conversation instead, and a few receipts claim positions that do not exist yet.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use firedrill_core::{
    base::{Nanos, lock},
    history::Subject,
};
use firedrill_workload::LoadSpec;

use super::{
    ChatState, class,
    generator::{Generator, Op},
    user_pool::{Actor, UserPool},
};
use crate::history::ChatSubject;

/// Percentage of operations that read the conversation.
const HISTORY_READ_PERCENT: usize = 20;
/// Percentage that claim a position beyond the one received.
const OVERCLAIM_PERCENT: usize = 8;
/// How far beyond it they claim.
const OVERCLAIM_BY: u64 = 1000;
/// Percentage that report only delivery.
const DELIVERED_PERCENT: usize = 22;

/// The highest delivered position, by user and conversation.
type Positions = BTreeMap<(usize, u64), u64>;

/// Tracks the positions delivered to each user, if a load needs them for receipts.
#[derive(Debug)]
pub(super) struct DeliveredPositions(Option<Mutex<Positions>>);

impl DeliveredPositions {
    /// Creates the tracker, which is enabled only if `loads` has a `receipt` load.
    pub(super) fn of_loads(loads: &[LoadSpec]) -> Self {
        let has_receipt_load = loads.iter().any(|load| load.class == class::RECEIPT);
        Self(has_receipt_load.then(Mutex::default))
    }

    pub(super) const fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    pub(super) fn record(&self, person: usize, conversation: u64, position: u64) {
        let Some(positions) = &self.0 else { return };
        let mut positions = lock(positions);
        let known = positions.entry((person, conversation)).or_default();
        *known = (*known).max(position);
    }

    fn of(&self, person: usize) -> Vec<(u64, u64)> {
        let Some(positions) = &self.0 else { return Vec::new() };
        let positions = lock(positions);
        let own = positions.range((person, 0)..=(person, u64::MAX));
        own.map(|((_, conversation), position)| (*conversation, *position))
            .collect()
    }
}

/// Generates the operations of a `receipt` load.
pub(super) struct ReceiptGenerator(UserPool);

impl ReceiptGenerator {
    pub(super) fn new(chat: &ChatState, load: usize) -> Self {
        Self(UserPool::of(chat, load))
    }

    /// Returns an actor, a conversation, and the highest position that the actor received in it. An actor who has
    /// received nothing gets a nonexistent conversation.
    fn draw(&mut self, chat: &ChatState) -> (Actor, u64, u64) {
        let actor = self.0.next(chat);
        let positions = chat.delivered_positions.of(actor.person);
        match positions.get(self.0.below(positions.len())) {
            Some((conversation, position)) => (actor, *conversation, *position),
            None => (actor, 0, 0),
        }
    }
}

impl Generator for ReceiptGenerator {
    fn next(&mut self, chat: &Arc<ChatState>, intended: Nanos) -> Op {
        let (actor, conversation, received) = self.draw(chat);
        let policy = self.0.policy.clone();
        let roll = self.0.below(100);
        if roll < HISTORY_READ_PERCENT {
            let shard = actor.client(chat).shard_of_conversation(conversation);
            let intent = actor.intent(chat, class::READ, shard, intended, Subject::Nothing);
            return Op::new(chat, intent, move |chat, intent| async move {
                actor.read_history(&chat, conversation, &intent, &policy).await;
            });
        }
        let (delivered, read) = match roll - HISTORY_READ_PERCENT {
            roll if roll < OVERCLAIM_PERCENT => (received + OVERCLAIM_BY, received + OVERCLAIM_BY),
            roll if roll < OVERCLAIM_PERCENT + DELIVERED_PERCENT => (received, 0),
            _ => (received, received),
        };
        let user = actor.user(chat);
        let subject = Subject::custom(ChatSubject::Receipt {
            log: format!("c:{conversation}"),
            user,
            delivered,
            read,
            marks: None,
        });
        let intent = actor.account_intent(chat, class::RECEIPT, intended, subject);
        Op::new(chat, intent, move |chat, intent| async move {
            let client = actor.client(&chat);
            let call = || client.send_receipt(actor.caller(&chat), conversation, (delivered, read), policy.timeout);
            // The engine records the response with the operation.
            drop(chat.plan.engine.perform(&intent, &policy, call).await);
        })
    }
}
