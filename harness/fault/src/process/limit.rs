//! `limit`: limits the CPU and memory of the target's nodes.

use firedrill_backend::NodeLimits;

use crate::prelude::*;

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
    pub cpu_percent: Option<u32>,
    /// Memory in MiB, without swap. The kernel kills a node that exceeds it, which violates `node-exit`; the heal
    /// restarts the node. Defaults to unlimited.
    pub memory_mib: Option<u32>,
}

register_fault!(Limit);

impl FaultKind for Limit {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "limit",
        group: FaultGroup::Process,
        summary: "limits the CPU time or memory of nodes; the heal removes the limit",
        evidence: "the node's cgroup has the limit; after the heal it does not",
        example: "limit: { target: leader, cpu_percent: 20 }",
        needs: &[Capability::LIMITS],
        heals: true,
    };
    const VARIANTS: &'static [Variant] = &[Impact::Degradation.variant(1, "{ target: $node, cpu_percent: 5 }")];
    const LABEL: Option<&'static str> = Some("resource limit");

    fn check(&self, _: &Topology) -> Result<(), SpecError> {
        match (self.cpu_percent, self.memory_mib) {
            (None, None) => {
                SpecError::invalid("no limit is set; add one, such as `cpu_percent: 20` or `memory_mib: 64`")
            }
            (Some(percent), _) if !(1..=CPU_PERCENT_MAX).contains(&percent) => SpecError::invalid(format!(
                "`cpu_percent: {percent}` is out of range; use 1 to {CPU_PERCENT_MAX}, where 100 is one core"
            )),
            (_, Some(mib)) if mib < MEMORY_MIB_MIN => SpecError::invalid(format!(
                "`memory_mib: {mib}` is too low for any program; use at least {MEMORY_MIB_MIN}"
            )),
            _ => Ok(()),
        }
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let mut footprint = context.on_running(&self.target)?;
        footprint.restarts_nodes = self.memory_mib.is_some();
        Ok(ResolvedFault::new(self.clone(), footprint))
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.target]
    }
}

#[async_trait]
impl Injector for Limit {
    async fn inject(&mut self, fault: &FaultContext) -> Result<Injected, BoxError> {
        fault.hold(self.clone());
        let at = fault.clock().now();
        Ok(Injected::Active((at, apply(fault).await?.text).into()))
    }

    async fn heal(&mut self, fault: &FaultContext) -> Result<Evidence, HealError> {
        fault.release();
        let mut parts = vec![apply(fault).await?];
        if self.memory_mib.is_some() {
            parts.extend(fault.restart_exited().await?);
        }
        Ok(Evidence::combine(parts, fault.clock().now()))
    }
}

/// Sets the limits of each target to the lowest of all active faults.
async fn apply(fault: &FaultContext) -> Result<Evidence, BoxError> {
    let mut parts = Vec::new();
    for node in fault.targets() {
        parts.push(
            fault
                .backend()
                .resource_limits()?
                .limit(node, lowest(&fault.held(node)))
                .await?
                .into(),
        );
    }
    Ok(Evidence::combine(parts, fault.clock().now()))
}

fn lowest(limits: &[Limit]) -> NodeLimits {
    let memory_mib = limits.iter().filter_map(|it| it.memory_mib).min();
    NodeLimits {
        cpu_percent: limits.iter().filter_map(|it| it.cpu_percent).min(),
        memory_bytes: memory_mib.map(|mib| u64::from(mib) << 20),
    }
}

#[test]
fn lowest_limit_applies() {
    let limits = ["cpu_percent: 50", "cpu_percent: 20, memory_mib: 1024"];
    let limits = limits.map(|it| serde_saphyr::from_str(&format!("{{ target: all, {it} }}")).unwrap());
    let both = lowest(&limits);
    assert_eq!((both.cpu_percent, both.memory_bytes), (Some(20), Some(1 << 30)));
    assert_eq!(lowest(&[]), NodeLimits::default());
}
