//! `move_leader`: moves a shard's leadership as a durable admin operation.

use firedrill_backend::Capability;
use firedrill_core::{
    base::HumanDuration,
    target::{self, Target, Topology},
};
use firedrill_system::{Goal, LEADERS_PHASES};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    admin::transfer_leader::{check_successor, successor},
    operation::{ExpectedOutcome, GoalOptions, Interrupt},
    resolve::{ResolveContext, ResolvedFault},
    spec::{FaultGroup, FaultKind, FaultKindInfo},
    spec_error::SpecError,
};

/// Moves a shard's leadership. Unlike `transfer_leader`, which only asks the current leader, the placement group
/// persists this operation and retries it after failures.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MoveLeader {
    /// Shard number, starting at 0.
    pub shard: u32,
    /// New leader: the first target node that is a follower of the shard.
    pub to: Target,
    /// Fault to inject mid-operation. The trigger is a phase (`move_leaders`, `aborting`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interrupt: Option<Interrupt>,
    /// Accepted outcome. Defaults to `completed`. With an interrupt, defaults to `aborted` for `with: abort` and to
    /// `any` otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expect_outcome: Option<ExpectedOutcome>,
    /// Timeout for the operation. Defaults to 60s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout: Option<HumanDuration>,
}

impl MoveLeader {
    const fn options(&self) -> GoalOptions<'_> {
        GoalOptions {
            throttle: None,
            interrupt: self.interrupt.as_ref(),
            expected_outcome: self.expect_outcome,
            timeout: self.timeout,
        }
    }
}

crate::register_fault!(MoveLeader);

impl FaultKind for MoveLeader {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "move_leader",
        group: FaultGroup::Migration,
        summary: "moves a shard's leadership to another node, via the placement group; nothing to heal",
        evidence: "the placement group accepted the operation; it ends when a node's shard map reports its outcome",
        example: "move_leader: { shard: 0, to: any_follower }",
        needs: &[Capability::Placement, Capability::Observe],
        heals: false,
    };

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        check_successor(self.shard, &self.to, topology)?;
        self.options().check(LEADERS_PHASES)
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let (leader, to) = successor(self.shard, &self.to, context)?;
        let group = target::group_of(self.shard);
        let goal = Goal::MoveLeader {
            group: group.clone(),
            to: to.clone(),
        };
        let targets = leader.into_iter().chain([to]).collect();
        Ok(self.options().resolve_goal(goal, targets, vec![group]))
    }

    fn interrupt(&self) -> Option<&Interrupt> {
        self.interrupt.as_ref()
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.to]
    }
}
