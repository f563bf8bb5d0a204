//! Client-side load balancing over the nodes of an external system.
//!
//! Each session has a home node. A failed attempt takes its node out of service, and the node's sessions move to the
//! others until a health check or another attempt succeeds there. While no node is in service, attempts go in turn to
//! the nodes that have served before, or to all if none has.

use std::{borrow::Cow, collections::BTreeSet, sync::Mutex, time::Duration};

use firedrill_core::base::{Nanos, lock};
use firedrill_core::history::ErrorCode;

use crate::attempt::{AttemptResult, CallFailure};

/// Consecutive failures after which a node counts as down. Fewer can be a service's normal error rate.
const DOWN_AFTER: u32 = 3;

/// Where an operation should go, and where its latest attempt went.
///
/// The caller owns it, so the node is still known when an attempt is dropped at its deadline.
#[derive(Debug, Default)]
pub struct Route {
    slot: usize,
    pinned: bool,
    node: Mutex<Option<String>>,
    sent: Mutex<Option<Nanos>>,
    timeout_reason: Mutex<Option<String>>,
}

impl Route {
    /// Prefers node `slot` modulo the number of nodes.
    pub fn preferring(slot: u64) -> Self {
        Self {
            slot: usize::try_from(slot).unwrap_or_default(),
            ..Self::default()
        }
    }

    /// Goes to the node at `index` even if it is out of service.
    pub fn pinned(index: usize) -> Self {
        Self {
            slot: index,
            pinned: true,
            ..Self::default()
        }
    }

    /// Records the node that the current attempt is sent to.
    pub fn set_node(&self, node: &str) {
        *lock(&self.node) = Some(node.to_owned());
    }

    /// Returns the node of the latest attempt and clears it for the next.
    pub fn take_node(&self) -> Option<String> {
        lock(&self.node).take()
    }

    /// Sets what to record if the current attempt reaches its deadline, such as how much of the response arrived.
    pub fn set_timeout_reason(&self, reason: &str) {
        *lock(&self.timeout_reason) = Some(format!("{}: {reason}", ErrorCode::Deadline));
    }

    /// Returns the error of an attempt that reached its deadline, and clears it for the next.
    pub fn take_timeout_reason(&self) -> Cow<'static, str> {
        let reason = lock(&self.timeout_reason).take();
        reason.unwrap_or_else(|| ErrorCode::Deadline.to_string()).into()
    }

    /// Awaits an `attempt` along this route for at most `timeout`.
    pub(crate) async fn within<T>(
        &self,
        timeout: Duration,
        attempt: impl Future<Output = AttemptResult<T>>,
    ) -> Result<T, CallFailure> {
        match tokio::time::timeout(timeout, attempt).await {
            Ok(attempt) => attempt.result,
            Err(_) => Err(CallFailure::unknown(self.take_timeout_reason())),
        }
    }

    /// Records when the current attempt began, if the client had to queue it.
    pub(crate) fn set_sent(&self, at: Nanos) {
        *lock(&self.sent) = Some(at);
    }

    /// Returns the node of the latest attempt and that time, and clears the route for the next.
    pub(crate) fn end_attempt(&self) -> (Option<String>, Option<Nanos>) {
        lock(&self.timeout_reason).take();
        (self.take_node(), lock(&self.sent).take())
    }
}

/// Chooses the node for each attempt.
#[derive(Debug)]
pub struct Balancer {
    names: Vec<String>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// Attempts started so far.
    started: usize,
    /// Attempts started while no node was in service.
    searches: usize,
    nodes: Vec<Health>,
}

/// A node's health, derived from the attempts on it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Health {
    pub has_served: bool,
    /// Set for a spare or a removed node, which gets neither load nor health checks.
    pub is_absent: bool,
    consecutive_failures: u32,
    /// The number of the most recently started attempt that has ended.
    latest: usize,
}

impl Health {
    pub const fn in_service(self) -> bool {
        self.has_served && self.consecutive_failures == 0
    }
}

