//! Generates and dispatches the item workload's scheduled operations.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use firedrill_core::{
    base::{Nanos, lock},
    history::{CONSUMER, Class, ID_SET, RegisterCall, RegisterOperation, Subject},
};

use super::{Shared, register_settings, registers::Registers};
use crate::{
    LoadSpec, MergedSchedules, Route, Schedule, ScheduleSpec, WorkloadError,
    client::{OpClient, Put, RegisterRequest},
    dispatcher::{Dispatcher, Executor},
    engine::{AttemptPolicy, Intent},
    payload,
};

/// Delay before the schedules start, so that the first instant is not missed.
const START_DELAY: Duration = Duration::from_millis(20);
/// Number of keys tried to find one on a given shard.
const PROBE_KEYS_MAX: u32 = 4096;

/// Returns each shard with a log that it holds. A system that reports no shards gets a single probe.
pub(super) fn probes(loads: &[LoadSpec], client: &dyn OpClient) -> Result<Vec<(String, String)>, WorkloadError> {
    if probing(loads).is_none() {
        return Ok(Vec::new());
    }
    if client.stores_set() {
        return Ok(vec![(String::new(), ID_SET.to_owned())]);
    }
    let (shards, scope) = (client.shards(), key_scope(loads));
    if shards.is_empty() {
        return Ok(vec![(String::new(), format!("l:{scope}probe"))]);
    }
    let find = |shard: String| {
        let mut keys = (0..PROBE_KEYS_MAX).map(|number| format!("l:{scope}probe-{number}"));
        let log = keys.find(|log| client.shard_of(log) == shard).ok_or_else(|| {
            WorkloadError::Invalid(format!(
                "cannot probe {shard}: it holds none of {PROBE_KEYS_MAX} candidate keys"
            ))
        })?;
        Ok((shard, log))
    };
    shards.into_iter().map(find).collect()
}

fn probing(loads: &[LoadSpec]) -> Option<(usize, f64)> {
    loads
        .iter()
        .enumerate()
        .find_map(|(number, load)| Some((number, load.probe?.per_s())))
}

/// Returns every log that the workload writes to.
pub(super) fn logs(shared: &Shared) -> Vec<String> {
    let mut logs = BTreeSet::new();
    for (number, load) in shared.loads.iter().enumerate() {
        if load.class == Class::Put {
            logs.extend((0..load.users).map(|key| log(shared, number, key)));
        }
    }
    if probing(&shared.loads).is_some_and(|(load, _)| shared.loads[load].class == Class::Put) {
        logs.extend(shared.probes.iter().map(|(_, log)| log.clone()));
    }
    logs.into_iter().collect()
}

/// Returns the name of log `key` of load `number`. The prefix `l:` marks an append-only list.
fn log(shared: &Shared, number: usize, key: u32) -> String {
    if shared.client.stores_set() {
        return ID_SET.to_owned();
    }
    format!("{}{key}", log_prefix(shared, number))
}

fn log_prefix(shared: &Shared, number: usize) -> String {
    format!("l:{}{number}-", key_scope(&shared.loads))
}

/// Returns the size in bytes of the items that the workload writes to `log`.
pub(super) fn item_size(shared: &Shared, log: &str) -> u64 {
    let owner = (0..shared.loads.len()).find(|number| log.starts_with(&log_prefix(shared, *number)));
    let number = owner.or_else(|| Some(probing(&shared.loads)?.0));
    shared.loads[number.unwrap_or_default()].size_bytes.into()
}

/// Returns a register of `shard` that no load uses. Each `id` gives another one.
pub(super) fn unused_register(shared: &Shared, id: u64, shard: &str) -> Option<String> {
    let scope = key_scope(&shared.loads);
    let mut keys = (0..PROBE_KEYS_MAX).map(|number| format!("r:{scope}canary-{id}-{number}"));
    keys.find(|key| shard.is_empty() || shared.client.shard_of(key) == shard)
}

fn key_scope(loads: &[LoadSpec]) -> &str {
    let request = loads.iter().find_map(|load| load.request.as_ref());
    request.map_or("", |request| &request.key_scope)
}

