//! Lists what each node of an external system did, and its state when the load ended.

use serde::{Deserialize, Serialize};

use crate::{
    verdict::validity::driver_failure,
    window::{History, NodeResult, NodeState, RequestCounts, node_results},
};

/// What one node did during a run.
#[derive(Clone, Debug, Serialize, Deserialize, schemars::JsonSchema)]
pub struct NodeSummary {
    /// The system.
    pub system: String,
    /// The node.
    pub node: String,
    /// Its state when the load ended.
    pub state: NodeState,
    /// Attempts of the load, including retries and probes.
    pub attempts: RequestCounts,
    /// Health checks.
    pub health_checks: RequestCounts,
    /// Requests of both kinds that decide `state`: those after the last heal, in the last `settle.stable_for` of the load.
    pub at_end: RequestCounts,
    /// The error of the last request that did not succeed.
    pub last_error: Option<String>,
    /// The first fault that began while the node was still failing, at least `settle.stable_for` after the previous heal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub still_down_at: Option<String>,
}

/// Returns the nodes of all systems. Returns none if a driver failed, because the errors may then be the driver's own.
pub(super) fn summaries(history: &History) -> Vec<NodeSummary> {
    let summary = |it: NodeResult<'_>| NodeSummary {
        system: it.system.to_owned(),
        node: it.node.to_owned(),
        state: it.state,
        attempts: it.attempts,
        health_checks: it.health_checks,
        at_end: it.at_end,
        last_error: it.last_error.map(str::to_owned),
        still_down_at: it.still_down_at,
    };
    let is_measured = driver_failure(history).is_none();
    let systems = history.systems.values().filter(|_| is_measured);
    systems
        .flat_map(|system| node_results(history, system))
        .map(summary)
        .collect()
}
