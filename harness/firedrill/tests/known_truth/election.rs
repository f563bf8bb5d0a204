//! Three replicas whose leader fails with each fault, and the status that they report.
//!
//! The leader stops responding at the injection. The others enter a new term, and then the next node leads. The old
//! leader responds again at the heal, but is behind until it has caught up. All times are in milliseconds.

use firedrill::history::{GroupStatus, NodeStatus};

use crate::script::{Log, Script};

pub(crate) const REPLICAS: [&str; 3] = ["n1", "n2", "n3"];
pub(crate) const GROUP: &str = "shard:0";

/// How the replicas react to one fault.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Election {
    /// From the injection until the others enter a new term.
    pub(crate) detect: f64,
    /// From the injection until the next node leads.
    pub(crate) failover: f64,
    /// From the heal until the old leader has applied every entry.
    pub(crate) replica_catch_up: f64,
}

/// Returns the status of the replica with this index at `now`, or `None` while it does not respond.
pub(crate) fn status(script: &Script, log: &Log, replica: usize, now: f64) -> Option<NodeStatus> {
    // One entry is committed per millisecond.
    let (mut term, mut leader, mut has_leader, mut applied) = (1, 0, true, now);
    for (index, (fault, injected)) in script.faults.iter().zip(&log.injected).enumerate() {
        let election = fault.election?;
        if replica == leader && now < log.healed.get(index)? + election.replica_catch_up {
            applied = *injected;
        }
        term += u64::from(now >= injected + election.detect);
        has_leader = now >= injected + election.failover;
        if has_leader {
            leader = (leader + 1) % REPLICAS.len();
        }
    }
    Some(NodeStatus {
        groups: vec![GroupStatus {
            group: GROUP.to_owned(),
            leader: has_leader && replica == leader,
            term,
            term_inferred: false,
            commit: applied as u64,
            applied: applied as u64,
            digest: 0,
            in_sync: None,
        }],
        ..NodeStatus::default()
    })
}
