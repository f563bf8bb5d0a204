//! `rollback`: a rolling downgrade to an earlier release, with health gates.

use firedrill_core::target::{Target, Topology};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    admin::upgrade::Upgrade,
    operation::Interrupt,
    resolve::{ResolveContext, ResolvedFault},
    spec::{FaultKind, FaultKindInfo},
    spec_error::SpecError,
};

/// A rolling downgrade. Takes the same fields as `upgrade`. Going back to an earlier protocol version requires
/// `finalize: false`, so that shards have not switched to the new one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Rollback(Upgrade);

crate::register_fault!(Rollback);

impl FaultKind for Rollback {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "rollback",
        summary: "restarts nodes on an earlier release, in batches with a health gate after each; takes the same fields \
         as `upgrade`",
        example: "rollback: { to: \"1\", batch: 50%, gate: none }",
        ..Upgrade::INFO
    };

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        self.0.check(topology)
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        self.0.resolve(context)
    }

    fn interrupt(&self) -> Option<&Interrupt> {
        self.0.interrupt()
    }

    fn targets(&self) -> Vec<&Target> {
        self.0.targets()
    }
}
