//! `spread_leaders`: spreads shard leaders evenly across zones and nodes.

use firedrill_system::{Goal, LEADERS_PHASES};

use super::PLACEMENT_OPERATION;
use crate::{operation::goal_step, prelude::*};

goal_step! {
    /// Spreads shard leaders evenly across zones, then across the nodes of each zone.
    #[derive(Default)]
    pub struct SpreadLeaders {}
    /// Fault to inject mid-operation. The trigger is a phase (`move_leaders`, `aborting`) or a percentage of moves
    /// completed.
    interrupt
}

register_fault!(SpreadLeaders);

impl FaultKind for SpreadLeaders {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "spread_leaders",
        summary: "spreads leaders evenly across zones and their nodes, via the placement group; nothing to heal",
        example: "spread_leaders: {}",
        ..PLACEMENT_OPERATION
    };

    fn check(&self, _: &Topology) -> Result<(), SpecError> {
        if let Some(bytes) = self.throttle.and_then(|throttle| throttle.bytes_per_second) {
            return SpecError::invalid(format!(
                "`bytes_per_second: {bytes}` has no effect, because moving a leader copies no data; use `moves_max`"
            ));
        }
        self.common().check_goal(LEADERS_PHASES)
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        Ok(self
            .common()
            .resolve_goal(Goal::SpreadLeaders, context.all_nodes(), Vec::new()))
    }
}
