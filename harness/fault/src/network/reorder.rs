//! `reorder`: lets packets overtake each other.

use crate::prelude::*;

/// Holds back some packets between nodes, in one direction, while later ones pass.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Reorder {
    /// Senders.
    pub from: Target,
    /// Receivers.
    pub to: Target,
    /// Percentage of packets held back: 1 to 99.
    pub percent: u32,
    /// How long they are held back: up to 60s. It must exceed the interval between packets.
    pub delay: HumanDuration,
}

register_fault!(Reorder);

impl FaultKind for Reorder {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "reorder",
        group: FaultGroup::Network,
        summary: "holds back a percentage of the packets between nodes, so that later ones overtake them",
        evidence: "the number of the nodes' packets that were overtaken",
        example: "reorder: { from: all, to: all, percent: 25, delay: 20ms }",
        needs: &[Capability::PACKETS],
        heals: true,
    };
    const LABEL: Option<&'static str> = Some("packet reordering");

    fn check(&self, _: &Topology) -> Result<(), SpecError> {
        SpecError::check_duration("delay", self.delay, HumanDuration::from_secs(60))?;
        SpecError::check_count("percent", self.percent, 99)
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let rule = LinkRule {
            reorder_percent: self.percent,
            reorder_delay: self.delay.get(),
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
