//! `disk_error`: fails calls to the target's disks.

use firedrill_backend::disk::{DiskCall, DiskFault};

use crate::prelude::*;

/// Fails calls to the disk of each target node with EIO. A node may exit in response; the heal then restarts it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DiskError {
    /// Nodes whose disks fail.
    pub target: Target,
    /// Percentage of the calls that fail: 1 to 100. Defaults to 100.
    #[serde(default = "every_call")]
    pub percent: u32,
    /// Calls to fail: any of `read`, `write` and `fsync`. Defaults to all.
    #[serde(default = "super::all_calls")]
    pub calls: Vec<DiskCall>,
}

register_fault!(DiskError);

impl FaultKind for DiskError {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "disk_error",
        group: FaultGroup::Disk,
        summary: "fails the reads, writes and fsyncs of nodes with EIO; the heal restarts a node that exited",
        evidence: "each node's disk counts the calls that it failed; none makes the run inconclusive",
        example: "disk_error: { target: leader, percent: 10, calls: [write, fsync] }",
        needs: &[Capability::FUSE_DISK],
        heals: true,
    };
    const VARIANTS: &'static [Variant] =
        &[Impact::Corruption.variant(2, "{ target: $node, percent: 30, calls: [write, fsync] }")];

    fn check(&self, _: &Topology) -> Result<(), SpecError> {
        SpecError::check_count("percent", self.percent, 100)?;
        super::check_calls(&self.calls)
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let (calls, percent) = (self.calls.clone(), self.percent);
        super::Impair(DiskFault::Error { calls, percent }).on(&self.target, context)
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.target]
    }
}

const fn every_call() -> u32 {
    100
}
