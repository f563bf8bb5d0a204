//! `remove_nodes`: drains nodes and removes them from the cluster permanently.

use firedrill_core::target::{NodeName, Target, Topology};
use firedrill_system::{DRAIN_PHASES, Goal};

use super::PLACEMENT_OPERATION;
use crate::{
    operation::{Interrupt, check_node_list, goal_step, groups_held_by},
    resolve::{ResolveContext, ResolvedFault},
    spec::{FaultKind, FaultKindInfo},
    spec_error::SpecError,
};

goal_step! {
    /// Drains nodes and makes them permanently ineligible for replicas. Their processes keep running.
    pub struct RemoveNodes {
        /// Names of the nodes to remove. The first five non-spare nodes form the placement group and cannot be removed.
        pub nodes: Vec<NodeName>,
        /// Allows the removal even if it puts all replicas of a shard in one zone. Defaults to false.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub any_zone: bool,
    }
    /// Fault to inject mid-operation. The trigger is a phase (`hand_over`, `move_replicas`, `aborting`), a phase of one
    /// of its replica moves (see `move_replica`), or a percentage of moves completed.
    interrupt
}

crate::register_fault!(RemoveNodes);

impl FaultKind for RemoveNodes {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "remove_nodes",
        summary: "drains nodes and removes them permanently, via the placement group; nothing to heal",
        example: "remove_nodes: { nodes: [n4] }",
        ..PLACEMENT_OPERATION
    };

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        check_node_list(&self.nodes, topology)?;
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
            return Err(SpecError::Invalid(format!(
                "{member} is a member of the placement group and cannot be removed; {remedy}"
            )));
        }
        self.options().check(DRAIN_PHASES)
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let nodes = context.nodes(&Target::Nodes(self.nodes.clone()))?;
        let needs = groups_held_by(&nodes, context);
        let goal = Goal::RemoveNodes {
            nodes: nodes.clone(),
            any_zone: self.any_zone,
        };
        Ok(self.options().resolve_goal(goal, nodes, needs))
    }

    fn interrupt(&self) -> Option<&Interrupt> {
        self.interrupt.as_ref()
    }

    fn targets(&self) -> Vec<&Target> {
        Vec::new()
    }
}
