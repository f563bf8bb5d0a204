//! `duplicate`: delivers packets twice.

use crate::prelude::*;

/// Delivers some packets between nodes twice, in one direction. TCP discards the copies; UDP passes them on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Duplicate {
    /// Senders.
    pub from: Target,
    /// Receivers.
    pub to: Target,
    /// Percentage of packets duplicated: 1 to 100.
    pub percent: u32,
}

register_fault!(Duplicate);

impl FaultKind for Duplicate {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "duplicate",
        group: FaultGroup::Network,
        summary: "delivers a percentage of the packets between nodes twice",
        evidence: "the number of the nodes' packets that were duplicated",
        example: "duplicate: { from: all, to: all, percent: 10 }",
        needs: &[Capability::PACKETS],
        heals: true,
    };
    const VARIANTS: &'static [Variant] = &[Impact::Degradation.variant(1, "{ from: all, to: all, percent: 30 }")];
    const LABEL: Option<&'static str> = Some("packet duplication");

    fn check(&self, _: &Topology) -> Result<(), SpecError> {
        SpecError::check_count("percent", self.percent, 100)
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let rule = LinkRule {
            duplicate_percent: self.percent,
            ..LinkRule::default()
        };
        context.rules_between(Plane::Peer, rule, &self.from, &self.to)
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.from, &self.to]
    }

    fn plane(&self) -> Option<Plane> {
        Some(Plane::Peer)
    }
}
