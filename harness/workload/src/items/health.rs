//! Health checks of nodes that are out of service.
//!
//! They are recorded apart from the load, so looking for a node's return does not lower the success rate.

use std::{sync::Arc, time::Duration};

use firedrill_core::{
    base::Nanos,
    history::{Event, HealthCheck},
};
use tokio::{runtime::Handle, task::JoinSet};

use super::Shared;
use crate::Route;

const INTERVAL: Duration = Duration::from_millis(100);
/// For a node that has never served, and may not speak the load's protocol.
const STANDBY_INTERVAL: Duration = Duration::from_millis(500);
/// For such a node while all others are down: it may be promoted, and the time to notice counts as downtime.
const FAILOVER_INTERVAL: Duration = Duration::from_millis(10);
/// Checks of one node overlap, so one that hangs does not delay the node's return.
const IN_FLIGHT_MAX: usize = 32;

/// Starts one task for each node. The tasks end at most one interval and one timeout after the load stops.
pub(super) fn start(shared: &Arc<Shared>, runtime: &Handle) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    // A single node gets all the load, whatever its health.
    if shared.node_count() > 1 {
        for index in 0..shared.node_count() {
            tasks.spawn_on(watch(Arc::clone(shared), index), runtime);
        }
    }
    tasks
}

async fn watch(shared: Arc<Shared>, index: usize) {
    let Some(balancer) = shared.client.balancer() else {
        return;
    };
    let mut checks = JoinSet::new();
    let clock = shared.engine.clock;
    let mut last: Option<Nanos> = None;
    while !shared.engine.is_stopping() {
        while checks.try_join_next().is_some() {}
        let health = balancer.health(index);
        let due =
            health.has_served || balancer.all_down() || last.is_none_or(|at| clock.now().since(at) >= STANDBY_INTERVAL);
        if due && !health.is_absent && !health.in_service() && checks.len() < IN_FLIGHT_MAX {
            last = Some(clock.now());
            checks.spawn(check(Arc::clone(&shared), index, balancer.names()[index].clone()));
        }
        clock
            .sleep(if health.has_served { INTERVAL } else { FAILOVER_INTERVAL })
            .await;
    }
    while checks.join_next().await.is_some() {}
}

async fn check(shared: Arc<Shared>, index: usize, node: String) {
    let timeout_ms = shared.loads.iter().map(|load| load.op_timeout_ms).max();
    let timeout = Duration::from_millis(timeout_ms.unwrap_or_default());
    let (engine, route) = (&shared.engine, Route::pinned(index));
    let sent = engine.clock.now();
    let result = route.within(timeout, shared.client.request(&route)).await;
    let error = result.err().map(|failure| failure.reason);
    engine.recorder.record(Event::HealthCheck(HealthCheck {
        system: engine.system.clone(),
        node,
        sent,
        done: engine.clock.now(),
        error,
    }));
}
