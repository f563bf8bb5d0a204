//! The `open` load: users open the app and get their conversation list, which may be stale. After the load, every user
//! opens it again until the list is up to date.

use std::{sync::Arc, time::Duration};

use firedrill_core::{base::Nanos, history::Subject};
use firedrill_workload::client::{AttemptResult, CallFailure};

use super::{
    ChatState, class,
    client::ConversationList,
    generator::{Generator, Op, run_bounded},
    listener::retry_if_session_ended,
    user_pool::{Actor, UserPool, all_users},
};
use crate::history::Answer;

/// Maximum number of users who open the app after the load.
const FINAL_OPENS_MAX: usize = 1000;
/// Concurrent opens after the load.
const FINAL_OPENS_CONCURRENCY: usize = 32;
/// Timeout for all opens after the load.
const FINAL_OPENS_TIMEOUT: Duration = Duration::from_secs(10);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// Generates the operations of an `open` load.
pub(super) struct OpenGenerator(UserPool);

impl OpenGenerator {
    pub(super) fn new(chat: &ChatState, load: usize) -> Self {
        Self(UserPool::of(chat, load))
    }
}

impl Generator for OpenGenerator {
    fn next(&mut self, chat: &Arc<ChatState>, intended: Nanos) -> Op {
        let (actor, policy) = (self.0.next(chat), self.0.policy.clone());
        let intent = actor.account_intent(chat, class::OPEN, intended, Subject::Nothing);
        Op::new(chat, intent, |chat, intent| async move {
            let began = chat.plan.engine.clock.now();
            let client = actor.client(&chat);
            // A restarting app retries once its device has logged in.
            let call = || async { retry_if_session_ended(client.open(actor.caller(&chat), policy.timeout).await) };
            // The engine has recorded the outcome.
            if let Ok(list) = chat.plan.engine.perform(&intent, &policy, call).await {
                actor.record_result(&chat, began, to_answer(list));
            }
        })
    }
}

fn to_answer(list: ConversationList) -> Answer {
    Answer::Threads {
        current: list.current,
        more: list.more,
        threads: list.threads,
    }
}

/// Opens the app once more for every user. Nothing is recorded for a user who gets no up-to-date list in time.
pub(super) async fn open_for_all_users(chat: &Arc<ChatState>) {
    let deadline = chat.plan.engine.clock.now().plus(FINAL_OPENS_TIMEOUT);
    let people = all_users(chat).into_iter().take(FINAL_OPENS_MAX);
    let tasks = people
        .map(|person| open_until_current(Arc::clone(chat), person, deadline))
        .collect();
    run_bounded(tasks, FINAL_OPENS_CONCURRENCY).await;
}

async fn open_until_current(chat: Arc<ChatState>, person: usize, deadline: Nanos) {
    let (chat, actor) = (&*chat, Actor::at_first_device(&chat, person));
    let client = actor.client(chat);
    let call = || async move {
        let attempt_result = client.open(actor.caller(chat), CALL_TIMEOUT).await;
        match &attempt_result.result {
            Ok(list) if !list.current => AttemptResult::failed(CallFailure::refused("not current")),
            _ => attempt_result,
        }
    };
    let began = chat.plan.engine.clock.now();
    if let Ok(list) = chat
        .retry_until(&format!("open {}", actor.user(chat)), deadline, call)
        .await
    {
        actor.record_result(chat, began, to_answer(list));
    }
}
