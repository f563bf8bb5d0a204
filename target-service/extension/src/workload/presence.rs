//! The `presence` load: users query which devices of other users are online.

use std::sync::Arc;

use firedrill_core::{base::Nanos, history::Subject};

use super::{
    ChatState, class,
    generator::{Generator, Op},
    listener::retry_if_session_ended,
    user_pool::UserPool,
};
use crate::history::Answer;

/// Generates the operations of a `presence` load.
pub(super) struct PresenceGenerator(UserPool);

impl PresenceGenerator {
    pub(super) fn new(chat: &ChatState, load: usize) -> Self {
        Self(UserPool::of(chat, load))
    }
}

impl Generator for PresenceGenerator {
    fn next(&mut self, chat: &Arc<ChatState>, intended: Nanos) -> Op {
        let (actor, policy) = (self.0.next(chat), self.0.policy.clone());
        let target = chat.population.users[self.0.random_user()].user;
        let shard = actor.client(chat).shard_of_user(target);
        let intent = actor.intent(chat, class::PRESENCE, shard, intended, Subject::Nothing);
        Op::new(chat, intent, move |chat, intent| async move {
            let began = chat.plan.engine.clock.now();
            let client = actor.client(&chat);
            let call =
                || async { retry_if_session_ended(client.presence(actor.caller(&chat), target, policy.timeout).await) };
            // The engine has recorded the outcome.
            if let Ok(devices) = chat.plan.engine.perform(&intent, &policy, call).await {
                actor.record_result(&chat, began, Answer::Presence { user: target, devices });
            }
        })
    }
}
