//! Snapshots of node status, used to resolve a fault's targets just before injection.
//!
//! A fault is armed ahead of its scheduled time so that slow preparation finishes early. Leaders can change in between,
//! so the nodes are polled again in the last few milliseconds and the fault is re-resolved if its targets changed. The
//! scheduled time does not move: a node that does not answer in time keeps its earlier status, and the fault records
//! the time of the oldest status it used.

use std::time::Duration;

use firedrill_core::{
    base::Nanos,
    target::{NodeName, Observations},
};

use crate::{SystemStates, nodes::Nodes};

/// How long before injection the snapshot is refreshed. Several times a local round trip, and much less than an
/// election.
pub(crate) const REFRESH_LEAD: Duration = Duration::from_millis(8);

/// The status reported by each node, and how old it may be.
#[derive(Clone, Debug, Default)]
pub(crate) struct StatusSnapshot {
    /// Latest status of each node that answered.
    pub(crate) statuses: Observations,
    /// When the oldest of these statuses was requested.
    pub(crate) requested_at: Nanos,
    /// The state of the other systems, if the fault names one.
    pub(crate) others: SystemStates,
}

impl StatusSnapshot {
    /// Returns whether the snapshot is recent enough to use at `at` without a refresh.
    pub(crate) fn is_fresh_at(&self, at: Nanos) -> bool {
        at.since(self.requested_at) <= REFRESH_LEAD
    }
}

impl Nodes {
    /// Polls all nodes concurrently and waits until each request has succeeded or failed. It does not wait for the `frozen` nodes,
    /// whose timeout would make the fault late.
    pub(crate) async fn snapshot(&self, frozen: &[NodeName]) -> StatusSnapshot {
        let requested_at = self.clock.now();
        StatusSnapshot {
            statuses: self.observe_except(frozen).await,
            requested_at,
            others: SystemStates::new(),
        }
    }

    /// Polls all nodes again until `deadline`. A node whose request is still pending keeps its status from `earlier`.
    pub(crate) async fn refresh_snapshot(&self, earlier: &StatusSnapshot, deadline: Nanos) -> StatusSnapshot {
        let requested_at = self.clock.now();
        let mut requests = self.spawn_status_requests(&[]);
        let mut snapshot = earlier.clone();
        let mut unanswered = 0;
        loop {
            tokio::select! {
                biased;
                answer = requests.join_next() => match answer {
                    Some(Ok((name, Some(status)))) => {
                        snapshot.statuses.insert(name, status);
                    }
                    // The request failed, so the earlier status is no longer valid.
                    Some(Ok((name, None))) => {
                        snapshot.statuses.remove(&name);
                    }
                    Some(Err(_)) => unanswered += 1,
                    None => break,
                },
                () = self.clock.sleep_until(deadline) => {
                    unanswered += requests.len();
                    break;
                }
            }
        }
        if unanswered == 0 {
            snapshot.requested_at = requested_at;
        }
        snapshot
    }
}
