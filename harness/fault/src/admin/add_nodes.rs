//! `add_nodes`: moves replicas and leaders onto empty nodes.

use firedrill_backend::Capability;
use firedrill_core::{
    base::HumanDuration,
    target::{NodeName, Target, Topology},
};
use firedrill_system::{FILL_PHASES, Goal, Throttle};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    operation::{ExpectedOutcome, GoalOptions, Interrupt, check_node_list},
    resolve::{ResolveContext, ResolvedFault},
    spec::{FaultGroup, FaultKind, FaultKindInfo, SpecError},
};

/// Brings spare or drained nodes into service. Replicas move first, then leaders.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AddNodes {
    /// Names of the nodes to add.
    pub nodes: Vec<NodeName>,
    /// Rate limits for the operation's moves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub throttle: Option<Throttle>,
    /// Fault to inject mid-operation. The trigger is a phase (`move_replicas`, `move_leaders`, `aborting`), a phase of
    /// one of its replica moves (see `move_replica`), or a percentage of moves completed.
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

impl AddNodes {
    const fn options(&self) -> GoalOptions<'_> {
        GoalOptions {
            throttle: self.throttle,
            interrupt: self.interrupt.as_ref(),
            expected_outcome: self.expect_outcome,
            timeout: self.timeout,
        }
    }
}

crate::register_fault!(AddNodes);

impl FaultKind for AddNodes {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "add_nodes",
        group: FaultGroup::Migration,
        summary: "moves replicas, then leaders, onto spare or drained nodes, via the placement group; nothing to heal",
        evidence: "the placement group accepted the operation; it ends when a node's shard map reports its outcome",
        example: "add_nodes: { nodes: [n4] }",
        needs: &[Capability::Placement, Capability::Observe],
        heals: false,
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
