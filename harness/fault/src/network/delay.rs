//! `delay`: adds latency to links without reordering data.

use crate::prelude::*;

/// Delays traffic in one direction. A round trip between `from` and `to` grows by `delay`, or by twice that if both
/// targets include both nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Delay {
    /// Senders. On the client plane, the nodes whose responses are delayed.
    pub from: Target,
    /// Receivers. On the client plane, the nodes whose incoming requests are delayed.
    pub to: Target,
    /// Latency to add.
    pub delay: HumanDuration,
    /// Maximum additional random delay, chosen separately for each packet or proxied chunk.
    #[serde(default)]
    pub jitter: HumanDuration,
    /// Network plane to affect.
    #[serde(default)]
    pub plane: Plane,
}

register_fault!(Delay);

impl FaultKind for Delay {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "delay",
        group: FaultGroup::Network,
        summary: "adds latency and jitter to traffic between nodes, without reordering",
        evidence: "a probe byte in each affected direction is delayed as requested; after the heal it is not",
        example: "delay: { from: all, to: all, delay: 100ms, jitter: 20ms }",
        needs: &[Capability::DELAY],
        heals: true,
    };
    const VARIANTS: &'static [Variant] = &[
        Impact::Degradation.variant(2, "{ from: all, to: all, delay: 200ms, jitter: 100ms }"),
        Impact::Degradation.variant(2, "{ from: all, to: $dependency, delay: 200ms }"),
    ];
    const LABEL: Option<&'static str> = Some("network delay");

    fn check(&self, _: &Topology) -> Result<(), SpecError> {
        // With jitter alone, the probe byte might not be delayed at all.
        if self.delay.get().is_zero() {
            return SpecError::invalid("a delay of 0s cannot be verified: set a minimum, such as `delay: 10ms`");
        }
        let longest = HumanDuration::from_secs(60);
        for (name, value) in [("delay", self.delay), ("jitter", self.jitter)] {
            if value > longest {
                return SpecError::invalid(format!(
                    "`{name}: {value}` exceeds {longest}: use `partition` to block all traffic"
                ));
            }
        }
        Ok(())
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let rule = LinkRule {
            delay: self.delay.get(),
            jitter: self.jitter.get(),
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
