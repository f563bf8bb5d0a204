//! What a fault declares about itself once its targets are known.

use firedrill_core::{
    history::{FaultScope, Unreachable},
    target::NodeName,
};

/// What a fault acts on, whom it affects, and what it allows. The engine records it in the history, so that the
/// analysis never needs to know a fault by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Footprint {
    /// Nodes, directed pairs such as `n1->n2/peer`, or the name of a setting.
    pub targets: Vec<String>,
    /// Target nodes that are skipped because they are not running. Any makes the run inconclusive.
    pub not_running: Vec<NodeName>,
    /// Whose operations may fail.
    pub scope: FaultScope,
    /// Nodes made unavailable. The groups that they lead count as affected.
    pub affected: Vec<NodeName>,
    /// Additional replica groups that are affected.
    pub groups: Vec<String>,
    /// Whether keys move from the first of `groups` to the second.
    pub moves_keys: bool,
    /// Running nodes that cannot answer clients while the fault lasts.
    pub unreachable: Vec<(NodeName, Unreachable)>,
    /// Whether exiting is a correct response of a target node.
    pub may_exit: bool,
    /// Whether the target nodes die when the fault takes effect. After a graceful stop, they may answer until they exit.
    pub ends_nodes_at_once: bool,
    /// Whether the heal starts the affected nodes. The heal of another fault then leaves them down.
    pub restarts_nodes: bool,
    /// Whether the fault ends when the harness dies. Otherwise the undo journal ends the run's nodes.
    pub ends_with_harness: bool,
    /// The fault with its main parameter, for reports, such as `load × 3`. Defaults to its label and target nodes.
    pub description: Option<String>,
}

impl Footprint {
    /// Returns the footprint of a fault on `targets` that may affect all clients.
    #[must_use]
    pub fn of(targets: Vec<String>) -> Self {
        Self {
            targets,
            ..Self::default()
        }
    }

    /// Returns the footprint of a fault that changes what the clients do.
    pub(crate) fn clients() -> Self {
        Self {
            ends_with_harness: true,
            ..Self::of(vec!["clients".to_owned()])
        }
    }

    /// Returns the footprint of a fault that pauses, disconnects or restarts some sessions.
    pub(crate) fn sessions() -> Self {
        Self {
            scope: FaultScope::Sessions,
            ..Self::clients()
        }
    }
}
