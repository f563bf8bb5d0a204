//! How simulated operators repair a network fault.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The network path that operator tools use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OperatorAccess {
    /// In band: through the same discovery service and network as users.
    InBand,
    /// Out of band: directly to the nodes' own addresses.
    OutOfBand,
}

/// How and when operators repair a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Repair {
    /// The network path that operator tools use.
    pub tools: OperatorAccess,
    /// Time from the start of the fault to the first attempt.
    pub noticed_after: Duration,
    /// Interval between attempts.
    pub try_every: Duration,
    /// Time from the start of the fault until an operator is on site.
    pub on_site_after: Duration,
}
