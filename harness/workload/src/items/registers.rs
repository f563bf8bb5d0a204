//! Generates the operations of a `register` load, and reads each key at the end.

use std::sync::{Arc, Mutex};

use firedrill_core::{
    base::lock,
    history::{
        ErrorCode, Event, FinalValue, HarnessEvent, HarnessKind, RegisterCall, RegisterOperation, RegisterReply,
        Subject,
    },
};
use rand::RngExt as _;
use rand_chacha::ChaCha8Rng;
use tokio::task::JoinSet;

use super::{CALL_TIMEOUT, Shared};
use crate::{
    ReadMode, RegisterSettings, Route, client::RegisterRequest, engine::Response, read_back::READ_CONCURRENCY,
};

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
            let mut final_reads = lock(&shared.register_keys);
            final_reads.push((key.name.clone(), ReadMode::Linearizable));
            // A node may pass linearizable reads on, and so hide what its own copy lacks.
            final_reads.extend((self.settings.reads == ReadMode::Local).then(|| (key.name.clone(), ReadMode::Local)));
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

/// A key, and how to read it.
pub(super) type FinalRead = (String, ReadMode);

#[derive(Clone)]
struct Node {
    index: usize,
    name: String,
    /// Otherwise it is a standby or down, and need not answer.
    is_serving: bool,
}

/// Reads every key that was used, through each node. A replica may have lost keys that the load no longer uses.
pub(super) async fn read_all(shared: &Arc<Shared>) {
    let keys = std::mem::take(&mut *lock(&shared.register_keys));
    let mut nodes = Vec::new();
    if let Some(balancer) = shared.client.balancer() {
        let (serving, all) = (balancer.serving(), balancer.names().iter().cloned().enumerate());
        let members = all.filter(|(index, _)| !balancer.health(*index).is_absent);
        nodes.extend(members.map(|(index, name)| {
            Some(Node {
                index,
                is_serving: serving.contains(&name),
                name,
            })
        }));
    }
    if !nodes.iter().flatten().any(|it| it.is_serving) {
        // The client chooses.
        nodes.push(None);
    }
    let mut readers = JoinSet::new();
    for node in nodes {
        for mode in [ReadMode::Linearizable, ReadMode::Local] {
            let of_mode = keys.iter().filter(|it| it.1 == mode).cloned();
            let keys = Arc::new(Mutex::new(Vec::from_iter(of_mode)));
            for _ in 0..READ_CONCURRENCY {
                readers.spawn(read_keys(Arc::clone(shared), Arc::clone(&keys), node.clone()));
            }
        }
    }
    // The check reports a key without any final read, but not a node that gave none.
    if let Some(text) = readers.join_all().await.into_iter().flatten().min() {
        let (at, kind) = (shared.engine.clock.now(), HarnessKind::NotReadBack);
        let event = HarnessEvent { at, kind, text };
        shared.engine.recorder.record(Event::Harness(event));
    }
}

/// Takes and reads keys until none is left or a read fails. Describes the failure, if it was that of a serving node.
async fn read_keys(shared: Arc<Shared>, keys: Arc<Mutex<Vec<FinalRead>>>, node: Option<Node>) -> Option<String> {
    let (engine, name) = (&shared.engine, node.as_ref().map(|it| it.name.clone()));
    let route = node.as_ref().map_or_else(Route::default, |it| Route::pinned(it.index));
    loop {
        let (key, mode) = lock(&keys).pop()?;
        let (began, request) = (
            engine.clock.now(),
            RegisterRequest {
                key,
                call: RegisterCall::Read,
                mode,
            },
        );
        let read = || shared.client.register(&request, &route);
        let reply = if node.as_ref().is_some_and(|it| !it.is_serving) {
            tokio::time::timeout(CALL_TIMEOUT, read()).await.ok()?.result.ok()?
        } else {
            match shared.retry(CALL_TIMEOUT, ErrorCode::Deadline.to_string(), read).await {
                Ok(reply) => reply,
                Err(reason) => {
                    return Some(format!(
                        "the final read of {} through {} failed: {reason}",
                        request.key, name?
                    ));
                }
            }
        };
        engine.recorder.record(Event::custom(FinalValue {
            system: engine.system.clone(),
            key: request.key,
            node: name.clone(),
            began,
            at: engine.clock.now(),
            reply,
        }));
    }
}
