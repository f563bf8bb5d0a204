//! `disk_delay`: slows down the target's disks.

use firedrill_backend::disk::{DiskCall, DiskFault};

use crate::prelude::*;

/// Longest delay of one call.
const DELAY_MAX: HumanDuration = HumanDuration::from_secs(3600);

/// Delays calls to the disk of each target node. The delays of overlapping faults add up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DiskDelay {
    /// Nodes whose disks are slow.
    pub target: Target,
    /// Delay of each call, at most 1h. The heal ends the delays in progress.
    pub delay: HumanDuration,
    /// Calls to delay: any of `read`, `write` and `fsync`. Defaults to all.
    #[serde(default = "super::all_calls")]
    pub calls: Vec<DiskCall>,
}

register_fault!(DiskDelay);

impl FaultKind for DiskDelay {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "disk_delay",
        group: FaultGroup::Disk,
        summary: "delays the reads, writes and fsyncs of nodes",
        evidence: "each node's disk counts the calls that it delayed; none makes the run inconclusive",
        example: "disk_delay: { target: leader, delay: 200ms, calls: [fsync] }",
        needs: &[Capability::FUSE_DISK],
        heals: true,
    };
    const VARIANTS: &'static [Variant] = &[Impact::Degradation.variant(1, "{ target: $node, delay: 300ms }")];

    fn check(&self, _: &Topology) -> Result<(), SpecError> {
        SpecError::check_duration("delay", self.delay, DELAY_MAX)?;
        super::check_calls(&self.calls)
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let (calls, delay) = (self.calls.clone(), self.delay.get());
        super::Impair(DiskFault::Delay { calls, delay }).on(&self.target, context)
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.target]
    }
}
