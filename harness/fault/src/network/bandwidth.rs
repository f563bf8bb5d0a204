//! `bandwidth`: limits the throughput of links.

use crate::prelude::*;

/// Allowed limits per link direction. Less amounts to a partition, and more cannot be distinguished from no limit.
const BYTES_PER_SECOND: std::ops::RangeInclusive<u64> = 1 << 10..=1 << 20;

/// Limits throughput from one set of nodes to another. Each direction of each link has its own limit, shared by all its
/// connections. Excess data is queued, not dropped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Bandwidth {
    /// Senders. On the client plane, the nodes whose responses are throttled.
    pub from: Target,
    /// Receivers. On the client plane, the nodes whose incoming requests are throttled.
    pub to: Target,
    /// Limit from each sender to each receiver: 1024 to 1048576.
    pub bytes_per_second: u64,
    /// Network plane to affect.
    #[serde(default)]
    pub plane: Plane,
}

register_fault!(Bandwidth);

impl FaultKind for Bandwidth {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "bandwidth",
        group: FaultGroup::Network,
        summary: "limits bytes per second between nodes; excess data is queued",
        evidence: "traffic passed the limit; behind proxies, a probe of 200 ms worth of bytes also takes at least that \
         long in each limited direction, and less after the heal",
        example: "bandwidth: { from: { zone: a }, to: { zone: a }, bytes_per_second: 20000, plane: client }",
        needs: &[Capability::BANDWIDTH],
        heals: true,
    };
    const VARIANTS: &'static [Variant] =
        &[Impact::Degradation.variant(1, "{ from: all, to: all, bytes_per_second: 20000 }")];
    const LABEL: Option<&'static str> = Some("bandwidth limit");

    fn check(&self, _: &Topology) -> Result<(), SpecError> {
        if BYTES_PER_SECOND.contains(&self.bytes_per_second) {
            return Ok(());
        }
        Err(SpecError::Invalid(format!(
            "`bytes_per_second: {}` is out of range; use {} to {}, or use `partition` to block all traffic",
            self.bytes_per_second,
            BYTES_PER_SECOND.start(),
            BYTES_PER_SECOND.end()
        )))
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let rule = LinkRule {
            bytes_per_s: Some(self.bytes_per_second),
            ..LinkRule::default()
        };
        context.rules_between(self.plane, rule, &self.from, &self.to)
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.from, &self.to]
    }

    fn plane(&self) -> Option<Plane> {
        Some(self.plane)
    }
}
