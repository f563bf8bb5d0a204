//! `reset`: breaks TCP connections.

use crate::prelude::*;

/// Resets both ends of a TCP connection as soon as it carries data in one direction. New connections are accepted, and
/// reset in turn. Idle connections and UDP are unaffected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Reset {
    /// Senders. On the client plane, the nodes whose responses cause a reset.
    pub from: Target,
    /// Receivers. On the client plane, the nodes whose incoming requests cause a reset.
    pub to: Target,
    /// Network plane to affect.
    #[serde(default)]
    pub plane: Plane,
}

register_fault!(Reset);

impl FaultKind for Reset {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "reset",
        group: FaultGroup::Network,
        summary: "resets every TCP connection that sends data, until the heal",
        evidence: "the number of the system's packets or connections that were answered with a reset",
        example: "reset: { from: all, to: all }",
        needs: &[Capability::CONNECTIONS],
        heals: true,
    };
    const VARIANTS: &'static [Variant] = &[
        Impact::Partition.variant(1, "{ from: all, to: all }"),
        Impact::Degradation.variant(1, "{ from: all, to: all, plane: client }"),
        Impact::Degradation.variant(2, "{ from: all, to: $dependency }"),
    ];
    const LABEL: Option<&'static str> = Some("connection resets");

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let rule = LinkRule {
            reset: true,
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
