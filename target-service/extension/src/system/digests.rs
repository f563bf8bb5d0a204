//! Collects the digests of all replicas after the load, for the `consensus` check.

use std::{collections::BTreeMap, time::Duration};

use firedrill_core::{
    base::{Nanos, RunClock},
    history::{Event, NodeStatus, Observed, Recorder},
    target::NodeName,
};
use firedrill_proto::chat::v1::DigestRequest;
use target_service::client::Client;

use super::{attach::Attachment, layout::node_name, status};

/// Timeout for one query. A digest scans the whole shard.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for replicas to reach the same applied index once the load has stopped.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(10);
const CONVERGE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Each node's status; `None` if it did not respond.
type Statuses = BTreeMap<NodeName, Option<NodeStatus>>;

/// Records every replica's digest, once all are at the same index or the wait times out.
pub(super) async fn record(
    system: &str,
    direct: &Client,
    attachment: &Attachment,
    recorder: &Recorder,
    clock: RunClock,
) {
    let direct = direct.with_timeout(CALL_TIMEOUT);
    let (polled_at, statuses) = converged(clock, || query(&direct, attachment)).await;
    for (node, status) in statuses {
        recorder.record(Event::Observed(Observed {
            at: clock.now(),
            requested: Some(polled_at),
            system: system.to_owned(),
            node,
            status: status.map(Into::into),
        }));
    }
}

/// Polls until the replicas agree on an index or the wait times out. Returns the start and result of the last poll.
async fn converged<F: Future<Output = Statuses>>(clock: RunClock, query: impl Fn() -> F) -> (Nanos, Statuses) {
    let deadline = clock.now().plus(CONVERGE_TIMEOUT);
    loop {
        let polled_at = clock.now();
        let statuses = query().await;
        if agree_on_index(&statuses) || clock.now() >= deadline {
            return (polled_at, statuses);
        }
        clock.sleep(CONVERGE_POLL_INTERVAL).await;
    }
}

/// Returns whether every node responded and the replicas of each group have applied the same index.
fn agree_on_index(statuses: &Statuses) -> bool {
    let mut applied = BTreeMap::new();
    statuses.values().all(|status| {
        status.as_ref().is_some_and(|status| {
            status.groups.iter().all(|group| {
                let first = *applied.entry(&group.group).or_insert(group.applied);
                first == group.applied
            })
        })
    })
}

async fn query(direct: &Client, attachment: &Attachment) -> Statuses {
    let mut statuses = Statuses::new();
    for node in direct.channels().nodes() {
        statuses.insert(node_name(node), with_digests(direct, attachment, node).await);
    }
    statuses
}

/// Returns a node's status with each group's digest and the applied index that it covers, or `None` if any is
/// unavailable.
async fn with_digests(direct: &Client, attachment: &Attachment, node: u64) -> Option<NodeStatus> {
    let mut status = status::translate(&direct.status(node).await.ok()?, attachment);
    for group in &mut status.groups {
        let shard = group.group.strip_prefix("shard:")?.parse().ok()?;
        let digest = direct.call_node(node, DigestRequest { shard }).await.ok()?;
        group.applied = digest.applied;
        group.digest = digest.digest;
    }
    Some(status)
}

#[cfg(test)]
mod tests {
    use firedrill_core::history::GroupStatus;

    use super::*;

    fn at(applied: u64) -> Option<NodeStatus> {
        let group = GroupStatus {
            applied,
            ..GroupStatus::default()
        };
        Some(NodeStatus {
            groups: vec![group],
            ..NodeStatus::default()
        })
    }

    #[tokio::test(start_paused = true)]
    async fn digests_wait_for_convergence_with_timeout() {
        for (behind_ms, expected) in [(7000, 100), (30_000, 90)] {
            let clock = RunClock::start_virtual();
            let query = || async {
                let behind = clock.now() < Nanos::from_millis(behind_ms);
                let second = at(if behind { 90 } else { 100 });
                Statuses::from([("n1".to_owned(), at(100)), ("n2".to_owned(), second)])
            };
            assert_eq!(converged(clock, query).await.1["n2"], at(expected));
        }
    }
}
