//! `rebalance`: spreads replicas evenly across nodes.

use firedrill_backend::Capability;
use firedrill_core::{
    base::HumanDuration,
    target::{Target, Topology},
};
use firedrill_system::{Goal, REPLICAS_PHASES, Throttle};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    operation::{ExpectedOutcome, GoalOptions, Interrupt},
    resolve::{ResolveContext, ResolvedFault},
    spec::{FaultGroup, FaultKind, FaultKindInfo, SpecError},
};

/// Spreads replicas evenly across nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Rebalance {
    /// Rate limits for the operation's moves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub throttle: Option<Throttle>,
    /// Fault to inject mid-operation. The trigger is a phase (`move_replicas`, `aborting`), a phase of one of its
    /// replica moves (see `move_replica`), or a percentage of moves completed.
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

impl Rebalance {
    const fn options(&self) -> GoalOptions<'_> {
        GoalOptions {
            throttle: self.throttle,
            interrupt: self.interrupt.as_ref(),
            expected_outcome: self.expect_outcome,
            timeout: self.timeout,
        }
    }
}

crate::register_fault!(Rebalance);

impl FaultKind for Rebalance {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "rebalance",
        group: FaultGroup::Migration,
        summary: "spreads replicas evenly across nodes, via the placement group; nothing to heal",
        evidence: "the placement group accepted the operation; it ends when a node's shard map reports its outcome",
        example: "rebalance: {}",
        needs: &[Capability::Placement, Capability::Observe],
        heals: false,
    };

    fn check(&self, _: &Topology) -> Result<(), SpecError> {
        self.options().check(REPLICAS_PHASES)
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        Ok(self
            .options()
            .resolve_goal(Goal::Rebalance, context.all_nodes(), Vec::new()))
    }

    fn interrupt(&self) -> Option<&Interrupt> {
        self.interrupt.as_ref()
    }

    fn targets(&self) -> Vec<&Target> {
        Vec::new()
    }
}
