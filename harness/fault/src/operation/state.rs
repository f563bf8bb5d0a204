//! The state that each controller saves in its checkpoints.

use std::{collections::BTreeMap, time::Duration};

use firedrill_core::{base::Nanos, target::NodeName};
use firedrill_system::{AppliedIndexes, Backup, RestoreSummary};
use serde::{Deserialize, Serialize};

use super::rollout::Rollout;

/// The persisted state of a backup.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct BackupCheckpoint {
    pub(super) backup: Backup,
    /// Minimum time for which log entries are appended after the snapshots.
    pub(super) follow: Duration,
    /// When the writers were started, and the groups' log positions at that time. `None` before the start.
    pub(super) begun: Option<(Nanos, AppliedIndexes)>,
    /// When all snapshots had been written.
    pub(super) following: Option<Nanos>,
    /// Whether the writers were told to finish.
    pub(super) ending: bool,
}

impl BackupCheckpoint {
    pub(crate) const fn new(backup: Backup, follow: Duration) -> Self {
        Self {
            backup,
            follow,
            begun: None,
            following: None,
            ending: false,
        }
    }
}

/// The persisted state of a restore.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct RestoreCheckpoint {
    pub(super) nodes: Vec<NodeName>,
    pub(super) from: Option<String>,
    pub(super) bytes_per_second: Option<u64>,
    /// The backup, once it has been found. From then on, nodes may be down.
    pub(super) backup: Option<Backup>,
    /// The nodes restored so far, in order, with their results.
    pub(super) restored: Vec<(NodeName, RestoreSummary)>,
    /// Whether these nodes replace a cluster that has stopped permanently, so that no acknowledged write is lost.
    #[serde(default)]
    pub(super) successors: bool,
}

impl RestoreCheckpoint {
    pub(crate) const fn new(nodes: Vec<NodeName>, from: Option<String>, bytes_per_second: Option<u64>) -> Self {
        Self {
            nodes,
            from,
            bytes_per_second,
            backup: None,
            restored: Vec::new(),
            successors: false,
        }
    }

    /// Creates the state for nodes that replace a stopped cluster, using its copy `from`.
    pub(super) fn for_successors(nodes: Vec<NodeName>, from: String, bytes_per_second: Option<u64>) -> Self {
        Self {
            successors: true,
            ..Self::new(nodes, Some(from), bytes_per_second)
        }
    }

    /// Returns whether all nodes are restored to the same entries.
    pub(super) fn can_start(&self) -> bool {
        self.nodes.iter().all(|node| self.is_restored(node)) && self.find_mismatch().is_none()
    }

    /// Returns two initial members that restored different entries, if any.
    pub(super) fn find_mismatch(&self) -> Option<(&NodeName, &NodeName)> {
        let mut initial_members = self.restored.iter().filter(|(_, it)| !it.ends.is_empty());
        let (first, restored) = initial_members.next()?;
        let (other, _) = initial_members.find(|(_, it)| it.ends != restored.ends)?;
        Some((first, other))
    }

    pub(super) fn is_restored(&self, node: &str) -> bool {
        self.restored.iter().any(|(filled, _)| filled == node)
    }
}

/// The persisted state of a rollout.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct RolloutCheckpoint {
    pub(super) rollout: Rollout,
    /// The roles of each node before its first restart.
    pub(super) roles: BTreeMap<NodeName, NodeRoles>,
    /// Nodes restarted so far, in order.
    pub(super) done: Vec<NodeName>,
    /// Number of health gates passed.
    pub(super) gates: usize,
    /// The restart in progress.
    pub(super) restart: Option<NodeRestart>,
    /// Set once the rollout has failed.
    pub(super) failure: Option<RolloutFailure>,
    /// Nodes rolled back since the failure.
    pub(super) back: Vec<NodeName>,
    /// Nodes that could not be rolled back, with the reason.
    pub(super) lost: BTreeMap<NodeName, String>,
    /// The release or version that each restarted node reported, if any.
    #[serde(default)]
    pub(super) reported: BTreeMap<NodeName, String>,
    /// The ID under which the system tracks the rollout or its rollback, if it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) operation: Option<u64>,
}

/// Why a rollout failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RolloutFailure {
    pub(super) why: String,
    /// Deadline for the rollback, which gets its own timeout of the same length as the rollout's.
    pub(super) until: Nanos,
}

impl RolloutCheckpoint {
    pub(super) const fn new(rollout: Rollout) -> Self {
        Self {
            rollout,
            roles: BTreeMap::new(),
            done: Vec::new(),
            gates: 0,
            restart: None,
            failure: None,
            back: Vec::new(),
            lost: BTreeMap::new(),
            reported: BTreeMap::new(),
            operation: None,
        }
    }

    /// Returns the nodes whose restart has begun or finished, in rollout order.
    pub(super) fn touched(&self) -> Vec<NodeName> {
        let all_nodes = self.rollout.steps.iter().flatten();
        let touched = all_nodes.filter(|node| {
            let begun = self.restart.as_ref().is_some_and(|restart| restart.node == **node);
            begun || self.done.contains(node) || self.back.contains(node) || self.lost.contains_key(*node)
        });
        touched.cloned().collect()
    }

    /// Returns the nodes that may have been stopped and not restarted.
    pub(super) fn may_be_down(&self) -> Vec<NodeName> {
        let restart = self.restart.iter().map(|restart| restart.node.clone());
        restart.chain(self.lost.keys().cloned()).collect()
    }
}

/// The restart in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct NodeRestart {
    pub(super) node: NodeName,
    /// Whether the node has stopped and is waiting to be started.
    pub(super) ended: bool,
}

/// The replica groups of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct NodeRoles {
    /// The groups that it leads (`led`), and all groups of which it has a replica (`held`).
    pub(super) led: Vec<String>,
    pub(super) held: Vec<String>,
}
