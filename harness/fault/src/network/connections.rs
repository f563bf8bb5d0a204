//! `connections`: limits the number of client connections to nodes.

use firedrill_backend::{Capability, Endpoint, LinkRule, Plane};
use firedrill_core::target::{self, Target, Topology};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    resolve::{Action, ResolveContext, ResolvedFault},
    spec::{FaultGroup, FaultKind, FaultKindInfo},
    spec_error::SpecError,
};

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

crate::register_fault!(Connections);

impl FaultKind for Connections {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "connections",
        group: FaultGroup::Network,
        summary: "closes client connections to some nodes and limits how many can reconnect until the heal",
        evidence: "of `max` + 1 concurrent connections, at least one is refused; after the heal all are accepted",
        example: "connections: { to: { zone: a }, max: 2 }",
        needs: &[Capability::Connections],
        heals: true,
    };

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        target::check(&self.to, topology)?;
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
        let resolved = context.rules(Plane::Client, rule, applies, Vec::new())?;
        let Action::LinkRules(rules) = resolved.action else {
            return Ok(resolved);
        };
        Ok(ResolvedFault {
            action: Action::LimitConnections { rules, max: self.max },
            ..resolved
        })
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.to]
    }

    fn plane(&self) -> Option<Plane> {
        Some(Plane::Client)
    }
}
