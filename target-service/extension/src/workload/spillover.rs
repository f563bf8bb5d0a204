//! Connects the chat workload to user spillover: signs up arrivals from another system under their existing phone
//! numbers, and registers the local users who may leave.

use std::sync::Arc;

use firedrill_workload::dispatcher::Executor;

use super::{
    ChatPlan, ChatState,
    accounts::sign_up_intent,
    generator::{Op, policy},
    sign_up::{SESSIONS_FROM, sign_up},
    spillover_routes::SpilloverRoutes,
};

/// First session number for arrivals, above those of scheduled sign-ups.
const ARRIVALS_FROM: u64 = SESSIONS_FROM << 1;

/// Registers the users who may leave: those of all loads, but no probe accounts.
pub(super) fn register_users(chat: &ChatState, routes: &SpilloverRoutes) {
    let engine = &chat.plan.engine;
    let Some(spillover) = routes.from(&engine.system) else {
        return;
    };
    for person in chat.ranges.iter().cloned().flatten() {
        let profile = &chat.population.users[person];
        spillover.register_user(profile.phone.clone(), chat.population.sessions_of(person));
    }
    engine.track_users(spillover);
}

/// Starts signing up arrivals, through the load that accepts them.
pub(super) fn start_accepting(chat: &Arc<ChatState>, routes: &SpilloverRoutes, executor: &Executor) {
    for (load, spec) in chat.plan.loads.iter().enumerate() {
        let Some(spillover) = routes.to(spec) else { continue };
        let (chat, handle, policy) = (Arc::clone(chat), executor.handle().clone(), policy(chat, load));
        let in_flight_max = u64::from(spec.in_flight_max);
        spillover.start_accepting(Box::new(move |arrival| {
            let group = arrival.index % chat.plan.groups.len();
            let session = ARRIVALS_FROM + ((load as u64) << 32) + arrival.index as u64;
            let intent = sign_up_intent(&chat.plan, group, &arrival.phone, session, arrival.left_at);
            let policy = policy.clone();
            let op = Op::new(&chat, intent, move |chat, intent| async move {
                chat.newcomers.insert(&arrival.phone, group);
                sign_up(&chat, group, &intent, &policy).await;
            });
            op.spawn(&chat.plan.engine, in_flight_max, &handle);
        }));
    }
}

/// Stops accepting arrivals.
pub(super) fn stop_accepting(plan: &ChatPlan, routes: &SpilloverRoutes) {
    for spillover in plan.loads.iter().filter_map(|load| routes.to(load)) {
        spillover.stop_accepting();
    }
}
