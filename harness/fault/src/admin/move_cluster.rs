//! `move_cluster`: migrates the service to a new cluster.

use firedrill_system::{AdminOperation, ByteRate, MOVE_CLUSTER_PHASES};

use crate::{
    operation::{Checkpoint, InterruptAction, KillTarget, check_node_target, check_rate, operation_step},
    prelude::*,
};

operation_step! {
    /// Copies all data while the cluster serves, stops the cluster permanently, bootstraps a new one on spare nodes from
    /// the copy, and redirects clients to it.
    pub struct MoveCluster {
        /// Initial members of the new cluster. They must be spare nodes without replicas.
        pub to: Target,
        /// Rate limit per node for writing and reading the copy. Defaults to the nodes' configured limit.
        pub throttle: Option<ByteRate>,
    }
    /// Fault to inject mid-operation. The trigger is a phase of the old cluster (`copy`, `freeze`, `drain`, `certify`),
    /// a phase of the new one (`stop`, `restore`, `start`, `lead`), or `aborting`. Supports `abort` and killing
    /// `source` (a copying node), `placement_leader` or `controller`.
    interrupt
}

register_fault!(MoveCluster);

impl FaultKind for MoveCluster {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "move_cluster",
        group: FaultGroup::Migration,
        summary: "migrates all data to a new cluster of spare nodes, which replaces the old one; nothing to heal",
        evidence: "the placement group accepted the operation; it ends when all initial members have restored the same \
         entries and every shard has a leader in the new cluster",
        example: "move_cluster: { to: { nodes: [n2, n3] } }",
        needs: &[
            capability::PLACEMENT,
            Capability::PROCESSES,
            capability::BACKUPS,
            capability::OBSERVE,
        ],
        heals: false,
    };

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        check_node_target(&self.to, topology)?;
        check_rate(self.throttle.map(|it| it.bytes_per_second))?;
        self.common().check(MOVE_CLUSTER_PHASES, |action, _| match action {
            InterruptAction::Kill(KillTarget::Target) | InterruptAction::Partition(_) => Some(
                "the new cluster's nodes are down until it opens; kill `source` (a copying node), `placement_leader` \
         or `controller`",
            ),
            _ => None,
        })
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let to = context.nodes(&self.to)?;
        let holds = |node: &&String| context.statuses.get(*node).is_some_and(|it| !it.groups.is_empty());
        if let Some(node) = to.iter().find(holds) {
            return Err(SpecError::NoMatch(format!(
                "{node} holds replicas of this cluster and cannot bootstrap a new one"
            )));
        }
        let work = Checkpoint::request(AdminOperation::MoveCluster {
            to: to.clone(),
            bytes_per_second: self.throttle.map(|pace| pace.bytes_per_second),
        });
        // No client is served between the freeze and the opening of the new cluster.
        let needs = context.topology.groups.keys().cloned().collect();
        Ok(self.common().resolve(work, to, needs))
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.to]
    }
}
