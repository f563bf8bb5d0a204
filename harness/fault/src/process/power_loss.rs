//! `power_loss`: cuts power to the target's nodes simultaneously.

use firedrill_backend::Capability;
use firedrill_core::target::{self, Target, Topology};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    resolve::{Action, ResolveContext, ResolvedFault},
    spec::{FaultGroup, FaultKind, FaultKindInfo},
    spec_error::SpecError,
};

/// Kills all targets at once and discards their unsynced writes. The heal restarts them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct PowerLoss(pub Target);

crate::register_fault!(PowerLoss);

impl FaultKind for PowerLoss {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "power_loss",
        group: FaultGroup::Power,
        summary: "kills all targets at once and discards unsynced writes; the heal restarts them",
        evidence: "every process is gone, along with its write cache, or its disk reports what was discarded",
        example: "power_loss: all",
        needs: &[Capability::Processes, Capability::VolatileDisk],
        heals: true,
    };

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        Ok(target::check(&self.0, topology)?)
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        context.on_running(&self.0, Action::PowerLoss)
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.0]
    }
}
