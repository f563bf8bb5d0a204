//! `remove_nodes`: drains nodes and removes them from the cluster permanently.

use firedrill_system::{DRAIN_PHASES, Goal};

use super::PLACEMENT_OPERATION;
use crate::{
    operation::{check_node_list, goal_step, groups_held_by},
    prelude::*,
    procedure::{LEAVE_PHASES, ProcedureStep},
};

goal_step! {
    /// Drains nodes and makes them permanently ineligible for replicas. Their processes keep running. A system of kind
    /// command runs `operations.remove_member` for each node, and then stops it.
    pub struct RemoveNodes {
        /// Names of the nodes to remove. The first five non-spare nodes of the messaging service form its placement group
        /// and cannot be removed.
        pub nodes: Vec<NodeName>,
        /// Allows the removal even if it puts all replicas of a shard in one zone. Defaults to false.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub any_zone: bool,
    }
    /// Fault to inject mid-operation. The trigger is a phase (`hand_over`, `move_replicas`, `aborting`), a phase of one
    /// of its replica moves (see `move_replica`), or a percentage of moves completed. The phases of a system of kind
    /// command are `remove_member` and `stop`.
    interrupt
}

register_fault!(RemoveNodes);

impl FaultKind for RemoveNodes {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "remove_nodes",
        summary: "removes nodes permanently; nothing to heal",
        evidence: "the placement group reports the outcome; or the operator's command succeeded and the process exited",
        needs: &[capability::REMOVE_MEMBERS],
        example: "remove_nodes: { nodes: [n4] }",
        ..PLACEMENT_OPERATION
    };

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        check_node_list(&self.nodes, topology)?;
        if topology.external.is_some() {
            if self.any_zone {
                return SpecError::invalid(
                    "`any_zone: true` has no effect, because a system of kind command places its replicas; remove it",
                );
            }
            return self.common().check_procedure(LEAVE_PHASES);
        }
        if let Some(member) = self
            .nodes
            .iter()
            .find(|node| topology.placement_members.contains(*node))
        {
            let others = topology.nodes.iter().map(|node| node.name.as_str());
            let others: Vec<&str> = others
                .filter(|name| !topology.placement_members.contains(*name))
                .collect();
            let remedy = match others.is_empty() {
                true => "all nodes are members: add others with `spares: 2`, or `drain` it".to_owned(),
                false => format!("remove one of {}, or `drain` it", others.join(", ")),
            };
            return SpecError::invalid(format!(
                "{member} is a member of the placement group and cannot be removed; {remedy}"
            ));
        }
        self.common().check_goal(DRAIN_PHASES)
    }

    fn procedure(&self) -> Vec<ProcedureStep> {
        vec![ProcedureStep::Leave]
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let nodes = context.nodes(&Target::Nodes(self.nodes.clone()))?;
        if context.topology.external.is_some() {
            let fault = self.common().resolve_on_each(&nodes, &ProcedureStep::Leave);
            return Ok(fault.affecting(nodes));
        }
        let needs = groups_held_by(&nodes, context);
        let goal = Goal::RemoveNodes {
            nodes: nodes.clone(),
            any_zone: self.any_zone,
        };
        Ok(self.common().resolve_goal(goal, nodes, needs))
    }
}
