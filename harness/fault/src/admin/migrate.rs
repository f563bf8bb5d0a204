//! `migrate`: moves all replicas of some shards to other nodes.

use firedrill_system::{Goal, REPLICAS_PHASES};

use super::PLACEMENT_OPERATION;
use crate::{
    operation::{check_node_target, check_shard, goal_step, groups_held_by, repeated},
    prelude::*,
};

goal_step! {
    /// Moves shards between nodes. Replicas move one at a time, and each shard keeps serving.
    pub struct Migrate {
        /// Shards to move: a list of numbers, or `all`.
        pub shards: Shards,
        /// Source nodes. Only replicas on these nodes move. Defaults to every node that is not in `to`.
        pub from: Option<Target>,
        /// Destination nodes. There must be at least as many as a shard has replicas.
        pub to: Target,
    }
    /// Fault to inject mid-operation. The trigger is a phase (`move_replicas`, `aborting`), a phase of one of its
    /// replica moves (see `move_replica`), or a percentage of moves completed.
    interrupt
}

register_fault!(Migrate);

impl FaultKind for Migrate {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "migrate",
        summary: "moves all replicas of some shards to other nodes, via the placement group; nothing to heal",
        example: "migrate: { shards: [0], to: { nodes: [n2, n3] } }",
        ..PLACEMENT_OPERATION
    };
    const LABEL: Option<&'static str> = Some("migration");

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        self.shards.check(topology)?;
        for target in self.from.iter().chain([&self.to]) {
            check_node_target(target, topology)?;
        }
        self.common().check_goal(REPLICAS_PHASES)
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let from = self.from.as_ref().map(|from| context.nodes(from)).transpose()?;
        let to = context.nodes(&self.to)?;
        let needs = match (&self.shards, &from) {
            (Shards::Listed(shards), _) => shards.iter().map(|shard| target::group_of(*shard)).collect(),
            (Shards::All, Some(from)) => groups_held_by(from, context),
            (Shards::All, None) => Vec::new(),
        };
        let mut targets = from.clone().unwrap_or_default();
        let sources = from.as_deref().unwrap_or_default();
        targets.extend(to.iter().filter(|node| !sources.contains(node)).cloned());
        let goal = Goal::MoveShards {
            groups: match &self.shards {
                Shards::All => Vec::new(),
                Shards::Listed(_) => needs.clone(),
            },
            from,
            to,
        };
        Ok(self.common().resolve_goal(goal, targets, needs))
    }

    fn targets(&self) -> Vec<&Target> {
        self.from.iter().chain([&self.to]).collect()
    }
}

/// A selection of shards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(
    rename_all = "snake_case",
    expecting = "expected a list of shards such as [0, 1], or `all`"
)]
pub enum Shards {
    /// All shards.
    All,
    /// The shards with these numbers, starting at 0.
    #[serde(untagged)]
    Listed(#[schemars(length(min = 1))] Vec<u32>),
}

impl Shards {
    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        let Self::Listed(shards) = self else { return Ok(()) };
        if shards.is_empty() {
            return SpecError::invalid("`shards: []` is empty; list some shards, or use `all`");
        }
        if let Some(shard) = repeated(shards) {
            return SpecError::invalid(format!("shard {shard} is listed twice; remove the duplicate"));
        }
        shards.iter().try_for_each(|shard| check_shard(*shard, topology))
    }
}
