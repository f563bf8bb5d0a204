//! `restore`: destroys the cluster and restores it from a backup.

use firedrill_backend::Capability;
use firedrill_core::{
    base::HumanDuration,
    target::{Target, Topology},
};
use firedrill_system::{ByteRate, RESTORE_PHASES};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    admin::backup::check_pace,
    operation::{CommonOptions, ExpectedOutcome, Interrupt, InterruptAction, KillTarget, OperationKind, check_timeout},
    resolve::{ResolveContext, ResolvedFault},
    spec::{FaultGroup, FaultKind, FaultKindInfo},
    spec_error::SpecError,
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

crate::register_fault!(Restore);

impl FaultKind for Restore {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "restore",
        group: FaultGroup::Migration,
        summary: "kills and wipes all nodes, then restores them from a backup of this run at a limited rate; nothing to \
         heal",
        evidence: "all processes have exited; it ends when all initial members have restored the same entries and every \
         shard has a leader",
        example: "restore: { throttle: { bytes_per_second: 262144 } }",
        needs: &[Capability::Processes, Capability::Backups, Capability::Observe],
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
            _ => Err(SpecError::Invalid(
                "nodes are down during a restore and cannot be interrupted; kill `controller`".to_owned(),
            )),
        }
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let nodes = context.all_nodes();
        let work = OperationKind::Restore {
            nodes: nodes.clone(),
            from: self.from.clone(),
            bytes_per_second: self.throttle.map(|pace| pace.bytes_per_second),
        };
        let options = CommonOptions {
            interrupt: self.interrupt.as_ref(),
            expected_outcome: self.expect_outcome.or(Some(ExpectedOutcome::Completed)),
            timeout: self.timeout,
        };
        Ok(ResolvedFault {
            affected: nodes.clone(),
            ..options.resolve(work, nodes, Vec::new())
        })
    }

    fn interrupt(&self) -> Option<&Interrupt> {
        self.interrupt.as_ref()
    }

    fn targets(&self) -> Vec<&Target> {
        Vec::new()
    }
}
