//! `add_nodes`: brings spare nodes into service.

use firedrill_system::{FILL_PHASES, Goal};

use super::PLACEMENT_OPERATION;
use crate::{
    operation::{check_node_list, goal_step},
    prelude::*,
    procedure::{JOIN_PHASES, ProcedureStep},
};

goal_step! {
    /// Brings spare or drained nodes into service. Replicas move first, then leaders. A system of kind command
    /// starts its spares one at a time, with the commands in its `operations`.
    pub struct AddNodes {
        /// Names of the nodes to add.
        pub nodes: Vec<NodeName>,
    }
    /// Fault to inject mid-operation. The trigger is a phase (`move_replicas`, `move_leaders`, `aborting`), a phase of
    /// one of its replica moves (see `move_replica`), or a percentage of moves completed. The phases of a system of kind
    /// command are `add_member`, `init`, `start`, `after_join` and `catch_up`.
    interrupt
}

register_fault!(AddNodes);

impl FaultKind for AddNodes {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "add_nodes",
        summary: "brings spare or drained nodes into service; nothing to heal",
        evidence: "the placement group reports the outcome; or the new process is ready, has caught up, and serves or \
         reports a replica at the end",
        needs: &[capability::ADD_MEMBERS],
        example: "add_nodes: { nodes: [n4] }",
        ..PLACEMENT_OPERATION
    };
    const VARIANTS: &'static [Variant] = &[Impact::Migration.variant(2, "{ nodes: [$spare], timeout: 3m }")];

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        check_node_list(&self.nodes, topology)?;
        let Some(external) = &topology.external else {
            return self.common().check_goal(FILL_PHASES);
        };
        if let Some(node) = self.nodes.iter().find(|node| !external.spares.contains(*node)) {
            return SpecError::invalid(format!(
                "{node} is not a spare; add one with `spares: 1`, or use `replace_node`"
            ));
        }
        self.common().check_procedure(JOIN_PHASES)
    }

    fn procedure(&self) -> Vec<ProcedureStep> {
        vec![ProcedureStep::Join]
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        if context.topology.external.is_some() {
            self.nodes
                .iter()
                .try_for_each(|node| unused_spare(node, context).map(drop))?;
            return Ok(self.common().resolve_on_each(&self.nodes, &ProcedureStep::Join));
        }
        let nodes = context.nodes(&Target::Nodes(self.nodes.clone()))?;
        let goal = Goal::AddNodes { nodes: nodes.clone() };
        Ok(self.common().resolve_goal(goal, nodes, Vec::new()))
    }
}

/// Returns `node` if it is a spare that no step has added yet.
pub(super) fn unused_spare(node: &NodeName, context: &ResolveContext<'_>) -> Result<NodeName, SpecError> {
    let spare = context.topology.external.as_ref().and_then(|it| it.spares.get(node));
    spare
        .cloned()
        .ok_or_else(|| SpecError::NoMatch(format!("the spare {node} has already been added")))
}
