//! Polls each node's status throughout a run and records the responses and failures.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use firedrill_core::{
    base::{Nanos, RunClock, boxed, lock},
    history::{Event, NodeStatus, Observed, Recorder},
    target::Observations,
};
use firedrill_system::System;
use tokio::{sync::watch, task::JoinSet};

/// Default pause between two polls of a node. It bounds the error of times derived from the samples.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// Recording interval for samples that show no role change.
const RECORD_INTERVAL: Duration = Duration::from_millis(200);

/// The latest status of each node of one system.
#[derive(Clone, Debug, Default)]
pub(super) struct StatusCache {
    last: Arc<Mutex<BTreeMap<String, NodeStatus>>>,
    /// Each node and group of which it has ever reported a replica.
    holders: Arc<Mutex<BTreeSet<(String, String)>>>,
}

impl StatusCache {
    /// Returns the statuses of the nodes that responded to their latest poll.
    pub(super) fn snapshot(&self) -> Observations {
        lock(&self.last).clone()
    }

    /// Returns whether `node` responds but has never held a replica of `group`, like a sentinel.
    pub(super) fn is_without_replica(&self, node: &str, group: &str) -> bool {
        let responds = lock(&self.last).contains_key(node);
        responds && !lock(&self.holders).contains(&(node.to_owned(), group.to_owned()))
    }

    fn set(&self, node: &str, status: Option<NodeStatus>) {
        let groups = status.iter().flat_map(|status| &status.groups);
        lock(&self.holders).extend(groups.map(|it| (node.to_owned(), it.group.clone())));
        let mut last = lock(&self.last);
        match status {
            Some(status) => last.insert(node.to_owned(), status),
            None => last.remove(node),
        };
    }
}

/// Polls a system until `stop` is set. Each node has its own task, so an unresponsive node does not delay the others.
pub(super) fn observe(
    system: &Arc<dyn System>,
    recorder: &Recorder,
    (clock, interval): (RunClock, Duration),
    stop: &watch::Receiver<bool>,
) -> (StatusCache, JoinSet<()>) {
    let statuses = StatusCache::default();
    let mut tasks = JoinSet::new();
    for node in &system.topology().nodes {
        let poller = NodePoller {
            system: Arc::clone(system),
            node: node.name.clone(),
            recorder: recorder.clone(),
            clock,
            interval,
            statuses: statuses.clone(),
            last_recorded: None,
        };
        tasks.spawn(boxed(poller.run(stop.clone())));
    }
    (statuses, tasks)
}

struct NodePoller {
    system: Arc<dyn System>,
    node: String,
    recorder: Recorder,
    clock: RunClock,
    interval: Duration,
    statuses: StatusCache,
    last_recorded: Option<(Nanos, Option<NodeStatus>)>,
}

impl NodePoller {
    async fn run(mut self, mut stop: watch::Receiver<bool>) {
        loop {
            tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => return,
                () = self.poll() => {}
            }
        }
    }

    async fn poll(&mut self) {
        let requested = self.clock.now();
        let status = self.system.observe(&self.node).await;
        let at = self.clock.now();
        self.statuses.set(&self.node, status.clone());
        let due = self.last_recorded.as_ref().is_none_or(|(last, before)| {
            at.since(*last) >= RECORD_INTERVAL || roles(before.as_ref()) != roles(status.as_ref())
        });
        if due {
            self.last_recorded = Some((at, status.clone()));
            self.recorder.record(Event::Observed(Observed {
                at,
                requested: Some(requested),
                system: self.system.name().to_owned(),
                node: self.node.clone(),
                status: status.map(Into::into),
            }));
        }
        self.clock.sleep(self.interval).await;
    }
}

/// Returns the fields whose change is recorded immediately: whether the node responded, its leadership and its terms.
fn roles(status: Option<&NodeStatus>) -> Option<Vec<(&str, bool, u64)>> {
    status.map(|status| {
        status
            .groups
            .iter()
            .map(|group| (group.group.as_str(), group.leader, group.term))
            .collect()
    })
}
