//! `scale`: changes the number of replicas of a StatefulSet.

use super::POD_OPERATION;
use crate::{
    operation::operation_step,
    prelude::*,
    procedure::{PodStep, ProcedureStep},
};

operation_step! {
    /// Scales the attached StatefulSet, one pod at a time. The new size stays after the run.
    pub struct Scale {
        /// The number of replicas, at most `nodes` plus `spares`.
        pub to: usize,
    }
    /// Fault to inject mid-operation. The phases are `stop` and `start`.
    /// `target` is the node whose pod is affected, and `source` another running node.
    interrupt
}

register_fault!(Scale);

impl FaultKind for Scale {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "scale",
        summary: "adds or removes pods of the attached StatefulSet; nothing to heal",
        evidence: "each new pod is ready, and each removed container has exited",
        example: "scale: { to: 2 }",
        ..POD_OPERATION
    };

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        let (to, max) = (self.to, topology.nodes.len());
        if !(1..=max).contains(&to) {
            return SpecError::invalid(format!("`to: {to}` is out of range; use 1 to {max}, or add `spares`"));
        }
        self.common().check_procedure(&["stop", "start"])
    }

    fn procedure(&self) -> Vec<ProcedureStep> {
        vec![ProcedureStep::Pod(PodStep::Scale(self.to))]
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        if self.to == context.topology.nodes.len() {
            return Err(SpecError::NoMatch(format!("the system already has {} nodes", self.to)));
        }
        Ok(self.common().resolve_on_all(&self.procedure()[0], context))
    }
}
