//! `disk_full`: leaves no free space on the target's disks.

use firedrill_backend::disk::DiskFault;

use crate::prelude::*;

/// Fails calls that create or grow a file with ENOSPC, and reports no free space. Overwriting still works. A node may
/// exit in response; the heal then restarts it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DiskFull {
    /// Nodes whose disks are full.
    pub target: Target,
}

register_fault!(DiskFull);

impl FaultKind for DiskFull {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "disk_full",
        group: FaultGroup::Disk,
        summary: "fails calls that need disk space with ENOSPC; the heal restarts a node that exited",
        evidence: "each node's disk counts the calls that it failed; none makes the run inconclusive",
        example: "disk_full: { target: leader }",
        needs: &[Capability::FUSE_DISK],
        heals: true,
    };
    const VARIANTS: &'static [Variant] = &[Impact::Corruption.variant(1, "{ target: $node }")];

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        super::Impair(DiskFault::Full).on(&self.target, context)
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.target]
    }
}
