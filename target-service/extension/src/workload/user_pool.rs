//! Picks users of the `send` and `group` loads for the loads that create no users of their own.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use firedrill_core::{
    base::Nanos,
    history::{Class, Event, Subject},
};
use firedrill_workload::{
    RetryBudget,
    engine::{AttemptPolicy, Intent},
};
use rand::Rng as _;
use rand_chacha::ChaCha8Rng;

use super::{
    ChatState, class,
    client::{Caller, ChatClient},
    population::Population,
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
    slot: usize,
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
        let (spec, engine) = (&chat.plan.loads[number], &chat.plan.engine);
        let budget = RetryBudget::new(spec.retry, engine.clock.now());
        Self {
            users: all_users(chat),
            turn: 0,
            rng: engine.streams.stream(&format!("crowd {number}")),
            policy: AttemptPolicy {
                retry: spec.retry,
                timeout: Duration::from_millis(spec.op_timeout_ms),
                budget: Some(Arc::new(Mutex::new(budget))),
            },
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
        let bound = u64::try_from(bound.max(1)).unwrap_or(u64::MAX);
        usize::try_from(self.rng.next_u64() % bound).unwrap_or(0)
    }
}

impl Actor {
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

    pub(super) fn client(self, chat: &ChatState) -> &dyn ChatClient {
        &*chat.plan.groups[chat.population.users[self.person].group].client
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
            session: Population::session_number(self.slot),
            class,
            shard,
            groups: chat.plan.groups[chat.population.users[self.person].group]
                .labels
                .clone(),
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
            session: Population::session_number(self.slot),
            user: caller.user,
            device: caller.device,
            answer,
        }));
    }
}
