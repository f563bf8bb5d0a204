//! Lists the nodes that exited by themselves.

use firedrill_core::history::{ProcessChange, ProcessEvent};
use serde::{Deserialize, Serialize};

use super::faults::ms;
use crate::window::History;

/// An exit that the run did not ask for, whatever its status.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct NodeExit {
    /// The system.
    pub system: String,
    /// The node.
    pub node: String,
    /// The time since the start of the run.
    pub at_ms: f64,
    /// The exit status or the signal.
    pub how: String,
}

/// Returns the exits before the teardown, by system and then by time.
pub(super) fn own_exits(history: &History) -> Vec<NodeExit> {
    let exit = |event: &ProcessEvent| match &event.change {
        ProcessChange::Ended { how, asked_for: false } if event.at < history.tear_down() => Some(NodeExit {
            system: event.system.clone(),
            node: event.node.clone(),
            at_ms: ms(event.at),
            how: how.clone(),
        }),
        _ => None,
    };
    history
        .systems
        .values()
        .flat_map(|it| &it.processes)
        .filter_map(exit)
        .collect()
}
