//! `transfer_leader`: transfers leadership gracefully, as in a planned switchover.

use firedrill_core::target::ShardRef;

use crate::{
    operation::{check_shard, operation_step},
    prelude::*,
    procedure::{ProcedureStep, SWITCHOVER_PHASES},
};

operation_step! {
    /// Asks a leader to transfer leadership to a follower. A system of kind command runs `operations.switchover`; only
    /// it accepts `interrupt`, `expect_outcome` and `timeout`.
    pub struct TransferLeader {
        /// Shard number, starting at 0. Required, except for a system of kind command.
        pub shard: Option<u32>,
        /// New leader: the first target node that is a follower.
        pub to: Target,
    }
    /// Fault to inject mid-operation. The trigger is a phase (`switchover`, `lead`).
    interrupt
}

impl TransferLeader {
    fn resolve_switchover(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let leader = context.nodes(&Target::Leader)?;
        let mut candidates = context.nodes(&self.to)?;
        if self.to == Target::AnyFollower {
            // The random choice may hold no replica, like a sentinel.
            candidates.extend(context.all_nodes());
        }
        let followed = |node: &NodeName| {
            let groups = &context.statuses.get(node)?.groups;
            Some((node.clone(), groups.iter().find(|it| !it.leader)?.group.clone()))
        };
        let (to, group) = candidates
            .iter()
            .find_map(followed)
            .ok_or_else(|| SpecError::NoMatch(format!("none of {} reports being a follower", candidates.join(", "))))?;
        let steps = vec![(to, ProcedureStep::Switchover(group))];
        Ok(self.common().resolve_procedure(steps).affecting(leader))
    }
}

register_fault!(TransferLeader);

impl FaultKind for TransferLeader {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "transfer_leader",
        group: FaultGroup::Consensus,
        summary: "transfers leadership gracefully; nothing to heal",
        evidence: "the new leader reports that it leads, in a higher term or as the only one",
        example: "transfer_leader: { shard: 0, to: any_follower }",
        needs: &[capability::LEADER_TRANSFER, capability::OBSERVE],
        heals: false,
    };
    const VARIANTS: &'static [Variant] = &[
        Impact::Migration.variant(4, "{ to: any_follower }"),
        Impact::Migration.variant(2, "{ shard: 0, to: any_follower }"),
    ];

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        let has_options = self.interrupt.is_some() || self.expect_outcome.is_some() || self.timeout.is_some();
        match (self.shard, &topology.external) {
            (Some(_), None) if has_options => SpecError::invalid(
                "only a system of kind command accepts `interrupt`, `expect_outcome` and `timeout`; use `move_leader`",
            ),
            (Some(shard), None) => check_shard(shard, topology),
            (None, None) => SpecError::invalid("no shard is given; add `shard: 0`"),
            (Some(_), Some(_)) => SpecError::invalid("`operations.switchover` takes no shard; remove `shard`"),
            (None, Some(_)) => self.common().check_procedure(SWITCHOVER_PHASES),
        }
    }

    fn procedure(&self) -> Vec<ProcedureStep> {
        vec![ProcedureStep::Switchover(String::new())]
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let Some(shard) = self.shard else {
            return self.resolve_switchover(context);
        };
        let (leader, to) = successor(shard, &self.to, context)?;
        let group = target::group_of(shard);
        let mut footprint = Footprint::of(leader.into_iter().chain([to.clone()]).collect());
        footprint.groups.push(group.clone());
        Ok(ResolvedFault::new(Transfer { group, to }, footprint))
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.to]
    }
}

/// Returns the current leader of `shard` and the first node in `to` that is one of its followers.
pub(crate) fn successor(
    shard: u32,
    to: &Target,
    context: &mut ResolveContext<'_>,
) -> Result<(Vec<NodeName>, NodeName), SpecError> {
    let group = target::group_of(shard);
    let leader = context.nodes(&Target::LeaderOf(ShardRef { shard }))?;
    let holders = context.topology.groups.get(&group).cloned().unwrap_or_default();
    let candidates = match to {
        // Use the followers of this shard, because a node that follows in most shards may lead this one. Prefer nodes
        // that report a replica.
        Target::AnyFollower => {
            let mut followers = context.nodes(&Target::FollowersOf(ShardRef { shard }))?;
            followers.sort_by_key(|node| !context.has_replica(node, &group));
            followers
        }
        _ => context.nodes(to)?,
    };
    let follows = |node: &&NodeName| holders.contains(*node) && !leader.contains(node);
    let Some(successor) = candidates.iter().find(follows) else {
        return Err(SpecError::NoMatch(format!(
            "none of {} is a follower of {group}, which is led by {}",
            candidates.join(", "),
            leader.join(", ")
        )));
    };
    Ok((leader, successor.clone()))
}

/// Asks the leader of `group` to hand over to `to`.
struct Transfer {
    group: String,
    to: NodeName,
}

#[async_trait]
impl Injector for Transfer {
    async fn inject(&mut self, fault: &FaultContext) -> Result<Injected, BoxError> {
        let (began, ended) = fault.nodes().transfer(&self.group, &self.to).await?;
        Ok(Injected::Finished { began, ended })
    }
}
