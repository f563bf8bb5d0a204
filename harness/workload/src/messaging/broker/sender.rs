//! Generates the messages of `send` loads.

use std::sync::{Arc, Once, atomic::Ordering};

use firedrill_core::{
    base::{Nanos, lock},
    history::{Class, Subject},
};

use super::{NOT_CONNECTED, Shared};
use crate::{
    Route,
    client::{AttemptResult, CallFailure, Put},
    engine::{AttemptPolicy, Intent},
    messaging::{Op, Source, session_number},
    payload,
};

/// How many users in a row may be away before an instant passes without a message.
const SKIPS_MAX: usize = 64;

/// Generates the messages of one schedule.
struct Sender {
    load: usize,
    turn: usize,
    /// A probe's one conversation.
    probe: Option<(usize, usize)>,
    policy: AttemptPolicy,
}

/// Returns the source of each load and probe.
pub(super) fn sources(shared: &Arc<Shared>) -> Vec<Source> {
    let mut sources = Vec::new();
    for (load, spec) in shared.loads.iter().enumerate() {
        let sender = |probe| {
            let (shared, policy) = (Arc::clone(shared), AttemptPolicy::of(spec, shared.engine.clock.now()));
            let mut sender = Sender {
                load,
                turn: 0,
                probe,
                policy,
            };
            move |at| sender.next(&shared, at)
        };
        sources.push(Source::load(spec, sender(None)));
        if let Some(probe) = spec.probe {
            let conversations = shared.population.probes.iter();
            sources.extend(Source::probes(probe.per_s(), conversations.map(|it| sender(Some(*it)))));
        }
    }
    sources
}

impl Sender {
    fn next(&mut self, shared: &Arc<Shared>, intended: Nanos) -> Option<Op> {
        let (slot, inbox) = self.next_conversation(shared)?;
        let ((intent, message), policy) = (self.message(shared, slot, inbox, intended), self.policy.clone());
        Some(Op::new(shared, intent, |shared, intent| async move {
            send(&shared, (slot, inbox), &intent, &message, &policy).await;
        }))
    }

    /// Returns the next sender that is not away, and the inbox.
    fn next_conversation(&mut self, shared: &Shared) -> Option<(usize, usize)> {
        let turns = std::iter::repeat_with(|| {
            self.turn += 1;
            self.probe
                .unwrap_or_else(|| shared.population.conversation(self.load, self.turn - 1))
        });
        let is_present = |(slot, _): &(usize, usize)| !shared.states[*slot].is_away.load(Ordering::Relaxed);
        turns.take(SKIPS_MAX).find(is_present)
    }

    fn message(&self, shared: &Shared, slot: usize, inbox: usize, intended: Nanos) -> (Intent, Put) {
        let (author, inbox) = (shared.population.members[slot].user, &shared.population.inboxes[inbox]);
        let mut intent = shared.intent(slot, Class::Send, intended);
        let body = payload::encode_from(author, intent.id, shared.loads[self.load].size_bytes as usize);
        intent.shard = shared.client.shard_of(&inbox.address);
        intent.probe = self.probe.is_some();
        intent.subject = Subject::Item {
            group: false,
            item: intent.id,
            log: inbox.log.clone(),
            author,
            recipients: inbox.users.clone(),
            client_id: intent.id,
            hash: payload::hash(&body),
            position: None,
            repeated: None,
        };
        let (item, log) = (intent.id, inbox.address.clone());
        (intent, Put { item, log, body })
    }
}

async fn send(shared: &Shared, (slot, inbox): (usize, usize), intent: &Intent, message: &Put, policy: &AttemptPolicy) {
    let (engine, route, first) = (&shared.engine, Route::default(), Once::new());
    let attempt = || async {
        let Some(link) = shared.states[slot].link() else {
            return AttemptResult::failed(CallFailure::refused(NOT_CONNECTED));
        };
        // The delivery can precede the acknowledgement.
        first.call_once(|| {
            let sessions = shared.population.inboxes[inbox].subscribers.iter().copied();
            shared
                .traffic
                .deliveries()
                .register(intent.id, intent.intended, sessions.map(session_number));
        });
        let node = shared.node_name(link.node).inspect(|node| route.set_node(node));
        let (sent, recipients) = (engine.clock.now(), shared.population.inboxes[inbox].subscribers.iter());
        let offline = recipients
            .take_while(|_| !shared.sessions.guarantee().allows_loss)
            .filter_map(|slot| Some((shared.offline_since(*slot)?, *slot)))
            .min();
        let result = shared.sessions.send(link.connection, message, policy.timeout).await;
        if let Some((since, slot)) = offline.filter(|_| result.is_ok())
            && shared.offline_since(slot) == Some(since)
        {
            let mut longest = lock(&shared.longest_offline);
            *longest = (*longest).max(Some(sent.since(since)));
        }
        let answered_by = node.filter(|_| result.is_ok()).map(str::to_owned);
        AttemptResult { result, answered_by }
    };
    let result = engine.perform_routed(intent, policy, &route, shared.client.idempotent(), attempt);
    if result.await.is_ok() {
        shared
            .traffic
            .deliveries()
            .acknowledged(intent.id, engine.clock.now(), shared.timeout);
    }
}
