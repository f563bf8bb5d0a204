//! Procedures: the admin operations of an external system, as sequences of steps that the harness runs.

use firedrill_backend::Revision;
use firedrill_system::Hook;
use serde::{Deserialize, Serialize};

/// The phases of adding a node. Recorded names are followed by the node.
pub(crate) const JOIN_PHASES: &[&str] = &["add_member", "init", "start", "after_join", "catch_up"];
/// The phases of removing a node.
pub(crate) const LEAVE_PHASES: &[&str] = &["remove_member", "stop"];
/// The phases of a switchover.
pub(crate) const SWITCHOVER_PHASES: &[&str] = &["switchover", "lead"];

/// One step of a procedure, on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProcedureStep {
    /// Runs this command.
    Exec(Vec<String>),
    /// Announces the node, starts it and waits until it has caught up.
    Join,
    /// Removes the running node from the membership, and stops it.
    Leave,
    /// Kills the node and erases its data. It is then no longer a member.
    Discard,
    /// Makes the node the leader of this group, which is empty until the targets are resolved.
    Switchover(String),
    /// Has Kubernetes change the node's pod, or the whole workload.
    Pod(PodStep),
}

impl ProcedureStep {
    /// Returns whether it runs the command with this key in a system's `operations`.
    #[must_use]
    pub fn runs_hook(&self, key: &str) -> bool {
        match self {
            Self::Switchover(_) => key == Hook::Switchover.name(),
            Self::Leave | Self::Discard => key == Hook::RemoveMember.name(),
            Self::Join => key == Hook::AddMember.name() || key == Hook::AfterJoin.name(),
            Self::Exec(_) | Self::Pod(_) => false,
        }
    }
}

/// A change to pods.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PodStep {
    /// Evicts the node's pod.
    Evict,
    /// Evicts the system's pods from the node's host.
    DrainHost,
    /// Replaces all pods.
    Update(Revision),
    /// Sets the number of pods.
    Scale(usize),
}
