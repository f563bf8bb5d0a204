//! Dispatches the chat workload's scheduled operations, and generates and sends direct messages.

use std::{sync::Arc, time::Duration};

use firedrill_core::{
    base::{Nanos, lock},
    history::{Class, Subject},
};
use firedrill_workload::{
    MergedSchedules, Schedule, ScheduleSpec, WorkloadError,
    dispatcher::{Dispatcher, Executor},
    engine::AttemptPolicy,
    payload,
};

use super::{
    ChatState, class,
    client::OutgoingMessage,
    contacts::ContactsGenerator,
    generator::{Generator, Op, policy},
    groups::GroupGenerator,
    listener::retry_if_session_ended,
    open_app::OpenGenerator,
    presence::PresenceGenerator,
    probe::probing,
    reader,
    receipts::ReceiptGenerator,
    sign_up::SignUpGenerator,
    user_pool::Actor,
};

/// Delay before the schedules start, so that the first instant is not missed.
const START_DELAY: Duration = Duration::from_millis(20);

/// Starts sending. Schedule n belongs to load n; the probes' schedules follow, and then the reads'.
pub(super) fn start(chat: &Arc<ChatState>, executor: &Executor) -> Result<Dispatcher, WorkloadError> {
    let engine = &chat.plan.engine;
    let begin = engine.clock.now().plus(START_DELAY);
    let mut schedules = MergedSchedules::default();
    let schedule = |spec: &ScheduleSpec, begin: Nanos, name: &str| {
        let schedule = Schedule::new(spec, begin, &engine.streams, name);
        schedule.map_err(|e| WorkloadError::context(name.to_string(), e))
    };
    for (number, load) in chat.plan.loads.iter().enumerate() {
        schedules.add_paced(schedule(&load.schedule, begin, &format!("load {number}"))?);
    }
    let mut add = |spec: &ScheduleSpec, begin: Nanos, name: &str| Ok(schedules.add(schedule(spec, begin, name)?));
    if let Some((_, per_s)) = probing(&chat.plan.loads) {
        // Stagger the probes of different shards.
        let gap = Duration::from_secs_f64(1.0 / per_s.clamp(1e-3, 1e6));
        let shard_count = u32::try_from(chat.probes.len()).unwrap_or(u32::MAX).max(1);
        for (turn, probe) in (0u32..).zip(&chat.probes) {
            let begin = begin.plus(gap * turn / shard_count);
            add(
                &ScheduleSpec::Constant { per_s },
                begin,
                &format!("probe {}", probe.shard),
            )?;
        }
    }
    let watches = reader::watches(chat);
    let per_s = reader::per_s(watches.len());
    let gap = Duration::from_secs_f64(1.0 / per_s);
    let watched = u32::try_from(watches.len()).unwrap_or(u32::MAX).max(1);
    for (turn, watch) in (0u32..).zip(&watches) {
        let begin = begin.plus(gap * turn / watched);
        add(&ScheduleSpec::Constant { per_s }, begin, &watch.name())?;
    }
    let mut generators =
        generators(chat).ok_or_else(|| WorkloadError::Invalid("a load has invalid settings".to_owned()))?;
    let (chat, handle) = (Arc::clone(chat), executor.handle().clone());
    let submit = move |at, number: usize| {
        if let Some((generator, in_flight_max)) = generators.get_mut(number) {
            let op = generator.next(&chat, at);
            if !chat.plan.engine.user_has_left(&op.intent) {
                op.spawn(&chat, *in_flight_max, &handle);
            }
        } else {
            // Reads are never shed; their timeout bounds how many are in flight.
            let guard = chat.plan.engine.enter();
            let (chat, watch) = (Arc::clone(&chat), Arc::clone(&watches[number - generators.len()]));
            handle.spawn(async move {
                reader::read(&chat, &watch, at).await;
                drop(guard);
            });
        }
    };
    Dispatcher::start(executor, engine.clock, schedules, Arc::clone(&engine.control), submit)
}

