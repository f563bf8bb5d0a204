//! `move_replica`: moves one replica of a shard to another node.

use firedrill_core::target::ShardRef;
use firedrill_system::{AdminOperation, ByteRate, MOVE_PHASES};

use super::PLACEMENT_OPERATION;
use crate::{
    admin::backup::check_pace,
    operation::{Checkpoint, InterruptAction, Trigger, check_timeout, operation_step},
    prelude::*,
};

operation_step! {
    /// Moves one replica of a shard to another node.
    pub struct MoveReplica {
        /// Shard number, starting at 0.
        pub shard: u32,
        /// Source: the first target node that holds a replica of the shard. Defaults to the shard's leader.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub from: Option<Target>,
        /// Destination: the first target node that holds no replica of the shard.
        pub to: Target,
        /// Rate limit for sending the snapshot. Defaults to the nodes' configured limit.
        #[serde(default, skip_serializing_if = "Option::is_none")]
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

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        target::check(&self.from(), topology)?;
        check_pace(self.throttle)?;
        check_timeout(self.timeout)?;
        if let Some(interrupt) = &self.interrupt {
            interrupt.check(MOVE_PHASES)?;
            let voting = |phase: &str| matches!(phase, "enter_joint" | "leave_joint");
            if let (InterruptAction::Abort, Trigger::Phase(phase)) = (interrupt.with, &interrupt.at)
                && voting(phase)
            {
                return Err(SpecError::Invalid(format!(
                    "cannot abort a move in `{phase}`: the new replica is already a voter; use `at: \
                     add_learner` or `at: catch_up`"
                )));
            }
        }
        Ok(())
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

    fn has_interrupt(&self) -> bool {
        self.interrupt.is_some()
    }

    fn targets(&self) -> Vec<&Target> {
        self.from.iter().chain([&self.to]).collect()
    }
}
