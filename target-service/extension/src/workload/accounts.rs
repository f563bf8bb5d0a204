//! The calls that create accounts and sessions, and the retry policy of setup calls.

use std::time::Duration;

use firedrill_core::{
    base::{HumanDuration, Nanos},
    history::{Class, Subject},
};
use firedrill_workload::{
    RetrySpec,
    client::CallFailure,
    engine::{AttemptPolicy, Intent},
};

use super::{
    ChatPlan, ChatState, class,
    client::{Account, OpenedSession},
    user_pool::Actor,
};
use crate::history::ChatSubject;

/// Concurrent sign-ups.
pub(super) const SIGN_UP_CONCURRENCY: usize = 32;

/// Returns a persistent retry policy for operations that the run depends on. Its 30 attempts take about half a minute.
pub(super) fn setup_policy(timeout: Duration) -> AttemptPolicy {
    AttemptPolicy {
        retry: RetrySpec {
            attempts: 30,
            base: Some(HumanDuration::from_millis(50)),
            cap: Some(HumanDuration::from_millis(2000)),
            ..RetrySpec::default()
        },
        timeout,
        budget: None,
    }
}

/// Signs up one phone number. A registered number keeps its account.
pub(super) async fn sign_up_one(
    plan: &ChatPlan,
    group: usize,
    phone: String,
    policy: &AttemptPolicy,
) -> Result<Account, CallFailure> {
    let engine = &plan.engine;
    let intent = sign_up_intent(plan, group, &phone, 0, engine.clock.now());
    let group = &plan.groups[group];
    let call = || group.client.sign_up(&phone, policy.timeout);
    engine.perform(&intent, policy, call).await
}

/// Builds the intent to sign up `phone` from client group `group`. Session 0 marks the load's own users.
pub(super) fn sign_up_intent(plan: &ChatPlan, group: usize, phone: &str, session: u64, intended: Nanos) -> Intent {
    let group = &plan.groups[group];
    Intent {
        id: plan.engine.next_id(),
        session,
        class: class::SIGN_UP,
        shard: group.client.shard_of_phone(phone),
        groups: group.labels.clone(),
        probe: false,
        intended,
        subject: Subject::custom(ChatSubject::Account {
            phone: phone.to_owned(),
            user: None,
            created: None,
        }),
    }
}

/// Logs in one device, with persistent retries.
pub(super) async fn log_in(chat: &ChatState, slot: usize, intended: Nanos) -> Result<OpenedSession, CallFailure> {
    let engine = &chat.plan.engine;
    let (actor, device) = (Actor::at_slot(chat, slot), &chat.population.slots[slot]);
    let user = actor.user(chat);
    let subject = Subject::Device {
        user,
        device: device.device,
        session: None,
    };
    let intent = actor.account_intent(chat, Class::LogIn, intended, subject);
    let nonce = device.next_nonce(chat.salt);
    let policy = setup_policy(Duration::from_secs(3));
    let client = actor.client(chat);
    let call = || client.open_session(user, device.device, nonce, policy.timeout);
    let opened = engine.perform(&intent, &policy, call).await?;
    device.set_session(opened.session);
    Ok(opened)
}