/// Generates the messages of one schedule.
struct Sender {
    pairs: Vec<(usize, usize)>,
    turn: usize,
    probe: bool,
    size: usize,
    policy: AttemptPolicy,
}

impl Generator for Sender {
    /// Returns the next message. Cycles through the pairs, then the direction, then the sender's devices.
    fn next(&mut self, chat: &Arc<ChatState>, intended: Nanos) -> Op {
        let (round, index) = (self.turn / self.pairs.len(), self.turn % self.pairs.len());
        self.turn += 1;
        let (a, b) = self.pairs[index];
        let (sender, recipient) = if round.is_multiple_of(2) { (a, b) } else { (b, a) };
        let (person, other) = (&chat.population.users[sender], chat.population.users[recipient].user);
        let actor = Actor::at_slot(chat, person.first_slot + round / 2 % person.devices as usize);
        let (conversation, shard) = actor.client(chat).conversation(person.user, other);
        let mut intent = actor.intent(chat, Class::Send, shard, intended, Subject::Nothing);
        let (client_id, body) = (
            chat.population.slots[actor.slot].next_client_id(),
            payload::encode(intent.id, self.size),
        );
        intent.probe = self.probe;
        intent.subject = Subject::Item {
            item: intent.id,
            log: format!("c:{conversation}"),
            author: person.user,
            recipients: vec![other, person.user],
            group: false,
            client_id,
            hash: payload::hash(&body),
            position: None,
            repeated: None,
        };
        let policy = self.policy.clone();
        Op::new(chat, intent, move |chat, intent| async move {
            let (engine, population, client) = (&chat.plan.engine, &chat.population, actor.client(&chat));
            let sessions = population.sessions_of(recipient).chain(population.sessions_of(sender));
            lock(&chat.deliveries).register(intent.id, intended, sessions);
            let timeout = policy.timeout;
            let call = || {
                // Read the session for each attempt, because a new login changes it.
                let message = OutgoingMessage {
                    sender: actor.caller(&chat),
                    recipient: other,
                    group: 0,
                    client_id,
                    body: body.clone(),
                };
                async move { retry_if_session_ended(client.send(&message, timeout).await) }
            };
            if engine.perform(&intent, &policy, call).await.is_ok() {
                lock(&chat.deliveries).acknowledged(intent.id, engine.clock.now(), timeout);
                chat.changed.notify_waiters();
            }
        })
    }
}

/// Returns the generator and the in-flight limit of each load, and then of each probe.
fn generators(chat: &ChatState) -> Option<Vec<(Box<dyn Generator>, u64)>> {
    let sender = |load: usize, pairs, probe| {
        let mut policy = policy(chat, load);
        policy.budget.take_if(|_| probe);
        Box::new(Sender {
            pairs,
            turn: 0,
            probe,
            size: chat.plan.loads[load].size_bytes as usize,
            policy,
        })
    };
    let mut generators: Vec<(Box<dyn Generator>, u64)> = Vec::new();
    for (number, load) in chat.plan.loads.iter().enumerate() {
        let generator: Box<dyn Generator> = match load.class {
            class::GROUP => Box::new(GroupGenerator::new(chat, number)?),
            class::SIGN_UP => Box::new(SignUpGenerator::new(chat, number)?),
            class::CONTACTS => Box::new(ContactsGenerator::new(chat, number)?),
            class::OPEN => Box::new(OpenGenerator::new(chat, number)),
            class::RECEIPT => Box::new(ReceiptGenerator::new(chat, number)),
            class::PRESENCE => Box::new(PresenceGenerator::new(chat, number)),
            _ => sender(number, chat.pairs[number].clone(), false),
        };
        generators.push((generator, u64::from(load.in_flight_max)));
    }
    for probe in &chat.probes {
        generators.push((sender(probe.load, vec![probe.pair], true), u64::MAX));
    }
    Some(generators)
}
