//! Waits until the consumer has subscribed. A publish/subscribe broker rightly discards what is sent before that.
//!
//! A consumer cannot say when it is ready, so canary messages are sent until one has arrived from each log and through
//! each node.

use std::{sync::Arc, time::Duration};

use firedrill_core::{base::lock, history::Class};
use tokio::task::JoinSet;

use super::{Shared, canaries::Canaries, consumer::Deliveries};
use crate::Route;

const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The wait after a round of canaries doubles between these, so that a queue with a slow consumer does not fill up.
const ROUND_MIN: Duration = Duration::from_millis(100);
const ROUND_MAX: Duration = Duration::from_secs(1);
const IN_FLIGHT_MAX: usize = 32;

/// Returns once the consumer receives messages, or with a warning after its timeout. The load then starts anyway, and
/// the checks report what it loses.
pub(super) async fn wait(shared: &Arc<Shared>, deliveries: &Arc<Deliveries>, logs: &[String]) {
    let (clock, timeout) = (shared.engine.clock, deliveries.consumer.subscribe_timeout());
    let balancer = shared.client.balancer();
    let is_member = |index: &usize| balancer.is_some_and(|it| !it.health(*index).is_absent);
    *lock(&shared.canaries) = Canaries {
        logs: logs.iter().cloned().collect(),
        nodes: (0..shared.node_count()).filter(is_member).collect(),
        ..Canaries::default()
    };
    let rounds = async {
        let (mut round, mut pause) = (0, ROUND_MIN);
        while send_round(shared, logs, round).await {
            let until = clock.now().plus(pause);
            while clock.now() < until {
                if lock(&shared.canaries).all_arrived() {
                    return;
                }
                clock.sleep(POLL_INTERVAL).await;
            }
            (round, pause) = (round + 1, ROUND_MAX.min(pause * 2));
        }
    };
    if tokio::time::timeout(timeout, rounds).await.is_ok() {
        return;
    }
    let canaries = lock(&shared.canaries);
    let missing = match (canaries.logs.first(), canaries.nodes.first().zip(balancer)) {
        (Some(log), _) => format!("from {} of {} keys, such as {log},", canaries.logs.len(), logs.len()),
        (None, Some((node, balancer))) => format!("through {}", balancer.names()[*node]),
        (None, None) => return,
    };
    shared.engine.warn(format!(
        "the consumer received no message {missing} in the {timeout:?} before the load; if it needs longer to \
         subscribe, set `start_timeout`"
    ));
}

/// Sends a canary to each log and node that still needs one. Returns false if repeating that cannot help.
async fn send_round(shared: &Arc<Shared>, all_logs: &[String], round: usize) -> bool {
    let (logs, nodes) = {
        let canaries = lock(&shared.canaries);
        (
            Vec::from_iter(canaries.logs.clone()),
            Vec::from_iter(canaries.nodes.clone()),
        )
    };
    let count = logs.len().max(nodes.len());
    let (mut tasks, mut can_repeat) = (JoinSet::new(), true);
    for index in 0..count {
        if tasks.len() == IN_FLIGHT_MAX {
            can_repeat &= matches!(tasks.join_next().await, Some(Ok(true)));
        }
        // Each round pairs logs and nodes differently, in case only some pairs work.
        let turn = index + round;
        let log = logs.get(turn % count).unwrap_or(&all_logs[turn % all_logs.len()]);
        let node = nodes.get(index).copied();
        tasks.spawn(send(Arc::clone(shared), log.clone(), node, turn));
    }
    while let Some(ended) = tasks.join_next().await {
        can_repeat &= matches!(ended, Ok(true));
    }
    can_repeat
}

/// Sends one canary, to `node` if given. Returns false after a failure that a retry cannot fix.
async fn send(shared: Arc<Shared>, log: String, node: Option<usize>, turn: usize) -> bool {
    let Some(load) = shared.loads.iter().find(|load| load.class == Class::Put) else {
        return false;
    };
    let route = node.map_or_else(|| Route::preferring(turn as u64), Route::pinned);
    let (put, timeout) = (shared.new_canary(&log, node), Duration::from_millis(load.op_timeout_ms));
    let attempt = tokio::time::timeout(timeout, shared.client.put(&put, &route)).await;
    let result = attempt.map(|it| it.result);
    if let Some(node) = node.filter(|_| !matches!(result, Ok(Ok(_)))) {
        // A standby never takes a put.
        lock(&shared.canaries).nodes.remove(&node);
    }
    !matches!(result, Ok(Err(failure)) if !failure.retryable)
}
