//! `add_nodes`: moves replicas and leaders onto empty nodes.

use firedrill_core::target::{NodeName, Target, Topology};
use firedrill_system::{FILL_PHASES, Goal};

use super::PLACEMENT_OPERATION;
use crate::{
    operation::{Interrupt, check_node_list, goal_step},
    resolve::{ResolveContext, ResolvedFault},
    spec::{FaultKind, FaultKindInfo},
    spec_error::SpecError,
};

goal_step! {
    /// Brings spare or drained nodes into service. Replicas move first, then leaders.
    pub struct AddNodes {
        /// Names of the nodes to add.
        pub nodes: Vec<NodeName>,
    }
    /// Fault to inject mid-operation. The trigger is a phase (`move_replicas`, `move_leaders`, `aborting`), a phase of
    /// one of its replica moves (see `move_replica`), or a percentage of moves completed.
    interrupt
}

crate::register_fault!(AddNodes);

impl FaultKind for AddNodes {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "add_nodes",
        summary: "moves replicas, then leaders, onto spare or drained nodes, via the placement group; nothing to heal",
        example: "add_nodes: { nodes: [n4] }",
        ..PLACEMENT_OPERATION
    };

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        check_node_list(&self.nodes, topology)?;
        self.options().check(FILL_PHASES)
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let nodes = context.nodes(&Target::Nodes(self.nodes.clone()))?;
        let goal = Goal::AddNodes { nodes: nodes.clone() };
        Ok(self.options().resolve_goal(goal, nodes, Vec::new()))
    }

    fn interrupt(&self) -> Option<&Interrupt> {
        self.interrupt.as_ref()
    }

    fn targets(&self) -> Vec<&Target> {
        Vec::new()
    }
}
