//! `kill`: kills the target's processes without warning.

use super::shutdown::{Shutdown, take_down};
use crate::prelude::*;

/// Sends SIGKILL. The heal restarts the node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Kill(pub Target);

register_fault!(Kill);

impl FaultKind for Kill {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "kill",
        group: FaultGroup::Process,
        summary: "sends SIGKILL; the heal restarts the node",
        evidence: "all processes of the node have exited and its ports refuse connections",
        example: "kill: leader",
        needs: &[Capability::PROCESSES],
        heals: true,
    };
    const VARIANTS: &'static [Variant] = &[Impact::Down.variant(4, "$nodes")];

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        take_down(Shutdown(NodeSignal::Kill), NodeSignal::Kill, &self.0, context)
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.0]
    }
}
