//! Dispatches the chat workload's scheduled operations, and generates and sends direct messages.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use firedrill_core::{
    base::{Nanos, lock},
    history::{Class, Subject},
};
use firedrill_workload::{
    MergedSchedules, RetryBudget, Schedule, ScheduleSpec, WorkloadError,
    dispatcher::{Dispatcher, Executor},
    engine::{AttemptPolicy, Intent},
    payload,
};

use super::{
    ChatState, class, client::OutgoingMessage, contacts::ContactsGenerator, generator::Generator,
    groups::GroupGenerator, listener::retry_if_session_ended, open_app::OpenGenerator, population::Population,
    presence::PresenceGenerator, probe::probing, reader, receipts::ReceiptGenerator, sign_up::SignUpGenerator,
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
    let mut senders = senders(chat);
    let sending = senders.len();
    let mut generators: Vec<Option<Box<dyn Generator>>> = (0..chat.plan.loads.len())
        .map(|load| generator_for(chat, load))
        .collect();
    let (chat, handle) = (Arc::clone(chat), executor.handle().clone());
    let submit = move |at, number: usize| {
        if let Some(Some(generator)) = generators.get_mut(number) {
            let op = generator.next(&chat, at);
            if chat.plan.engine.user_has_left(&op.intent) {
                return;
            }
            let limit = u64::from(chat.plan.loads[number].in_flight_max);
            let Some(guard) = chat.plan.engine.try_admit(limit) else {
                chat.plan.engine.shed(&op.intent);
                return;
            };
            handle.spawn(async move {
                op.work.await;
                drop(guard);
            });
            return;
        }
        let Some(sender) = senders.get_mut(number) else {
            let (chat, watch) = (Arc::clone(&chat), &watches[number - sending]);
            let watch = Arc::clone(watch);
            // Reads are never shed; their timeout bounds how many are in flight.
            if let Some(guard) = chat.plan.engine.try_admit(u64::MAX) {
                handle.spawn(async move {
                    reader::read(&chat, &watch, at).await;
                    drop(guard);
                });
            }
            return;
        };
        let send = sender.next(&chat, at);
        if chat.plan.engine.user_has_left(&send.intent) {
            return;
        }
        let Some(guard) = chat.plan.engine.try_admit(sender.in_flight_max) else {
            chat.plan.engine.shed(&send.intent);
            return;
        };
        let sessions = chat.population.sessions_of(send.recipient);
        let own = chat.population.sessions_of(send.sender);
        let own = own.filter(|_| send.syncs_own);
        lock(&chat.deliveries).register(send.intent.id, at, sessions.chain(own));
        let chat = Arc::clone(&chat);
        handle.spawn(async move {
            perform(&chat, send).await;
            drop(guard);
        });
    };
    Dispatcher::start(executor, engine.clock, schedules, Arc::clone(&engine.control), submit)
}

/// Generates the messages of one schedule.
struct Sender {
    pairs: Vec<(usize, usize)>,
    turn: usize,
    probe: bool,
    size: usize,
    in_flight_max: u64,
    policy: AttemptPolicy,
}

/// A generated message.
struct SendOp {
    intent: Intent,
    slot: usize,
    sender: usize,
    recipient: usize,
    /// Whether it must also be delivered to the sender's own devices.
    syncs_own: bool,
    size: usize,
    policy: AttemptPolicy,
}

fn senders(chat: &ChatState) -> Vec<Sender> {
    let now = chat.plan.engine.clock.now();
    let policies: Vec<AttemptPolicy> = chat
        .plan
        .loads
        .iter()
        .map(|load| AttemptPolicy {
            retry: load.retry,
            timeout: Duration::from_millis(load.op_timeout_ms),
            budget: Some(Arc::new(Mutex::new(RetryBudget::new(load.retry, now)))),
        })
        .collect();
    let size = |number: usize| usize::try_from(chat.plan.loads[number].size_bytes).unwrap_or(usize::MAX);
    let loads = chat.pairs.iter().enumerate().map(|(number, pairs)| Sender {
        pairs: pairs.clone(),
        turn: 0,
        probe: false,
        size: size(number),
        in_flight_max: u64::from(chat.plan.loads[number].in_flight_max),
        policy: policies[number].clone(),
    });
    let probes = chat.probes.iter().map(|probe| Sender {
        pairs: vec![probe.pair],
        turn: 0,
        probe: true,
        size: size(probe.load),
        in_flight_max: u64::MAX,
        policy: AttemptPolicy {
            budget: None,
            ..policies[probe.load].clone()
        },
    });
    loads.chain(probes).collect()
}

