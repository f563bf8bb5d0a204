//! `stop`: shuts down the target's processes gracefully.

use firedrill_backend::Capability;
use firedrill_core::target::{self, Target, Topology};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    resolve::{Action, ResolveContext, ResolvedFault},
    spec::{FaultGroup, FaultKind, FaultKindInfo},
    spec_error::SpecError,
};

/// Sends the stop signal (SIGTERM by default). The heal restarts the node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Stop(pub Target);

crate::register_fault!(Stop);

impl FaultKind for Stop {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "stop",
        group: FaultGroup::Process,
        summary: "sends the stop signal (SIGTERM by default); the heal restarts the node",
        evidence: "the process exited",
        example: "stop: { node: n2 }",
        needs: &[Capability::Processes],
        heals: true,
    };

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        Ok(target::check(&self.0, topology)?)
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        context.on_running(&self.0, Action::Stop)
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.0]
    }
}
