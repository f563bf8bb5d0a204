//! `clock_skew`: shifts the target's wall clocks until the heal.

use firedrill_backend::Capability;
use firedrill_core::target::{self, Target, Topology};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::offset::ClockOffset;
use crate::{
    resolve::{Action, ResolveContext, ResolvedFault},
    spec::{FaultGroup, FaultKind, FaultKindInfo},
    spec_error::SpecError,
};

/// Sets the wall clock of each target node ahead or behind. The heal steps it back. Overlapping offsets add up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ClockSkew {
    /// Nodes whose clocks are wrong.
    pub target: Target,
    /// Difference from the correct time. Negative is behind.
    pub offset: ClockOffset,
}

crate::register_fault!(ClockSkew);

impl FaultKind for ClockSkew {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "clock_skew",
        group: FaultGroup::Clock,
        summary: "sets the wall clock of nodes ahead or behind; the heal corrects it",
        evidence: "every process of the node has loaded libfaketime, and its server reads the shifted clock before the heal",
        example: "clock_skew: { target: leader, offset: -5m }",
        needs: &[Capability::WallClock],
        heals: true,
    };

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        Ok(target::check(&self.target, topology)?)
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        context.on_running(&self.target, |nodes| Action::ClockSkew(nodes, self.offset))
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.target]
    }
}