impl Sender {
    /// Returns the next message. Cycles through the pairs, then the direction, then the sender's devices.
    fn next(&mut self, chat: &ChatState, intended: Nanos) -> SendOp {
        let (round, index) = (self.turn / self.pairs.len(), self.turn % self.pairs.len());
        self.turn += 1;
        let (a, b) = self.pairs[index];
        let (sender, recipient) = if round.is_multiple_of(2) { (a, b) } else { (b, a) };
        let person = &chat.population.users[sender];
        let device = round / 2 % person.devices as usize;
        let slot = person.first_slot + device;
        let group = &chat.plan.groups[person.group];
        let other = chat.population.users[recipient].user;
        let (conversation, shard) = group.client.conversation(person.user, other);
        let id = chat.plan.engine.next_id();
        let syncs_own = group.client.syncs_own_devices();
        let mut recipients = vec![other];
        recipients.extend(syncs_own.then_some(person.user));
        let subject = Subject::Item {
            item: id,
            log: format!("c:{conversation}"),
            author: person.user,
            recipients,
            group: false,
            client_id: chat.population.slots[slot].next_client_id(),
            hash: 0,
            position: None,
            repeated: None,
        };
        let intent = Intent {
            id,
            session: Population::session_number(slot),
            class: Class::Send,
            shard,
            groups: group.labels.clone(),
            probe: self.probe,
            intended,
            subject,
        };
        SendOp {
            intent,
            slot,
            sender,
            recipient,
            syncs_own,
            size: self.size,
            policy: self.policy.clone(),
        }
    }
}

async fn perform(chat: &ChatState, mut send: SendOp) {
    let device = &chat.population.slots[send.slot];
    let person = &chat.population.users[device.person];
    let client = &chat.plan.groups[person.group].client;
    let body = payload::encode(send.intent.id, send.size);
    let mut client_id = 0;
    if let Subject::Item {
        hash, client_id: own, ..
    } = &mut send.intent.subject
    {
        *hash = payload::hash(&body);
        client_id = *own;
    }
    let message = OutgoingMessage {
        sender: person.user,
        device: device.device,
        session: 0,
        recipient: chat.population.users[send.recipient].user,
        group: 0,
        client_id,
        body,
    };
    let timeout = send.policy.timeout;
    let call = || {
        // Read the session for each attempt, because a new login changes it.
        let message = OutgoingMessage {
            session: device.session(),
            ..message.clone()
        };
        async move { retry_if_session_ended(client.send(&message, timeout).await) }
    };
    let engine = &chat.plan.engine;
    if engine.perform(&send.intent, &send.policy, call).await.is_ok() {
        lock(&chat.deliveries).acknowledged(send.intent.id, engine.clock.now(), timeout);
        chat.changed.notify_waiters();
    }
}

/// Returns the generator for load `number`, or `None` for a `send` load.
fn generator_for(chat: &ChatState, number: usize) -> Option<Box<dyn Generator>> {
    match chat.plan.loads[number].class {
        class::GROUP => Some(Box::new(GroupGenerator::new(chat, number))),
        class::SIGN_UP => Some(Box::new(SignUpGenerator::new(chat, number))),
        class::CONTACTS => Some(Box::new(ContactsGenerator::new(chat, number))),
        class::OPEN => Some(Box::new(OpenGenerator::new(chat, number))),
        class::RECEIPT => Some(Box::new(ReceiptGenerator::new(chat, number))),
        class::PRESENCE => Some(Box::new(PresenceGenerator::new(chat, number))),
        _ => None,
    }
}