/// Starts sending. Schedule n belongs to load n, and the probes' schedules follow.
pub(super) fn start(shared: &Arc<Shared>, executor: &Executor) -> Result<Dispatcher, WorkloadError> {
    let engine = &shared.engine;
    let begin = engine.clock.now().plus(START_DELAY);
    let mut schedules = MergedSchedules::default();
    let schedule = |spec: &ScheduleSpec, begin, name: String| {
        Schedule::new(spec, begin, &engine.streams, &name).map_err(|error| WorkloadError::context(name, error))
    };
    let registers = |load: usize, schedule: usize| {
        let (prefix, rng) = (
            format!("r:{}{schedule}-", key_scope(&shared.loads)),
            engine.streams.stream(&format!("registers {schedule}")),
        );
        register_settings(&shared.loads[load]).map(|settings| Registers::new(settings, prefix, rng))
    };
    let mut senders = Vec::new();
    let policies: Vec<AttemptPolicy> = shared.loads.iter().map(|load| AttemptPolicy::of(load, begin)).collect();
    for (number, load) in shared.loads.iter().enumerate() {
        schedules.add_paced(schedule(&load.schedule, begin, format!("load {number}"))?);
        senders.push(Sender {
            load: number,
            turn: 0,
            session_offset: sessions(&shared.loads[..number]),
            probe: None,
            registers: registers(number, senders.len()),
            policy: policies[number].clone(),
        });
    }
    if let Some((load, per_s)) = probing(&shared.loads) {
        let clients = sessions(&shared.loads);
        let gap = Duration::from_secs_f64(1.0 / per_s.clamp(1e-3, 1e6));
        let shards = u32::try_from(shared.probes.len()).unwrap_or(u32::MAX).max(1);
        for (turn, (shard, log)) in (0u32..).zip(&shared.probes) {
            let spec = ScheduleSpec::constant(per_s);
            schedules.add(schedule(
                &spec,
                begin.plus(gap * turn / shards),
                format!("probe {shard}"),
            )?);
            senders.push(Sender {
                load,
                turn: 0,
                session_offset: 0,
                registers: registers(load, senders.len()),
                probe: Some((clients + u64::from(turn) + 1, shard.clone(), log.clone())),
                policy: AttemptPolicy {
                    budget: None,
                    ..policies[load].clone()
                },
            });
        }
    }
    let (shared, handle) = (Arc::clone(shared), executor.handle().clone());
    let submit = move |at, number: usize| {
        let sender: &mut Sender = &mut senders[number];
        let route = sender.route(&shared);
        let (intent, call) = sender.next(&shared, at);
        if shared.engine.user_has_left(&intent) {
            return;
        }
        let max = shared.loads[sender.load].in_flight_max;
        let Some(guard) = shared.engine.admit(&intent, max.into()) else {
            return;
        };
        let (shared, policy) = (Arc::clone(&shared), sender.policy.clone());
        handle.spawn(async move {
            perform(&shared, &intent, &call, &policy, &route).await;
            drop(guard);
        });
    };
    Dispatcher::start(executor, engine.clock, schedules, Arc::clone(&engine.control), submit)
}

/// Returns the total number of sessions of `loads`. A `request` load has one per user, a `register` load one per kind of
/// call, and a `put` load none. Sessions are numbered from 1 across all loads.
pub(super) fn sessions(loads: &[LoadSpec]) -> u64 {
    loads.iter().map(sessions_of).sum()
}

fn sessions_of(load: &LoadSpec) -> u64 {
    match load.class {
        Class::Request => u64::from(load.users.max(1)),
        Class::Register => 3,
        _ => 0,
    }
}

fn gcd(a: u64, b: u64) -> u64 {
    if b == 0 { a } else { gcd(b, a % b) }
}

/// Returns the key of operation `turn`. Each comes once in `keys` turns, and neighbouring keys are far apart, so that a
/// failing range of keys does not look like a flapping service.
fn key_turn(turn: u64, keys: u64) -> u64 {
    let stride = (keys * 5 / 8..).find(|stride| gcd(*stride, keys) == 1);
    turn % keys * stride.unwrap_or(1) % keys
}

/// Returns the node, modulo `nodes`, for operation `turn`, whose key repeats after `keys` turns.
///
/// If the two numbers share a factor, taking both in turn repeats before every pair has occurred. So a node is used twice
/// in a row after each such cycle. Every key then meets every node once in `keys * nodes` turns, and no node waits for
/// more than `nodes + 1`.
fn node_turn(turn: u64, keys: u64, nodes: u64) -> u64 {
    match gcd(keys, nodes) {
        1 => turn,
        gcd => turn - turn / (keys / gcd * nodes),
    }
}

