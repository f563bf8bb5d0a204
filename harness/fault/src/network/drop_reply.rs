//! `drop_reply`: lets a request through and loses its reply.

use firedrill_backend::{Endpoint, Pattern, ReplyDrop};

use crate::prelude::*;

/// Lets a request reach its receiver, drops the next data that the receiver sends on that TCP connection, and resets both ends.
/// The sender cannot know whether the request took effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DropReply {
    /// Senders of the requests. On the client plane, the clients are the senders, and this has no effect.
    pub from: Target,
    /// Receivers of the requests.
    pub to: Target,
    /// Text of up to 32 bytes that the request contains, such as `COMMIT`. It is not found in encrypted traffic. By default,
    /// any data is a request.
    pub request: Option<String>,
    /// Text of up to 32 bytes that the connection must carry first, such as `INSERT INTO orders`. Defaults to none.
    pub after: Option<String>,
    /// The number of replies to drop between each sender and receiver. Defaults to all until the heal.
    pub limit: Option<u32>,
    /// Network plane to affect.
    #[serde(default)]
    pub plane: Plane,
}

impl DropReply {
    fn selection(&self) -> Result<ReplyDrop, SpecError> {
        let pattern = |key: &str, text: &Option<String>| {
            let (text, max) = (text.as_deref().unwrap_or_default(), Pattern::BYTES_MAX);
            Pattern::new(text)
                .ok_or_else(|| SpecError::Invalid(format!("`{key}: {text}` is too long; use up to {max} bytes")))
        };
        SpecError::check_count("limit", self.limit, 1_000_000)?;
        Ok(ReplyDrop {
            request: pattern("request", &self.request)?,
            after: pattern("after", &self.after)?,
            limit: self.limit.unwrap_or(u32::MAX),
        })
    }
}

register_fault!(DropReply);

impl FaultKind for DropReply {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "drop_reply",
        group: FaultGroup::Network,
        summary: "lets a request through, drops its reply and resets the connection",
        evidence: "the number of replies that were dropped; none makes the run inconclusive",
        example: "drop_reply: { from: all, to: all, request: COMMIT, limit: 1 }",
        needs: &[Capability::CONNECTIONS, Capability::DROP_REPLY],
        heals: true,
    };
    const VARIANTS: &'static [Variant] = &[Impact::Degradation.variant(2, "{ from: all, to: $dependency }")];
    const LABEL: Option<&'static str> = Some("lost replies");

    fn check(&self, _: &Topology) -> Result<(), SpecError> {
        self.selection().map(drop)
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let rule = LinkRule {
            drop_reply: Some(self.selection()?),
            ..LinkRule::default()
        };
        let (from, to) = (
            context.nodes_and_gateways(&self.from)?,
            context.nodes_and_gateways(&self.to)?,
        );
        let is_in = |end: &Endpoint, names: &[NodeName]| matches!(end, Endpoint::Node(it) if names.contains(it));
        let applies = |sender: &Endpoint, receiver: &Endpoint| {
            (matches!(sender, Endpoint::Clients(_)) || is_in(sender, &from)) && is_in(receiver, &to)
        };
        let (rules, footprint) = context.rules(self.plane, rule, applies)?;
        Ok(ResolvedFault::new(rules, footprint))
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.from, &self.to]
    }

    fn plane(&self) -> Option<Plane> {
        Some(self.plane)
    }
}
