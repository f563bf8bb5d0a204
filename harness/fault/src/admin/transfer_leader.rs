//! `transfer_leader`: transfers a shard's leadership gracefully.

use firedrill_backend::Capability;
use firedrill_core::target::{self, NodeName, ShardRef, Target, Topology};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    resolve::{Action, ResolveContext, ResolvedFault},
    spec::{FaultGroup, FaultKind, FaultKindInfo},
    spec_error::SpecError,
};

/// Asks a shard's leader to transfer leadership to a follower.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TransferLeader {
    /// Shard number, starting at 0.
    pub shard: u32,
    /// New leader: the first target node that is a follower of the shard.
    pub to: Target,
}

crate::register_fault!(TransferLeader);

impl FaultKind for TransferLeader {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "transfer_leader",
        group: FaultGroup::Consensus,
        summary: "transfers a shard's leadership gracefully; nothing to heal",
        evidence: "the new leader reports that it leads in a higher term",
        example: "transfer_leader: { shard: 0, to: any_follower }",
        needs: &[Capability::LeaderTransfer, Capability::Observe],
        heals: false,
    };

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        check_successor(self.shard, &self.to, topology)
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let (leader, to) = successor(self.shard, &self.to, context)?;
        let group = target::group_of(self.shard);
        Ok(ResolvedFault {
            not_running: Vec::new(),
            targets: leader.into_iter().chain([to.clone()]).collect(),
            affected: Vec::new(),
            needs: vec![group.clone()],
            action: Action::TransferLeader { group, to },
        })
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.to]
    }
}

/// Validates that `shard` and `to` exist.
pub(crate) fn check_successor(shard: u32, to: &Target, topology: &Topology) -> Result<(), SpecError> {
    target::check(&Target::LeaderOf(ShardRef { shard }), topology)?;
    Ok(target::check(to, topology)?)
}

/// Returns the current leader of `shard` and the first node in `to` that is one of its followers.
pub(crate) fn successor(
    shard: u32,
    to: &Target,
    context: &mut ResolveContext<'_>,
) -> Result<(Vec<NodeName>, NodeName), SpecError> {
    let group = target::group_of(shard);
    let leader = context.nodes(&Target::LeaderOf(ShardRef { shard }))?;
    let holders = context.holders(&group);
    let candidates = match to {
        // Use the followers of this shard, because a node that follows in most shards may lead this one. Prefer nodes
        // that report a replica.
        Target::AnyFollower => {
            let mut followers = context.nodes(&Target::FollowersOf(ShardRef { shard }))?;
            let holds = |node: &NodeName| {
                let status = context.statuses.get(node);
                status.is_some_and(|status| status.groups.iter().any(|it| it.group == group))
            };
            followers.sort_by_key(|node| !holds(node));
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
