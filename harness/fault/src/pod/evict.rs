//! `evict`: evicts pods through the Eviction API.

use firedrill_core::target::{self, Target, Topology};

use super::POD_OPERATION;
use crate::{
    operation::{Interrupt, PodStep, ProcedureStep, operation_step},
    resolve::{ResolveContext, ResolvedFault},
    spec::{FaultKind, FaultKindInfo},
    spec_error::SpecError,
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

crate::register_fault!(Evict);

impl FaultKind for Evict {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "evict",
        summary: "evicts pods, respecting disruption budgets; nothing to heal",
        evidence: "each container exited, and a pod with another UID is ready",
        example: "evict: { on: leader }",
        ..POD_OPERATION
    };

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        target::check(&self.on, topology)?;
        self.common().check_procedure(&["evict", "start"])
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let nodes = context.nodes(&self.on)?;
        let steps = nodes
            .iter()
            .map(|node| (node.clone(), ProcedureStep::Pod(PodStep::Evict)));
        let fault = self.common().resolve_procedure(steps.collect());
        Ok(ResolvedFault {
            affected: nodes,
            ..fault
        })
    }

    fn interrupt(&self) -> Option<&Interrupt> {
        self.interrupt.as_ref()
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.on]
    }
}
