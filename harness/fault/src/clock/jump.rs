//! `clock_jump`: steps the target's wall clocks once.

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

/// Steps the wall clock of each target node, as NTP or an operator would. The clock runs on from there, also after a
/// restart, until an opposite jump or the end of the run. Jumps add up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ClockJump {
    /// Nodes whose clocks jump.
    pub target: Target,
    /// Size of the step. Negative is backwards.
    pub offset: ClockOffset,
}

crate::register_fault!(ClockJump);

impl FaultKind for ClockJump {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "clock_jump",
        group: FaultGroup::Clock,
        summary: "steps the wall clock of nodes forwards or backwards and leaves it there",
        evidence: "every process of the node has loaded libfaketime, and its server reads the shifted clock within 5 s",
        example: "clock_jump: { target: all, offset: +1h }",
        needs: &[Capability::WallClock],
        heals: false,
    };

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        Ok(target::check(&self.target, topology)?)
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        context.on_running(&self.target, |nodes| Action::ClockJump(nodes, self.offset))
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.target]
    }
}
