//! `limit`: limits the CPU and memory of the target's nodes.

use firedrill_backend::{Capability, NodeLimits};
use firedrill_core::target::{self, Target, Topology};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    resolve::{Action, ResolveContext, ResolvedFault},
    spec::{FaultGroup, FaultKind, FaultKindInfo},
    spec_error::SpecError,
};

/// Largest accepted CPU limit. Anything higher has no effect.
const CPU_PERCENT_MAX: u32 = 10_000;
/// Smallest accepted memory limit. Container engines reject less, and no program would start.
const MEMORY_MIB_MIN: u32 = 6;

/// Limits the resources of each target node, as a noisy neighbour would. If limits overlap, the lowest applies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Limit {
    /// Nodes to limit.
    pub target: Target,
    /// CPU time, in percent of one core. Defaults to unlimited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_percent: Option<u32>,
    /// Memory in MiB, without swap. The kernel kills a node that exceeds it, which violates `node-exit`; the heal
    /// restarts the node. Defaults to unlimited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_mib: Option<u32>,
}

crate::register_fault!(Limit);

impl FaultKind for Limit {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "limit",
        group: FaultGroup::Process,
        summary: "limits the CPU time or memory of nodes; the heal removes the limit",
        evidence: "the node's cgroup has the limit; after the heal it does not",
        example: "limit: { target: leader, cpu_percent: 20 }",
        needs: &[Capability::Limits],
        heals: true,
    };

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        target::check(&self.target, topology)?;
        match (self.cpu_percent, self.memory_mib) {
            (None, None) => Err(SpecError::Invalid(
                "no limit is set; add one, such as `cpu_percent: 20` or `memory_mib: 64`".to_owned(),
            )),
            (Some(percent), _) if !(1..=CPU_PERCENT_MAX).contains(&percent) => Err(SpecError::Invalid(format!(
                "`cpu_percent: {percent}` is out of range; use 1 to {CPU_PERCENT_MAX}, where 100 is one core"
            ))),
            (_, Some(mib)) if mib < MEMORY_MIB_MIN => Err(SpecError::Invalid(format!(
                "`memory_mib: {mib}` is too low for any program; use at least {MEMORY_MIB_MIN}"
            ))),
            _ => Ok(()),
        }
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let limits = NodeLimits {
            cpu_percent: self.cpu_percent,
            memory_bytes: self.memory_mib.map(|mib| u64::from(mib) << 20),
        };
        context.on_running(&self.target, |nodes| Action::Limit { nodes, limits })
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.target]
    }
}
