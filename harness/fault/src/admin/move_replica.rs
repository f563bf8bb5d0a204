//! `move_replica`: moves one replica of a shard to another node.

use firedrill_core::target::ShardRef;
use firedrill_system::{AdminOperation, ByteRate, MOVE_PHASES};

use super::PLACEMENT_OPERATION;
use crate::{
    operation::{Checkpoint, InterruptAction, check_rate, operation_step},
    prelude::*,
};

operation_step! {
    /// Moves one replica of a shard to another node.
    pub struct MoveReplica {
        /// Shard number, starting at 0.
        pub shard: u32,
        /// Source: the first target node that holds a replica of the shard. Defaults to the shard's leader.
        pub from: Option<Target>,
        /// Destination: the first target node that holds no replica of the shard.
        pub to: Target,
        /// Rate limit for sending the snapshot. Defaults to the nodes' configured limit.
        pub throttle: Option<ByteRate>,
    }
    /// Fault to inject mid-operation.
    interrupt
}

impl MoveReplica {
    fn from(&self) -> Target {
        let leader = Target::LeaderOf(ShardRef { shard: self.shard });
        self.from.clone().unwrap_or(leader)
    }
}

register_fault!(MoveReplica);

impl FaultKind for MoveReplica {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "move_replica",
        summary: "moves one replica of a shard to another node, via the placement group; nothing to heal",
        example: "move_replica: { shard: 0, to: all }",
        ..PLACEMENT_OPERATION
    };
    const VARIANTS: &'static [Variant] = &[Impact::Migration.variant(2, "{ shard: 0, to: { node: $spare } }")];

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        target::check(&self.from(), topology)?;
        check_rate(self.throttle.map(|it| it.bytes_per_second))?;
        self.common().check(MOVE_PHASES, |action, at| {
            let is_late = action == InterruptAction::Abort && matches!(at, "enter_joint" | "leave_joint");
            is_late.then_some(
                "cannot abort a move once the new replica is a voter; use `at: add_learner` or `at: catch_up`",
            )
        })
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let group = target::group_of(self.shard);
        // The topology has only the initial placement, so use the nodes' current status.
        let has_replica = |node: &String| context.has_replica(node, &group);
        let holders: Vec<String> = context.all_nodes().into_iter().filter(has_replica).collect();
        let (from, to) = (context.nodes(&self.from())?, context.nodes(&self.to)?);
        let source = from.iter().find(|node| holders.contains(node));
        let destination = to.iter().find(|node| !holders.contains(node));
        let (Some(source), Some(destination)) = (source, destination) else {
            return Err(SpecError::NoMatch(format!(
                "{group} has replicas on {}: cannot move one from {} to {}",
                holders.join(", "),
                from.join(", "),
                to.join(", ")
            )));
        };
        let work = Checkpoint::request(AdminOperation::MoveReplica {
            group: group.clone(),
            from: source.clone(),
            to: destination.clone(),
            bytes_per_second: self.throttle.map(|pace| pace.bytes_per_second),
        });
        let targets = vec![source.clone(), destination.clone()];
        Ok(self.common().resolve(work, targets, vec![group]))
    }

    fn targets(&self) -> Vec<&Target> {
        self.from.iter().chain([&self.to]).collect()
    }
}
