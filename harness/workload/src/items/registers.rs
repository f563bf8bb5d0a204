//! Generates the operations of a `register` load, and reads each key at the end.

use std::sync::Arc;

use firedrill_core::{
    base::lock,
    history::{ErrorCode, Event, FinalValue, RegisterCall, RegisterOperation, RegisterReply, Subject},
};
use rand::RngExt as _;
use rand_chacha::ChaCha8Rng;
use tokio::task::JoinSet;

use super::{CALL_TIMEOUT, READ_CONCURRENCY, Shared};
use crate::{ReadMode, RegisterSettings, Route, client::RegisterRequest, engine::Response};

impl Response for RegisterReply {
    fn update_subject(&self, subject: &mut Subject) {
        if let Some(operation) = subject.get_mut::<RegisterOperation>() {
            operation.reply = Some(*self);
        }
    }
}

/// The requests of one schedule. They depend only on the seed, never on answers.
pub(super) struct Registers {
    settings: RegisterSettings,
    prefix: String,
    rng: ChaCha8Rng,
    in_use: Vec<Key>,
    created: u64,
}

#[derive(Clone, Default)]
struct Key {
    name: String,
    operations_left: u32,
    /// What it holds if every write has succeeded, and what it held before.
    values: [Option<u64>; 2],
}

impl Registers {
    pub(super) fn new(settings: RegisterSettings, prefix: String, rng: ChaCha8Rng) -> Self {
        Self {
            settings,
            prefix,
            rng,
            in_use: vec![Key::default(); settings.keys.max(1) as usize],
            created: 0,
        }
    }

    /// Returns the next request. If that writes, it writes `value`.
    pub(super) fn next(&mut self, shared: &Shared, value: u64) -> RegisterRequest {
        let slot = self.rng.random_range(0..self.in_use.len());
        let key = &mut self.in_use[slot];
        if key.operations_left == 0 {
            self.created += 1;
            *key = Key {
                name: format!("{}{}", self.prefix, self.created),
                operations_left: self.settings.operations_per_key.max(1),
                values: [None; 2],
            };
            lock(&shared.register_keys).push(key.name.clone());
        }
        key.operations_left -= 1;
        let (call, should_write) = match (self.rng.random_range(0..12), key.values) {
            (0..6, _) => (RegisterCall::Read, false),
            (6, [_, Some(outdated)]) => (RegisterCall::CompareAndSet(outdated, value), false),
            (6..9, [Some(current), _]) => (RegisterCall::CompareAndSet(current, value), true),
            _ => (RegisterCall::Write(value), true),
        };
        if should_write {
            key.values = [Some(value), key.values[0]];
        }
        RegisterRequest {
            key: key.name.clone(),
            call,
            mode: self.settings.reads,
        }
    }
}

/// Reads every key that was used. Each reader stops at its first failure, which the check reports.
pub(super) async fn read_all(shared: &Arc<Shared>) {
    let readers = (0..READ_CONCURRENCY).map(|_| {
        let shared = Arc::clone(shared);
        async move { while read_next(&shared).await.is_some() {} }
    });
    JoinSet::from_iter(readers).join_all().await;
}

async fn read_next(shared: &Shared) -> Option<()> {
    let (key, engine) = (lock(&shared.register_keys).pop()?, &shared.engine);
    let request = RegisterRequest {
        key,
        call: RegisterCall::Read,
        mode: ReadMode::Linearizable,
    };
    let (began, route) = (engine.clock.now(), Route::default());
    let read = || shared.client.register(&request, &route);
    let reply = shared
        .retry(CALL_TIMEOUT, ErrorCode::Deadline.to_string(), read)
        .await
        .ok()?;
    engine.recorder.record(Event::custom(FinalValue {
        system: engine.system.clone(),
        key: request.key,
        began,
        at: engine.clock.now(),
        reply,
    }));
    Some(())
}
