//! `replace_node`: replaces a member of an external system that has lost its data.

use super::add_nodes::unused_spare;
use crate::{
    operation::operation_step,
    prelude::*,
    procedure::{JOIN_PHASES, ProcedureStep},
};

operation_step! {
    /// Kills a node of a system of kind command, erases its directory and runs `operations.remove_member`. Then adds an
    /// empty node, like `add_nodes`.
    pub struct ReplaceNode {
        /// The node to replace. If the target selects several, the first is used.
        pub on: Target,
        /// The spare that takes its place. By default the node itself joins again, under the same name and addresses.
        pub with: Option<NodeName>,
    }
    /// Fault to inject mid-operation. The trigger is a phase: `stop`, `erase`, `remove_member`, `add_member`, `init`,
    /// `start`, `after_join` or `catch_up`.
    interrupt
}

register_fault!(ReplaceNode);

impl FaultKind for ReplaceNode {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "replace_node",
        group: FaultGroup::Migration,
        summary: "kills a node, erases its data and lets an empty node join in its place; nothing to heal",
        evidence: "the process exited and its directory is empty; the new process is ready, has caught up, and serves \
         or reports a replica at the end",
        example: "replace_node: { on: { node: n3 } }",
        needs: &[capability::EXEC, capability::REMOVE_MEMBERS],
        heals: false,
    };
    const VARIANTS: &'static [Variant] = &[Impact::DiskLoss.variant(2, "{ on: $node, timeout: 3m }")];

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        if let (Some(node), Some(external)) = (&self.with, &topology.external)
            && !external.spares.contains(node)
        {
            return SpecError::invalid(format!(
                "{node} is not a spare; add one with `spares: 1`, or remove `with`"
            ));
        }
        self.common()
            .check_procedure(&[&["stop", "erase", "remove_member"], JOIN_PHASES].concat())
    }

    fn procedure(&self) -> Vec<ProcedureStep> {
        vec![ProcedureStep::Discard, ProcedureStep::Join]
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let old = context.nodes(&self.on)?.swap_remove(0);
        let new = match &self.with {
            Some(spare) => unused_spare(spare, context)?,
            None => old.clone(),
        };
        let steps = vec![(old.clone(), ProcedureStep::Discard), (new, ProcedureStep::Join)];
        Ok(self.common().resolve_procedure(steps).affecting(vec![old]))
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.on]
    }
}
