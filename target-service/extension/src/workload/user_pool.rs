//! Picks users of the `send` and `group` loads for the loads that create no users of their own.

use firedrill_core::{
    base::Nanos,
    history::{Class, Event, SessionChange, Subject},
};
use firedrill_proto::chat::v1::Caller;
use firedrill_workload::{
    client::AttemptResult,
    engine::{AttemptPolicy, Intent},
    messaging::session_number,
};
use rand_chacha::ChaCha8Rng;

use super::{
    ChatState, class,
    client::ChatClient,
    generator::{below, policy},
    listener::needs_new_session,
};
use crate::history::{Answer, QueryResult};

/// Returns whether a load of this class creates users for other loads to reuse.
pub(super) fn creates_users(class: Class) -> bool {
    matches!(class, Class::Send | class::GROUP)
}

/// Returns whether a load of this class reuses the users of other loads.
pub(super) fn reuses_users(class: Class) -> bool {
    matches!(class, class::OPEN | class::RECEIPT | class::PRESENCE)
}

/// Cycles through the users of the `send` and `group` loads.
#[derive(Debug)]
pub(super) struct UserPool {
    users: Vec<usize>,
    turn: usize,
    rng: ChaCha8Rng,
    pub(super) policy: AttemptPolicy,
}

/// A user acting from one of their devices.
#[derive(Clone, Copy, Debug)]
pub(super) struct Actor {
    pub(super) person: usize,
    pub(super) slot: usize,
}

/// Returns the users of all `send` and `group` loads.
pub(super) fn all_users(chat: &ChatState) -> Vec<usize> {
    let loads = chat.ranges.iter().zip(&chat.plan.loads);
    let writing = loads.filter(|(_, load)| creates_users(load.class));
    writing.flat_map(|(users, _)| users.clone()).collect()
}

impl UserPool {
    /// Creates the pool for load `number`. The loads must already be prepared.
    pub(super) fn of(chat: &ChatState, number: usize) -> Self {
        Self {
            users: all_users(chat),
            turn: 0,
            rng: chat.plan.engine.streams.stream(&format!("crowd {number}")),
            policy: policy(chat, number),
        }
    }

    /// Returns the next actor: users in turn, with the next device in each round.
    pub(super) fn next(&mut self, chat: &ChatState) -> Actor {
        let (round, index) = (self.turn / self.users.len(), self.turn % self.users.len());
        self.turn += 1;
        let person = self.users[index];
        let profile = &chat.population.users[person];
        let slot = profile.first_slot + round % profile.devices as usize;
        Actor { person, slot }
    }

    /// Returns a random user.
    pub(super) fn random_user(&mut self) -> usize {
        let at = self.below(self.users.len());
        self.users[at]
    }

    /// Returns a random number below `bound`, or 0 if `bound` is 0.
    pub(super) fn below(&mut self, bound: usize) -> usize {
        below(&mut self.rng, bound)
    }
}

impl Actor {
    pub(super) fn at_slot(chat: &ChatState, slot: usize) -> Self {
        let person = chat.population.slots[slot].person;
        Self { person, slot }
    }

    /// Returns the actor for a random device of a user.
    pub(super) fn at_any_device(chat: &ChatState, person: usize, rng: &mut ChaCha8Rng) -> Self {
        let user = &chat.population.users[person];
        Self::at_slot(chat, user.first_slot + below(rng, user.devices as usize))
    }

    pub(super) fn group(self, chat: &ChatState) -> &super::ClientGroup {
        &chat.plan.groups[chat.population.users[self.person].group]
    }

    /// Builds the intent for an operation on the shard of the actor's account.
    pub(super) fn account_intent(self, chat: &ChatState, class: Class, intended: Nanos, subject: Subject) -> Intent {
        let shard = self.client(chat).shard_of_user(self.user(chat));
        self.intent(chat, class, shard, intended, subject)
    }

    /// Reads a conversation's first page, and records it.
    pub(super) async fn read_history(
        self,
        chat: &ChatState,
        conversation: u64,
        intent: &Intent,
        policy: &AttemptPolicy,
    ) {
        let began = chat.plan.engine.clock.now();
        let call = || {
            self.client(chat)
                .first_page(self.caller(chat), conversation, policy.timeout)
        };
        if let Ok(page) = chat.plan.engine.perform(intent, policy, call).await {
            let answer = Answer::Log {
                log: format!("c:{conversation}"),
                last_position: page.last_position,
                items: page.items,
                changes: page.changes,
            };
            self.record_result(chat, began, answer);
        }
    }

    /// Records a change of the device's session.
    pub(super) fn record_session(self, chat: &ChatState, change: SessionChange) {
        let Caller { user, device, .. } = self.caller(chat);
        chat.plan.traffic.record_session(self.slot, (user, device), change);
    }

    /// Returns the actor for a user's first device.
    pub(super) fn at_first_device(chat: &ChatState, person: usize) -> Self {
        let slot = chat.population.users[person].first_slot;
        Self { person, slot }
    }

    pub(super) fn user(self, chat: &ChatState) -> u64 {
        chat.population.users[self.person].user
    }

    /// Returns the actor's identity with the device's current session.
    pub(super) fn caller(self, chat: &ChatState) -> Caller {
        let device = &chat.population.slots[self.slot];
        Caller {
            user: self.user(chat),
            device: device.device,
            session: device.session(),
        }
    }

    /// Makes a probe's call, and makes it again if the device's own login replaced the session in the meantime. That
    /// refusal is not a failure of the service, and the engine never retries a probe.
    pub(super) async fn probe<T, F>(self, chat: &ChatState, call: impl Fn(Caller) -> F) -> AttemptResult<T>
    where
        F: Future<Output = AttemptResult<T>>,
    {
        let caller = self.caller(chat);
        let first = call(caller).await;
        let current = self.caller(chat);
        match &first.result {
            Err(failure) if needs_new_session(failure) && current != caller => call(current).await,
            _ => first,
        }
    }

    pub(super) fn client(self, chat: &ChatState) -> &dyn ChatClient {
        &*self.group(chat).client
    }

    /// Builds the intent for an operation by this actor.
    pub(super) fn intent(
        self,
        chat: &ChatState,
        class: Class,
        shard: String,
        intended: Nanos,
        subject: Subject,
    ) -> Intent {
        Intent {
            id: chat.plan.engine.next_id(),
            session: session_number(self.slot),
            class,
            shard,
            groups: self.group(chat).labels.clone(),
            probe: false,
            intended,
            subject,
        }
    }

    /// Records the `answer` to a query that started at `began`.
    pub(super) fn record_result(self, chat: &ChatState, began: Nanos, answer: Answer) {
        let (engine, caller) = (&chat.plan.engine, self.caller(chat));
        engine.recorder.record(Event::custom(QueryResult {
            began,
            ended: engine.clock.now(),
            system: engine.system.clone(),
            session: session_number(self.slot),
            user: caller.user,
            device: caller.device,
            answer,
        }));
    }
}
