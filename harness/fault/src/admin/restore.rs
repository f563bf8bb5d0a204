//! `restore`: destroys the cluster and restores it from a backup.

use firedrill_system::{ByteRate, RESTORE_PHASES};

use crate::{
    admin::backup::check_pace,
    operation::{
        Checkpoint, CommonOptions, ExpectedOutcome, Interrupt, InterruptAction, KillTarget, RestoreCheckpoint,
        check_timeout,
    },
    prelude::*,
};

/// Kills all nodes at once, empties their data directories, restores each initial member from a backup of this run
/// (snapshots plus log), and starts all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Restore {
    /// The step that took the backup, such as `1-backup`. Defaults to the most recently finished backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// Read rate limit per node. Defaults to the nodes' configured limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub throttle: Option<ByteRate>,
    /// Fault to inject mid-operation. The trigger is a phase (`stop`, `restore`, `start`, `lead`) or a percentage of
    /// nodes restored. Supports only `kill: controller`, because the nodes are down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interrupt: Option<Interrupt>,
    /// Accepted outcome. Defaults to `completed`. A restore cannot be rolled back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expect_outcome: Option<ExpectedOutcome>,
    /// Timeout for the operation. Defaults to 60s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout: Option<HumanDuration>,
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
        check_pace(self.throttle)?;
        check_timeout(self.timeout)?;
        let Some(interrupt) = &self.interrupt else {
            return Ok(());
        };
        interrupt.check(RESTORE_PHASES)?;
        match interrupt.with {
            InterruptAction::Kill(KillTarget::Controller) => Ok(()),
            _ => SpecError::invalid("nodes are down during a restore and cannot be interrupted; kill `controller`"),
        }
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let nodes = context.all_nodes();
        let rate = self.throttle.map(|pace| pace.bytes_per_second);
        let work = Checkpoint::Restore(Box::new(RestoreCheckpoint::new(nodes.clone(), self.from.clone(), rate)));
        let options = CommonOptions {
            interrupt: self.interrupt.as_ref(),
            expected_outcome: self.expect_outcome.or(Some(ExpectedOutcome::Completed)),
            timeout: self.timeout,
        };
        Ok(options.resolve(work, nodes.clone(), Vec::new()).affecting(nodes))
    }

    fn has_interrupt(&self) -> bool {
        self.interrupt.is_some()
    }
}
