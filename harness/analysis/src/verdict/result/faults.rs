//! Lists the faults of a run with their times. For example: `1-kill` took effect on n1 at 5000.2 ms, and was healed at 6200 ms.

use firedrill_core::{
    base::Nanos,
    history::{FaultOutcome, FaultWindow},
};
use serde::{Deserialize, Serialize};

/// One fault. Times are milliseconds since the start of the run, and null for a step that did not happen.
#[derive(Clone, Debug, Default, Serialize, Deserialize, schemars::JsonSchema)]
pub struct FaultSummary {
    /// The fault's id, such as `1-kill`.
    pub id: String,
    /// The fault's kind, such as `kill`.
    pub kind: String,
    /// The system.
    pub system: String,
    /// The nodes or links that the fault acted on.
    pub targets: Vec<String>,
    /// The shards that the fault affected.
    pub shards: Vec<String>,
    /// Whether the fault took effect.
    pub outcome: FaultOutcome,
    /// Time of the oldest observation used to resolve the targets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resolved_ms: Option<f64>,
    /// When the fault was requested.
    pub requested_ms: Option<f64>,
    /// When the fault took effect.
    pub effective_ms: Option<f64>,
    /// When the heal was requested.
    pub heal_requested_ms: Option<f64>,
    /// When the heal was confirmed.
    pub healed_ms: Option<f64>,
    /// The evidence for `outcome`.
    pub evidence: String,
    /// For a burst of a flap, the id of the parent fault.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub burst_of: Option<String>,
    /// For a flap, the number of bursts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bursts: Option<usize>,
}

impl FaultSummary {
    pub(super) fn of(fault: &FaultWindow) -> Self {
        Self {
            id: fault.id.clone(),
            kind: fault.kind.clone(),
            system: fault.system.clone(),
            targets: fault.targets.clone(),
            shards: fault.shards.clone(),
            outcome: fault.outcome,
            resolved_ms: fault.resolved.map(ms),
            requested_ms: fault.requested.map(ms),
            effective_ms: fault.effective.map(ms),
            heal_requested_ms: fault.heal_requested.map(ms),
            healed_ms: fault.healed.map(ms),
            evidence: fault.evidence.clone(),
            burst_of: fault.parent.clone(),
            bursts: Some(fault.bursts).filter(|count| *count > 0),
        }
    }
}

/// Converts to milliseconds with three decimals.
pub(super) fn ms(at: Nanos) -> f64 {
    (at.as_millis_f64() * 1000.0).round() / 1000.0
}
