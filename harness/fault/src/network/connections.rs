//! `connections`: limits the number of client connections to nodes.

use firedrill_backend::Endpoint;

use super::rules::SetRules;
use crate::prelude::*;

/// Largest per-link limit that can be distinguished from no limit.
const MAX: u32 = 256;

/// Closes all client connections to these nodes, then allows each client group at most `max` connections per node.
/// Further connections are refused immediately. Each session is pinned to one connection, so sessions on a refused
/// connection stay disconnected until the heal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Connections {
    /// Nodes whose client connections are limited.
    pub to: Target,
    /// Maximum connections from each client group to each node: 1 to 256.
    pub max: u32,
}

register_fault!(Connections);

impl FaultKind for Connections {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "connections",
        group: FaultGroup::Network,
        summary: "closes client connections to some nodes and limits how many can reconnect until the heal",
        evidence: "of `max` + 1 concurrent connections, at least one is refused; after the heal all are accepted",
        example: "connections: { to: { zone: a }, max: 2 }",
        needs: &[Capability::CONNECTIONS],
        heals: true,
    };
    const LABEL: Option<&'static str> = Some("connection limit");

    fn check(&self, _: &Topology) -> Result<(), SpecError> {
        if (1..=MAX).contains(&self.max) {
            return Ok(());
        }
        Err(SpecError::Invalid(format!(
            "`max: {}` is out of range; use 1 to {MAX}, or use `isolate` with `plane: client` to block all \
             clients",
            self.max
        )))
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let to = context.nodes_and_gateways(&self.to)?;
        let rule = LinkRule {
            connections_max: Some(self.max),
            ..LinkRule::default()
        };
        // Set the rule once per link, on the direction towards the node.
        let applies = |_: &Endpoint, receiver: &Endpoint| matches!(receiver, Endpoint::Node(name) if to.contains(name));
        let (rules, footprint) = context.rules(Plane::Client, rule, applies)?;
        Ok(ResolvedFault::new(LimitConnections(rules, self.max), footprint))
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.to]
    }

    fn plane(&self) -> Option<Plane> {
        Some(Plane::Client)
    }
}

/// The rules, and the limit that they set.
struct LimitConnections(SetRules, u32);

#[async_trait]
impl Injector for LimitConnections {
    async fn inject(&mut self, fault: &FaultContext) -> Result<Injected, BoxError> {
        let (Self(SetRules(rules), max), mut closed) = (&*self, 0);
        let at = fault.network().apply(fault.id(), rules, fault.state.expires).await?;
        for (link, _) in rules.keys() {
            closed += fault.backend().links()?.reset(link).await?;
        }
        let (links, tried) = (rules.len(), max + 1);
        for (link, _) in rules.keys() {
            let accepted = fault.backend().links()?.probe_connections(link, tried).await?;
            if accepted > *max {
                return Err(
                    format!("{link}: {accepted} concurrent connections were accepted, but the limit is {max}").into(),
                );
            }
        }
        let text = format!(
            "closed {closed} connections on {links} links; at least one of {tried} concurrent connections was refused"
        );
        Ok(Injected::Active(Evidence { at, text }))
    }

    async fn heal(&mut self, fault: &FaultContext) -> Result<Evidence, HealError> {
        let (Evidence { at, text }, tried) = (self.0.heal(fault).await?, self.1 + 1);
        let free = Vec::from_iter(self.0.0.keys().filter(|it| !fault.network().refuses_connections(it)));
        for (link, _) in &free {
            let accepted = fault.backend().links()?.probe_connections(link, tried).await?;
            if accepted < tried {
                let text = format!("{link}: only {accepted} of {tried} connections were accepted after the heal");
                return Err(HealError::Dirty(text));
            }
        }
        let text = format!(
            "{text}; {tried} concurrent connections were accepted on {} of them",
            free.len()
        );
        Ok(Evidence { at, text })
    }
}
