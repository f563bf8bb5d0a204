//! `move_leader`: moves a shard's leadership as a durable admin operation.

use firedrill_system::{Goal, LEADERS_PHASES};

use super::PLACEMENT_OPERATION;
use crate::{
    admin::transfer_leader::successor,
    operation::{check_shard, operation_step},
    prelude::*,
};

operation_step! {
    /// Moves a shard's leadership. Unlike `transfer_leader`, which only asks the current leader, the placement group
    /// persists this operation and retries it after failures.
    pub struct MoveLeader {
        /// Shard number, starting at 0.
        pub shard: u32,
        /// New leader: the first target node that is a follower of the shard.
        pub to: Target,
    }
    /// Fault to inject mid-operation. The trigger is a phase (`move_leaders`, `aborting`).
    interrupt
}

register_fault!(MoveLeader);

impl FaultKind for MoveLeader {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "move_leader",
        summary: "moves a shard's leadership to another node, via the placement group; nothing to heal",
        example: "move_leader: { shard: 0, to: any_follower }",
        ..PLACEMENT_OPERATION
    };

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        check_shard(self.shard, topology)?;
        self.common().check_goal(LEADERS_PHASES)
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let (leader, to) = successor(self.shard, &self.to, context)?;
        let group = target::group_of(self.shard);
        let goal = Goal::MoveLeader {
            group: group.clone(),
            to: to.clone(),
        };
        let targets = leader.into_iter().chain([to]).collect();
        Ok(self.common().resolve_goal(goal, targets, vec![group]))
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.to]
    }
}
