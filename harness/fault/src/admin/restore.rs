//! `restore`: destroys the cluster and restores it from a backup.

use firedrill_system::{ByteRate, RESTORE_PHASES};

use crate::{
    operation::{
        Checkpoint, ExpectedOutcome, InterruptAction, KillTarget, RestoreCheckpoint, check_rate, operation_step,
    },
    prelude::*,
};

operation_step! {
    /// Kills all nodes at once, empties their data directories, restores each initial member from a backup of this run
    /// (snapshots plus log), and starts all nodes. It cannot be rolled back, so `expect_outcome` always defaults to
    /// `completed`.
    #[derive(Default)]
    pub struct Restore {
        /// The step that took the backup, such as `1-backup`. Defaults to the most recently finished backup.
        pub from: Option<String>,
        /// Read rate limit per node. Defaults to the nodes' configured limit.
        pub throttle: Option<ByteRate>,
    }
    /// Fault to inject mid-operation. The trigger is a phase (`stop`, `restore`, `start`, `lead`) or a percentage of
    /// nodes restored. Supports only `kill: controller`, because the nodes are down.
    interrupt
}

register_fault!(Restore);

impl FaultKind for Restore {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "restore",
        group: FaultGroup::Migration,
        summary: "kills and wipes all nodes, then restores them from a backup of this run at a limited rate; nothing to \
         heal",
        evidence: "all processes have exited; it ends when all initial members have restored the same entries and every \
         shard has a leader",
        example: "restore: { throttle: { bytes_per_second: 262144 } }",
        needs: &[Capability::PROCESSES, capability::BACKUPS, capability::OBSERVE],
        heals: false,
    };

    fn check(&self, _: &Topology) -> Result<(), SpecError> {
        check_rate(self.throttle.map(|it| it.bytes_per_second))?;
        self.common().check(RESTORE_PHASES, |action, _| {
            let refusal = "nodes are down during a restore and cannot be interrupted; kill `controller`";
            (action != InterruptAction::Kill(KillTarget::Controller)).then_some(refusal)
        })
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let nodes = context.all_nodes();
        let rate = self.throttle.map(|pace| pace.bytes_per_second);
        let work = Checkpoint::Restore(Box::new(RestoreCheckpoint::new(nodes.clone(), self.from.clone(), rate)));
        let mut options = self.common();
        options.expected_outcome.get_or_insert(ExpectedOutcome::Completed);
        Ok(options.resolve(work, nodes.clone(), Vec::new()).affecting(nodes))
    }
}
