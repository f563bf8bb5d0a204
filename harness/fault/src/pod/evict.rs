//! `evict`: evicts pods through the Eviction API.

use super::POD_OPERATION;
use crate::{
    operation::operation_step,
    prelude::*,
    procedure::{PodStep, ProcedureStep},
};

operation_step! {
    /// Evicts the pods of nodes, one at a time, and waits for each replacement. It retries while a disruption budget
    /// forbids the eviction.
    pub struct Evict {
        /// The nodes to evict.
        pub on: Target,
    }
    /// Fault to inject mid-operation. The phases are `evict` and `start`.
    /// `target` is the node whose pod is affected, and `source` another running node.
    interrupt
}

register_fault!(Evict);

impl FaultKind for Evict {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "evict",
        summary: "evicts pods, respecting disruption budgets; nothing to heal",
        evidence: "each container exited, and a pod with another UID is ready",
        example: "evict: { on: leader }",
        ..POD_OPERATION
    };
    const VARIANTS: &'static [Variant] = &[Impact::Migration.variant(2, "{ on: $node }")];

    fn check(&self, _: &Topology) -> Result<(), SpecError> {
        self.common().check_procedure(&["evict", "start"])
    }

    fn procedure(&self) -> Vec<ProcedureStep> {
        vec![ProcedureStep::Pod(PodStep::Evict)]
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let nodes = context.nodes(&self.on)?;
        let fault = self.common().resolve_on_each(&nodes, &self.procedure()[0]);
        Ok(fault.affecting(nodes))
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.on]
    }
}
