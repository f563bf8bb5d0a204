//! `drain`: moves all leaders and replicas off some nodes or a zone.

use firedrill_backend::Capability;
use firedrill_core::{
    base::HumanDuration,
    target::{Target, Topology},
};
use firedrill_system::{DRAIN_PHASES, Goal, Throttle};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    operation::{ExpectedOutcome, GoalOptions, Interrupt, check_node_target, groups_held_by},
    resolve::{ResolveContext, ResolvedFault},
    spec::{FaultGroup, FaultKind, FaultKindInfo, SpecError},
};

/// Drains nodes. Their leaders are transferred first, then their replicas move to eligible nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Drain {
    /// Nodes or zone to drain.
    pub on: Target,
    /// Allows the drain even if it puts all replicas of a shard in one zone. Defaults to false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub any_zone: bool,
    /// Rate limits for the operation's moves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub throttle: Option<Throttle>,
    /// Fault to inject mid-operation. The trigger is a phase (`hand_over`, `move_replicas`, `aborting`), a phase of one
    /// of its replica moves (see `move_replica`), or a percentage of moves completed.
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

impl Drain {
    const fn options(&self) -> GoalOptions<'_> {
        GoalOptions {
            throttle: self.throttle,
            interrupt: self.interrupt.as_ref(),
            expected_outcome: self.expect_outcome,
            timeout: self.timeout,
        }
    }
}

crate::register_fault!(Drain);

impl FaultKind for Drain {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "drain",
        group: FaultGroup::Migration,
        summary: "moves leaders, then replicas, off some nodes or a zone, via the placement group; nothing to heal",
        evidence: "the placement group accepted the operation; it ends when a node's shard map reports its outcome",
        example: "drain: { on: { node: n3 } }",
        needs: &[Capability::Placement, Capability::Observe],
        heals: false,
    };

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        check_node_target(&self.on, topology)?;
        self.options().check(DRAIN_PHASES)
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
        Ok(self.options().resolve_goal(goal, nodes, needs))
    }

    fn interrupt(&self) -> Option<&Interrupt> {
        self.interrupt.as_ref()
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.on]
    }
}
