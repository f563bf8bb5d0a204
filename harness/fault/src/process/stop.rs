//! `stop`: shuts down the target's processes gracefully.

use super::shutdown::{Shutdown, take_down};
use crate::prelude::*;

/// Sends the stop signal (SIGTERM by default). The heal restarts the node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Stop(pub Target);

register_fault!(Stop);

impl FaultKind for Stop {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "stop",
        group: FaultGroup::Process,
        summary: "sends the stop signal (SIGTERM by default); the heal restarts the node",
        evidence: "the process exited",
        example: "stop: { node: n2 }",
        needs: &[Capability::PROCESSES],
        heals: true,
    };
    const VARIANTS: &'static [Variant] = &[Impact::Down.variant(1, "$nodes")];

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        take_down(Shutdown(NodeSignal::Term), NodeSignal::Term, &self.0, context)
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.0]
    }
}
