//! `drain_host`: moves the system's pods off a Kubernetes node.

use super::POD_OPERATION;
use crate::{
    operation::operation_step,
    prelude::*,
    procedure::{PodStep, ProcedureStep},
};

operation_step! {
    /// Cordons a Kubernetes node, evicts the system's pods on it one at a time, waits for their replacements on other
    /// hosts, and uncordons it. Other pods stay.
    pub struct DrainHost {
        /// The nodes whose hosts are drained, one after the other.
        pub of: Target,
    }
    /// Fault to inject mid-operation. The phases are `cordon`, `evict` and `start`.
    /// `target` is the node whose pod is affected, and `source` another running node.
    interrupt
}

register_fault!(DrainHost);

impl FaultKind for DrainHost {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "drain_host",
        summary: "cordons the Kubernetes node that runs the target and evicts the system's pods from it; nothing to heal",
        evidence: "each container exited, and a pod with another UID became ready while the host was cordoned",
        example: "drain_host: { of: leader }",
        ..POD_OPERATION
    };

    fn check(&self, _: &Topology) -> Result<(), SpecError> {
        self.common().check_procedure(&["cordon", "evict", "start"])
    }

    fn procedure(&self) -> Vec<ProcedureStep> {
        vec![ProcedureStep::Pod(PodStep::DrainHost)]
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let nodes = context.nodes(&self.of)?;
        let fault = self.common().resolve_on_each(&nodes, &self.procedure()[0]);
        Ok(fault.affecting(context.all_nodes()))
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.of]
    }
}
