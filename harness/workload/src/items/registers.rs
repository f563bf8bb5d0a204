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
    ReadMode, RegisterSettings, Route,
    client::RegisterRequest,
    engine::Response,
    read_back::{READ_CONCURRENCY, Replica, Service},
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
            lock(&shared.register_keys).push((key.name.clone(), self.settings.reads));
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

/// Reads every key that was used, through each node. A replica may have lost keys that the load no longer uses.
pub(super) async fn read_all(shared: &Arc<Shared>) {
    let keys = std::mem::take(&mut *lock(&shared.register_keys));
    let replicas = shared.client.balancer().map(Replica::all).unwrap_or_default();
    let client_chooses = !replicas.iter().any(|it| it.service == Service::Serves);
    let nodes = replicas.into_iter().map(Some).chain(client_chooses.then_some(None));
    let mut readers = JoinSet::new();
    for node in nodes {
        // A node may pass linearizable reads on, and so hide what its own copy lacks.
        for mode in [ReadMode::Linearizable, ReadMode::Local] {
            let of_mode = keys.iter().filter(|it| mode == ReadMode::Linearizable || it.1 == mode);
            let keys = Arc::new(Mutex::new(Vec::from_iter(of_mode.map(|it| it.0.clone()))));
            for _ in 0..READ_CONCURRENCY {
                let (shared, keys, node) = (Arc::clone(shared), Arc::clone(&keys), node.clone());
                readers.spawn(async move {
                    let failure = read_keys(&shared, &keys, mode, node.as_ref()).await.err()?;
                    Some((node?, failure))
                });
            }
        }
    }
    // The check reports a key without any final read, but not a node that gave none.
    let mut failures = Vec::from_iter(readers.join_all().await.into_iter().flatten());
    failures.sort_by_key(|(node, failure)| (node.index, failure.key.clone()));
    failures.dedup_by_key(|(node, _)| node.index);
    for (node, FailedRead { key, reason }) in failures {
        match node.service {
            Service::Serves => shared.engine.recorder.record(Event::Harness(HarnessEvent {
                at: shared.engine.clock.now(),
                kind: HarnessKind::NotReadBack,
                text: format!("the final read of {key} through {} failed: {reason}", node.name),
            })),
            Service::HasStopped => node.warn_unchecked(&shared.engine),
            // A standby is expected to refuse.
            Service::HasNeverServed => {}
        }
    }
}

struct FailedRead {
    key: String,
    reason: String,
}

/// Takes and reads keys until none is left or a read fails. A node that does not serve gets only one attempt.
async fn read_keys(
    shared: &Shared,
    keys: &Mutex<Vec<String>>,
    mode: ReadMode,
    node: Option<&Replica>,
) -> Result<(), FailedRead> {
    let engine = &shared.engine;
    let route = node.map_or_else(Route::default, |it| Route::pinned(it.index));
    loop {
        let Some(key) = lock(keys).pop() else { return Ok(()) };
        let (began, call) = (engine.clock.now(), RegisterCall::Read);
        let request = RegisterRequest { key, call, mode };
        let read = || shared.client.register(&request, &route);
        let reply = if node.is_none_or(|it| it.service == Service::Serves) {
            shared.retry(CALL_TIMEOUT, ErrorCode::Deadline.to_string(), read).await
        } else {
            route
                .within(CALL_TIMEOUT, read())
                .await
                .map_err(|failure| failure.reason)
        };
        let key = request.key;
        match reply {
            Ok(reply) => engine.recorder.record(Event::custom(FinalValue {
                system: engine.system.clone(),
                key,
                node: node.map(|it| it.name.clone()),
                began,
                at: engine.clock.now(),
                reply,
            })),
            Err(reason) => return Err(FailedRead { key, reason }),
        }
    }
}
