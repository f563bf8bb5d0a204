//! `drain`: moves all leaders and replicas off some nodes or a zone.

use firedrill_system::{DRAIN_PHASES, Goal};

use super::PLACEMENT_OPERATION;
use crate::{
    operation::{check_node_target, goal_step, groups_held_by},
    prelude::*,
};

goal_step! {
    /// Drains nodes. Their leaders are transferred first, then their replicas move to eligible nodes.
    pub struct Drain {
        /// Nodes or zone to drain.
        pub on: Target,
        /// Allows the drain even if it puts all replicas of a shard in one zone. Defaults to false.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub any_zone: bool,
    }
    /// Fault to inject mid-operation. The trigger is a phase (`hand_over`, `move_replicas`, `aborting`), a phase of one
    /// of its replica moves (see `move_replica`), or a percentage of moves completed.
    interrupt
}

register_fault!(Drain);

impl FaultKind for Drain {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "drain",
        summary: "moves leaders, then replicas, off some nodes or a zone, via the placement group; nothing to heal",
        example: "drain: { on: { node: n3 } }",
        ..PLACEMENT_OPERATION
    };

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        check_node_target(&self.on, topology)?;
        self.common().check_goal(DRAIN_PHASES)
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let nodes = context.nodes(&self.on)?;
        let needs = groups_held_by(&nodes, context);
        let any_zone = self.any_zone;
        let goal = match &self.on {
            Target::Zone(zone) => Goal::DrainZone {
                zone: zone.clone(),
                any_zone,
            },
            _ => Goal::DrainNodes {
                nodes: nodes.clone(),
                any_zone,
            },
        };
        Ok(self.common().resolve_goal(goal, nodes, needs))
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.on]
    }
}
