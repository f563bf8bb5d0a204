//! `restart`: stops the target's processes gracefully and starts them again immediately.

use firedrill_backend::Capability;
use firedrill_core::target::{self, Target, Topology};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    resolve::{Action, ResolveContext, ResolvedFault},
    spec::{FaultGroup, FaultKind, FaultKindInfo},
    spec_error::SpecError,
};

/// Sends the stop signal (SIGTERM by default) and restarts the node immediately. Nothing to heal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Restart(pub Target);

crate::register_fault!(Restart);

impl FaultKind for Restart {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "restart",
        group: FaultGroup::Process,
        summary: "sends the stop signal (SIGTERM by default) and restarts the node immediately; nothing to heal",
        evidence: "the process exited, and a new one became ready",
        example: "restart: any_follower",
        needs: &[Capability::Processes],
        heals: false,
    };

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        Ok(target::check(&self.0, topology)?)
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        context.on_running(&self.0, Action::Restart)
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.0]
    }
}
