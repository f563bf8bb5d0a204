//! `spread_leaders`: spreads shard leaders evenly across zones and nodes.

use firedrill_backend::Capability;
use firedrill_core::{
    base::HumanDuration,
    target::{Target, Topology},
};
use firedrill_system::{Goal, LEADERS_PHASES, Throttle};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    operation::{ExpectedOutcome, GoalOptions, Interrupt},
    resolve::{ResolveContext, ResolvedFault},
    spec::{FaultGroup, FaultKind, FaultKindInfo, SpecError},
};

/// Spreads shard leaders evenly across zones, then across the nodes of each zone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SpreadLeaders {
    /// Rate limits for the operation's moves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub throttle: Option<Throttle>,
    /// Fault to inject mid-operation. The trigger is a phase (`move_leaders`, `aborting`) or a percentage of moves
    /// completed.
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

impl SpreadLeaders {
    const fn options(&self) -> GoalOptions<'_> {
        GoalOptions {
            throttle: self.throttle,
            interrupt: self.interrupt.as_ref(),
            expected_outcome: self.expect_outcome,
            timeout: self.timeout,
        }
    }
}

crate::register_fault!(SpreadLeaders);

impl FaultKind for SpreadLeaders {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "spread_leaders",
        group: FaultGroup::Migration,
        summary: "spreads leaders evenly across zones and their nodes, via the placement group; nothing to heal",
        evidence: "the placement group accepted the operation; it ends when a node's shard map reports its outcome",
        example: "spread_leaders: {}",
        needs: &[Capability::Placement, Capability::Observe],
        heals: false,
    };

    fn check(&self, _: &Topology) -> Result<(), SpecError> {
        self.options().check(LEADERS_PHASES)
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        Ok(self
            .options()
            .resolve_goal(Goal::SpreadLeaders, context.all_nodes(), Vec::new()))
    }

    fn interrupt(&self) -> Option<&Interrupt> {
        self.interrupt.as_ref()
    }

    fn targets(&self) -> Vec<&Target> {
        Vec::new()
    }
}
