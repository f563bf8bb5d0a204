//! Generates and dispatches the messages of `send` loads.

use std::{
    sync::{Arc, Once, atomic::Ordering},
    time::Duration,
};

use firedrill_core::{
    base::{Nanos, lock},
    history::{Class, Subject},
};

use super::{NOT_CONNECTED, Shared, population::session_number};
use crate::{
    MergedSchedules, Route, Schedule, ScheduleSpec, WorkloadError,
    client::{AttemptResult, CallFailure, Put},
    dispatcher::{Dispatcher, Executor},
    engine::{AttemptPolicy, Intent},
    payload,
};

/// Delay before the schedules start, so that the first instant is not missed.
const START_DELAY: Duration = Duration::from_millis(20);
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

/// Starts sending.
pub(super) fn start(shared: &Arc<Shared>, executor: &Executor) -> Result<Dispatcher, WorkloadError> {
    let engine = &shared.engine;
    let begin = engine.clock.now().plus(START_DELAY);
    let schedule = |spec: &ScheduleSpec, name: String| {
        Schedule::new(spec, begin, &engine.streams, &name).map_err(|error| WorkloadError::context(name, error))
    };
    let (mut schedules, mut senders) = (MergedSchedules::default(), Vec::new());
    for (load, spec) in shared.loads.iter().enumerate() {
        let sender = |probe| Sender {
            load,
            turn: 0,
            probe,
            policy: AttemptPolicy::of(spec, begin),
        };
        schedules.add_paced(schedule(&spec.schedule, format!("load {load}"))?);
        senders.push(sender(None));
        for (probe, conversation) in spec.probe.iter().cycle().zip(&shared.population.probes) {
            schedules.add(schedule(
                &ScheduleSpec::Constant { per_s: probe.per_s },
                "probe".to_owned(),
            )?);
            senders.push(sender(Some(*conversation)));
        }
    }
    let (shared, handle) = (Arc::clone(shared), executor.handle().clone());
    let submit = move |at, number: usize| {
        let sender: &mut Sender = &mut senders[number];
        let Some((slot, inbox)) = sender.next_conversation(&shared) else {
            return;
        };
        let (intent, message) = sender.message(&shared, slot, inbox, at);
        if shared.engine.user_has_left(&intent) {
            return;
        }
        let Some(guard) = shared
            .engine
            .admit(&intent, shared.loads[sender.load].in_flight_max.into())
        else {
            return;
        };
        let (shared, policy) = (Arc::clone(&shared), sender.policy.clone());
        handle.spawn(async move {
            send(&shared, (slot, inbox), &intent, &message, &policy).await;
            drop(guard);
        });
    };
    Dispatcher::start(executor, engine.clock, schedules, Arc::clone(&engine.control), submit)
}

impl Sender {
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
            lock(&shared.deliveries).register(intent.id, intent.intended, sessions.map(session_number));
        });
        let node = shared.node_name(link.node).inspect(|node| route.set_node(node));
        let result = shared.sessions.send(link.connection, message, policy.timeout).await;
        let answered_by = node.filter(|_| result.is_ok()).map(str::to_owned);
        AttemptResult { result, answered_by }
    };
    let result = engine.perform_routed(intent, policy, &route, shared.client.idempotent(), attempt);
    if result.await.is_ok() {
        lock(&shared.deliveries).acknowledged(intent.id, engine.clock.now(), shared.timeout);
    }
}
