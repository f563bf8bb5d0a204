//! Lists the chat workload's scheduled operations, and generates and sends direct messages.

use std::sync::Arc;

use firedrill_core::{
    base::Nanos,
    history::{Class, Subject},
};
use firedrill_workload::{engine::AttemptPolicy, messaging::Source, payload};

use super::{
    ChatState, class,
    client::OutgoingMessage,
    contacts::ContactsGenerator,
    features,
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
            chat.plan.traffic.deliveries().register(intent.id, intended, sessions);
            let timeout = policy.timeout;
            let send = |sender| {
                let message = OutgoingMessage {
                    sender,
                    recipient: other,
                    group: 0,
                    client_id,
                    body: body.clone(),
                };
                async move { client.send(&message, timeout).await }
            };
            let call = || async {
                match intent.probe {
                    true => actor.probe(&chat, send).await,
                    // Read the session for each attempt, because a new login changes it.
                    false => retry_if_session_ended(send(actor.caller(&chat)).await),
                }
            };
            if engine.perform(&intent, &policy, call).await.is_ok() {
                chat.plan
                    .traffic
                    .deliveries()
                    .acknowledged(intent.id, engine.clock.now(), timeout);
                chat.changed.notify_waiters();
            }
        })
    }
}

/// Returns the sources of the loads, the probes and the reads, or `None` if a load's settings are invalid.
pub(super) fn sources(chat: &Arc<ChatState>) -> Option<Vec<Source>> {
    let generate = |mut generator: Box<dyn Generator>| {
        let chat = Arc::clone(chat);
        move |at| Some(generator.next(&chat, at))
    };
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
    let mut sources = Vec::new();
    for (number, load) in chat.plan.loads.iter().enumerate() {
        let generator: Box<dyn Generator> = match load.class {
            class::GROUP => Box::new(GroupGenerator::new(chat, number)?),
            class::SIGN_UP => Box::new(SignUpGenerator::new(chat, number)?),
            class::CONTACTS => Box::new(ContactsGenerator::new(chat, number)?),
            class::OPEN => Box::new(OpenGenerator::new(chat, number)),
            class::RECEIPT => Box::new(ReceiptGenerator::new(chat, number)),
            class::PRESENCE => Box::new(PresenceGenerator::new(chat, number)),
            class if features::CLASSES.contains(&class) => continue,
            _ => sender(number, chat.pairs[number].clone(), false),
        };
        sources.push(Source::load(load, generate(generator)));
    }
    if let Some((_, per_s)) = probing(&chat.plan.loads) {
        let probes = chat
            .probes
            .iter()
            .map(|it| generate(sender(it.load, vec![it.pair], true)));
        sources.extend(Source::probes(per_s, probes));
    }
    let reads = reader::watches(chat).into_iter().map(|watch| {
        let chat = Arc::clone(chat);
        move |at| {
            let (chat, watch) = (Arc::clone(&chat), Arc::clone(&watch));
            Some(Op::background(async move { reader::read(&chat, &watch, at).await }))
        }
    });
    sources.extend(Source::probes(reader::per_s(reads.len()), reads));
    Some(sources)
}