/// An attempt on one node. It counts as failed if it is dropped without a call to [`Pick::succeeded`].
#[derive(Debug)]
pub struct Pick<'a> {
    balancer: &'a Balancer,
    /// The node's position among the names given to [`Balancer::new`].
    pub index: usize,
    number: usize,
    ok: bool,
}

impl Balancer {
    /// Starts with every node out of service: some, such as an application's database, never take load.
    pub fn new(names: impl IntoIterator<Item = String>) -> Self {
        let names: Vec<String> = names.into_iter().collect();
        let state = Mutex::new(State {
            started: 0,
            searches: 0,
            nodes: vec![Health::default(); names.len()],
        });
        Self { names, state }
    }

    /// Chooses a node and records it in `route`. Returns `None` if there are no nodes.
    pub fn pick(&self, route: &Route) -> Option<Pick<'_>> {
        let count = self.names.len();
        let mut index = route.slot.checked_rem(count)?;
        let mut state = lock(&self.state);
        if !route.pinned && !state.nodes[index].in_service() {
            let others: Vec<usize> = (0..count).filter(|&i| state.nodes[i].in_service()).collect();
            if others.is_empty() {
                let mut known: Vec<usize> = (0..count).filter(|&i| state.nodes[i].has_served).collect();
                if known.is_empty() {
                    known.extend((0..count).filter(|&i| !state.nodes[i].is_absent));
                }
                index = known[state.searches.checked_rem(known.len())?];
                state.searches += 1;
            } else {
                index = others[route.slot / count % others.len()];
            }
        }
        state.started += 1;
        route.set_node(&self.names[index]);
        Some(Pick {
            balancer: self,
            index,
            number: state.started,
            ok: false,
        })
    }

    /// Takes `node` out of the rotation, or lets health checks bring it in.
    pub fn set_member(&self, node: &str, member: bool) {
        let mut state = lock(&self.state);
        if let Some(index) = self.names.iter().position(|name| name == node) {
            state.nodes[index] = Health {
                is_absent: !member,
                // Attempts that are still in flight no longer count.
                latest: state.started + 1,
                ..Health::default()
            };
        }
    }

    /// Returns the node names, in index order.
    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// Returns the health of the node at `index`.
    pub fn health(&self, index: usize) -> Health {
        lock(&self.state).nodes[index]
    }

    /// Returns whether a node has served before and none is in service now.
    pub fn all_down(&self) -> bool {
        let nodes = &lock(&self.state).nodes;
        nodes.iter().any(|it| it.has_served) && !nodes.iter().any(|it| it.in_service())
    }

    /// Returns the nodes that have served and are not down now.
    pub fn serving(&self) -> BTreeSet<String> {
        let state = lock(&self.state);
        let nodes = self.names.iter().zip(&state.nodes);
        let up = nodes.filter(|(_, health)| health.has_served && health.consecutive_failures < DOWN_AFTER);
        up.map(|(name, _)| name.clone()).collect()
    }
}

impl Pick<'_> {
    pub fn succeeded(mut self) {
        self.ok = true;
    }
}

impl Drop for Pick<'_> {
    fn drop(&mut self) {
        let health = &mut lock(&self.balancer.state).nodes[self.index];
        // An attempt from during an outage can time out after the node is back.
        if self.number < health.latest || health.is_absent {
            return;
        }
        health.latest = self.number;
        health.has_served |= self.ok;
        health.consecutive_failures = if self.ok {
            0
        } else {
            health.consecutive_failures.saturating_add(1)
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_timeout_does_not_remove_a_recovered_node() {
        let balancer = Balancer::new(["n1".to_owned()]);
        let pick = || balancer.pick(&Route::default()).unwrap();
        let hanging = pick();
        pick().succeeded();
        drop(hanging);
        assert!(balancer.health(0).in_service());
        drop(pick());
        assert!(!balancer.health(0).in_service());
    }
}
