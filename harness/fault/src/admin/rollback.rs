//! `rollback`: a rolling downgrade to an earlier release, with health gates.

use crate::{admin::upgrade::Upgrade, prelude::*};

/// A rolling downgrade. Takes the same fields as `upgrade`. Going back to an earlier protocol version requires
/// `finalize: false`, so that shards have not switched to the new one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Rollback(Upgrade);

register_fault!(Rollback);

impl FaultKind for Rollback {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "rollback",
        summary: "restarts nodes on an earlier release, in batches with a health gate after each; takes the same fields \
         as `upgrade`",
        example: "rollback: { to: \"1\", gate: none }",
        ..Upgrade::INFO
    };

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        self.0.check(topology)
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let mut fault = self.0.resolve(context)?;
        fault.footprint.description = Some(format!("rollback to release {}", self.0.to));
        Ok(fault)
    }

    fn targets(&self) -> Vec<&Target> {
        self.0.targets()
    }
}
