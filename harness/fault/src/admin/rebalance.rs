//! `rebalance`: spreads replicas evenly across nodes.

use firedrill_system::{Goal, REPLICAS_PHASES};

use super::PLACEMENT_OPERATION;
use crate::{operation::goal_step, prelude::*};

goal_step! {
    /// Spreads replicas evenly across nodes.
    #[derive(Default)]
    pub struct Rebalance {}
    /// Fault to inject mid-operation. The trigger is a phase (`move_replicas`, `aborting`), a phase of one of its
    /// replica moves (see `move_replica`), or a percentage of moves completed.
    interrupt
}

register_fault!(Rebalance);

impl FaultKind for Rebalance {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "rebalance",
        summary: "spreads replicas evenly across nodes, via the placement group; nothing to heal",
        example: "rebalance: {}",
        ..PLACEMENT_OPERATION
    };

    fn check(&self, _: &Topology) -> Result<(), SpecError> {
        self.common().check_goal(REPLICAS_PHASES)
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        Ok(self
            .common()
            .resolve_goal(Goal::Rebalance, context.all_nodes(), Vec::new()))
    }
}
