//! `loss`: packet loss.

use crate::prelude::*;

/// Maximum loss rate. Higher rates block traffic for so long that they amount to a partition.
const PERCENT_MAX: u32 = 50;

/// Drops a percentage of packets in one direction. A proxy cannot drop data, so it holds a lost chunk for a
/// retransmission timeout of 200 ms, doubling on each further loss.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Loss {
    /// Senders. On the client plane, the nodes whose responses are dropped.
    pub from: Target,
    /// Receivers. On the client plane, the nodes whose incoming requests are dropped.
    pub to: Target,
    /// Percentage of packets dropped: 1 to 50.
    pub percent: u32,
    /// Network plane to affect.
    #[serde(default)]
    pub plane: Plane,
}

register_fault!(Loss);

impl FaultKind for Loss {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "loss",
        group: FaultGroup::Network,
        summary: "drops a percentage of packets",
        evidence: "the amount of the system's traffic that was lost; after the heal all probes arrive",
        example: "loss: { from: all, to: all, percent: 5 }",
        needs: &[],
        heals: true,
    };
    const VARIANTS: &'static [Variant] = &[Impact::Degradation.variant(2, "{ from: all, to: all, percent: 20 }")];
    const LABEL: Option<&'static str> = Some("packet loss");

    fn check(&self, _: &Topology) -> Result<(), SpecError> {
        if (1..=PERCENT_MAX).contains(&self.percent) {
            return Ok(());
        }
        Err(SpecError::Invalid(format!(
            "`percent: {}` is out of range; use 1 to {PERCENT_MAX}, or use `partition` to block all traffic",
            self.percent
        )))
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let rule = LinkRule {
            loss_percent: self.percent,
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
