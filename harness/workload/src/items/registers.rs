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

/// A node, by its index and name. `None` lets the client choose.
type Node = Option<(usize, String)>;

/// Reads every key that was used, through each serving node. A replica may have lost keys that the load no longer uses.
pub(super) async fn read_all(shared: &Arc<Shared>) {
    let keys = std::mem::take(&mut *lock(&shared.register_keys));
    let mut nodes: Vec<Node> = Vec::new();
    if let Some(balancer) = shared.client.balancer() {
        let (serving, all) = (balancer.serving(), balancer.names().iter().cloned().enumerate());
        nodes.extend(all.filter(|(_, name)| serving.contains(name)).map(Some));
    }
    if nodes.is_empty() {
        nodes.push(None);
    }
    let mut readers = JoinSet::new();
    for node in nodes {
        let keys = Arc::new(Mutex::new(keys.clone()));
        for _ in 0..READ_CONCURRENCY {
            readers.spawn(read_keys(Arc::clone(shared), Arc::clone(&keys), node.clone()));
        }
    }
    // The check reports a key without any final read, but not a node that gave none.
    if let Some(text) = readers.join_all().await.into_iter().flatten().min() {
        let (at, kind) = (shared.engine.clock.now(), HarnessKind::NotReadBack);
        let event = HarnessEvent { at, kind, text };
        shared.engine.recorder.record(Event::Harness(event));
    }
}

/// Takes and reads keys until none is left or a read fails. Describes the failure, if it was that of a known node.
async fn read_keys(shared: Arc<Shared>, keys: Arc<Mutex<Vec<String>>>, node: Node) -> Option<String> {
    let (engine, (index, name)) = (&shared.engine, node.unzip());
    loop {
        let request = RegisterRequest {
            key: lock(&keys).pop()?,
            call: RegisterCall::Read,
            mode: ReadMode::Linearizable,
        };
        let (began, route) = (engine.clock.now(), index.map_or_else(Route::default, Route::pinned));
        let read = || shared.client.register(&request, &route);
        let reply = match shared.retry(CALL_TIMEOUT, ErrorCode::Deadline.to_string(), read).await {
            Ok(reply) => reply,
            Err(reason) => {
                return Some(format!(
                    "the final read of {} through {} failed: {reason}",
                    request.key, name?
                ));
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
