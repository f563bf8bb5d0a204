//! `rolling_update`: has Kubernetes replace the pods of a StatefulSet.

use firedrill_backend::Revision;

use super::POD_OPERATION;
use crate::{
    operation::operation_step,
    prelude::*,
    procedure::{PodStep, ProcedureStep},
};

operation_step! {
    /// Changes the pod template of the attached StatefulSet, and waits until Kubernetes has replaced every pod. A
    /// completed update stays after the run; an unfinished one is undone.
    pub struct RollingUpdate {
        /// The new image. Defaults to the current one, as with `kubectl rollout restart`.
        pub image: Option<String>,
        /// Rolls back the run's last update instead. Defaults to false.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub undo: bool,
    }
    /// Fault to inject mid-operation. The trigger is the phase `replace`, or a percentage of pods.
    /// `target` is the node whose pod is affected, and `source` another running node.
    interrupt
}

register_fault!(RollingUpdate);

impl FaultKind for RollingUpdate {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "rolling_update",
        group: FaultGroup::Deploy,
        summary: "has Kubernetes replace all pods of the attached StatefulSet, or rolls that back; nothing to heal",
        evidence: "every pod carries the new revision and is ready",
        example: "rolling_update: { image: \"etcd:3.5\" }",
        ..POD_OPERATION
    };
    const VARIANTS: &'static [Variant] = &[Impact::Migration.variant(2, "{ timeout: 5m }")];

    fn check(&self, _: &Topology) -> Result<(), SpecError> {
        if self.undo && self.image.is_some() {
            return SpecError::invalid("`undo` returns to the previous image; remove it or `image`");
        }
        self.common().check_procedure(&["replace"])
    }

    fn procedure(&self) -> Vec<ProcedureStep> {
        let revision = match self.undo {
            true => Revision::Previous,
            false => Revision::New(self.image.clone()),
        };
        vec![ProcedureStep::Pod(PodStep::Update(revision))]
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        Ok(self.common().resolve_on_all(&self.procedure()[0], context))
    }
}
