//! `freeze`: suspends the target's processes, leaving their connections open.

use firedrill_backend::Capability;
use firedrill_core::target::{self, Target, Topology};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    resolve::{Action, ResolveContext, ResolvedFault},
    spec::{FaultGroup, FaultKind, FaultKindInfo},
    spec_error::SpecError,
};

/// Sends SIGSTOP. The heal sends SIGCONT.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Freeze(pub Target);

crate::register_fault!(Freeze);

impl FaultKind for Freeze {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "freeze",
        group: FaultGroup::Process,
        summary: "sends SIGSTOP; the heal sends SIGCONT",
        evidence: "every thread of the process is in state T; after the heal none is",
        example: "freeze: leader",
        needs: &[Capability::Freeze],
        heals: true,
    };

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        Ok(target::check(&self.0, topology)?)
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        context.on_running(&self.0, Action::Freeze)
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.0]
    }
}
