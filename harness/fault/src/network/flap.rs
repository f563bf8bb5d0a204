//! `flap`: an intermittent partition.

use firedrill_backend::Plane;
use firedrill_core::{
    base::HumanDuration,
    target::{Target, Topology},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    network::partition::Partition,
    resolve::{Action, ResolveContext, ResolvedFault},
    spec::{FaultGroup, FaultKind, FaultKindInfo},
    spec_error::SpecError,
};

/// Maximum number of bursts in a flap.
pub const TIMES_MAX: u32 = 1000;

/// Applies and heals a partition repeatedly. Burst k starts `(k - 1) * (on + off)` after the first. Each burst is
/// recorded as a separate fault, numbered from 1. The nodes are chosen once, at the first burst.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Flap {
    /// The partition to apply in each burst.
    pub partition: Partition,
    /// Duration of each burst.
    pub on: HumanDuration,
    /// Time between bursts.
    pub off: HumanDuration,
    /// Number of bursts.
    #[schemars(range(min = 1, max = 1000))]
    pub times: u32,
}

impl Flap {
    /// Returns the time from the start of the first burst to the end of the last, in milliseconds.
    #[must_use]
    pub fn duration_ms(&self) -> u64 {
        let times = u64::from(self.times);
        let off = self.off.as_millis().saturating_mul(times.saturating_sub(1));
        self.on.as_millis().saturating_mul(times).saturating_add(off)
    }
}

crate::register_fault!(Flap);

impl FaultKind for Flap {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "flap",
        group: FaultGroup::Network,
        summary: "an intermittent partition; ends by itself after its last burst",
        evidence: "same as `partition`, for each burst",
        example: "flap: { partition: { all_nodes: true }, on: 4s, off: 3s, times: 5 }",
        needs: &[],
        heals: true,
    };

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        self.partition.check(topology)?;
        if self.on.get().is_zero() || self.off.get().is_zero() {
            return Err(SpecError::Invalid(format!(
                "`on: {}` and `off: {}` must both be longer than 0s: use `partition` for a continuous partition",
                self.on, self.off
            )));
        }
        if !(1..=TIMES_MAX).contains(&self.times) {
            return Err(SpecError::Invalid(format!(
                "`times: {}` must be from 1 to {TIMES_MAX}",
                self.times
            )));
        }
        Ok(())
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let mut resolved = self.partition.resolve(context)?;
        if let Action::LinkRules(rules) = resolved.action {
            resolved.action = Action::Flap {
                rules,
                on: self.on.get(),
                off: self.off.get(),
                times: self.times,
            };
        }
        Ok(resolved)
    }

    fn targets(&self) -> Vec<&Target> {
        self.partition.targets()
    }

    fn plane(&self) -> Option<Plane> {
        Some(self.partition.plane)
    }

    fn needs_packets(&self) -> bool {
        self.partition.reject
    }
}