enum Call {
    Put(Put),
    Register(RegisterRequest),
    Request,
}

/// Generates the operations of one schedule.
struct Sender {
    load: usize,
    turn: u64,
    /// Total sessions of the preceding loads.
    session_offset: u64,
    /// The probe's session, shard and log.
    probe: Option<(u64, String, String)>,
    registers: Option<Registers>,
    policy: AttemptPolicy,
}

impl Sender {
    /// Returns the route of the next operation. A session keeps to one node if there are enough sessions to cover all
    /// nodes; other operations go to the nodes in turn, independently of their key or session.
    fn route(&self, shared: &Shared) -> Route {
        let load = &shared.loads[self.load];
        let (sessions, nodes) = (sessions_of(load), shared.node_count().max(1) as u64);
        Route::preferring(match self.probe {
            Some(_) => self.turn,
            None if sessions >= nodes && self.registers.is_none() => self.session_offset + self.turn % sessions,
            None => node_turn(self.turn, u64::from(load.users.max(1)), nodes),
        })
    }

    fn next(&mut self, shared: &Shared, intended: Nanos) -> (Intent, Call) {
        let load = &shared.loads[self.load];
        let turn = self.turn;
        self.turn += 1;
        let id = shared.engine.next_id();
        let key = key_turn(turn, u64::from(load.users.max(1)));
        let (session, log) = match &self.probe {
            Some((number, _, log)) => (*number, log.clone()),
            None => {
                let session = match sessions_of(load) {
                    0 => 0,
                    sessions => self.session_offset + turn % sessions + 1,
                };
                (session, log(shared, self.load, u32::try_from(key).unwrap_or(0)))
            }
        };
        let mut intent = Intent {
            id,
            session,
            class: load.class,
            shard: match &self.probe {
                Some((_, shard, _)) => shard.clone(),
                None => shared.client.shard_of(&log),
            },
            groups: shared.labels.clone(),
            probe: self.probe.is_some(),
            intended,
            subject: Subject::Nothing,
        };
        if let Some(registers) = &mut self.registers {
            let request = registers.next(shared, id);
            // Each session is measured on its own, so reads that succeed cannot hide writes that fail.
            intent.session = match request.call {
                _ if intent.probe => session,
                RegisterCall::Read => self.session_offset + 1,
                RegisterCall::Write(_) => self.session_offset + 2,
                RegisterCall::CompareAndSet(..) => self.session_offset + 3,
            };
            intent.subject = Subject::custom(RegisterOperation {
                key: request.key.clone(),
                call: request.call,
                reply: None,
            });
            return (intent, Call::Register(request));
        } else if load.class != Class::Put {
            return (intent, Call::Request);
        }
        let body = payload::encode(id, usize::try_from(load.size_bytes).unwrap_or(usize::MAX));
        intent.subject = Subject::Item {
            group: false,
            item: id,
            log: log.clone(),
            author: 0,
            recipients: match shared.deliveries {
                Some(_) => vec![CONSUMER],
                None => Vec::new(),
            },
            client_id: turn + 1,
            hash: payload::hash(&body),
            position: None,
            repeated: None,
        };
        (intent, Call::Put(Put { item: id, log, body }))
    }
}

async fn perform(shared: &Shared, intent: &Intent, call: &Call, policy: &AttemptPolicy, route: &Route) {
    let (engine, client, idempotent) = (&shared.engine, &shared.client, shared.client.idempotent());
    // The engine records the outcome.
    match call {
        Call::Put(put) => {
            shared.puts.fetch_add(1, Ordering::Relaxed);
            let deliveries = shared.deliveries.as_deref();
            // The delivery can precede the acknowledgement.
            deliveries.inspect(|it| it.expect(put, intent.intended));
            let result = engine.perform_routed(intent, policy, route, idempotent, || client.put(put, route));
            if result.await.is_err() {
                deliveries.inspect(|it| it.forget(put.item));
            } else if client.reads() {
                lock(&shared.canaries).load_acknowledged(put.item, &put.log);
            }
        }
        Call::Register(request) => {
            let is_read = request.call == RegisterCall::Read;
            drop(
                engine
                    .perform_routed(intent, policy, route, is_read, || client.register(request, route))
                    .await,
            );
        }
        Call::Request => drop(
            engine
                .perform_routed(intent, policy, route, idempotent, || client.request(route))
                .await,
        ),
    }
}
