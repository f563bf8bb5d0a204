//! `kill`: kills the target's processes without warning.

use firedrill_backend::Capability;
use firedrill_core::target::{self, Target, Topology};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    resolve::{Action, ResolveContext, ResolvedFault},
    spec::{FaultGroup, FaultKind, FaultKindInfo},
    spec_error::SpecError,
};

/// Sends SIGKILL. The heal restarts the node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Kill(pub Target);

crate::register_fault!(Kill);

impl FaultKind for Kill {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "kill",
        group: FaultGroup::Process,
        summary: "sends SIGKILL; the heal restarts the node",
        evidence: "all processes of the node have exited and its ports refuse connections",
        example: "kill: leader",
        needs: &[Capability::Processes],
        heals: true,
    };

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        Ok(target::check(&self.0, topology)?)
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        context.on_running(&self.0, Action::Kill)
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.0]
    }
}
