//! `migrate`: moves all replicas of some shards to other nodes.

use std::{borrow::Cow, fmt};

use firedrill_system::{Goal, REPLICAS_PHASES};
use schemars::{Schema, SchemaGenerator, json_schema};
use serde::{Deserializer, Serializer, de};

use super::PLACEMENT_OPERATION;
use crate::{
    operation::{check_node_target, check_shard, goal_step, groups_held_by},
    prelude::*,
};

goal_step! {
    /// Moves shards between nodes. Replicas move one at a time, and each shard keeps serving.
    pub struct Migrate {
        /// Shards to move: a list of numbers, or `all`.
        pub shards: Shards,
        /// Source nodes. Only replicas on these nodes move. Defaults to every node that is not in `to`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub from: Option<Target>,
        /// Destination nodes. There must be at least as many as a shard has replicas.
        pub to: Target,
    }
    /// Fault to inject mid-operation. The trigger is a phase (`move_replicas`, `aborting`), a phase of one of its
    /// replica moves (see `move_replica`), or a percentage of moves completed.
    interrupt
}

register_fault!(Migrate);

impl FaultKind for Migrate {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "migrate",
        summary: "moves all replicas of some shards to other nodes, via the placement group; nothing to heal",
        example: "migrate: { shards: [0], to: { nodes: [n2, n3] } }",
        ..PLACEMENT_OPERATION
    };
    const LABEL: Option<&'static str> = Some("migration");

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        self.shards.check(topology)?;
        for target in self.from.iter().chain([&self.to]) {
            check_node_target(target, topology)?;
        }
        self.options().check(REPLICAS_PHASES)
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let from = self.from.as_ref().map(|from| context.nodes(from)).transpose()?;
        let to = context.nodes(&self.to)?;
        let needs = match (&self.shards, &from) {
            (Shards::Listed(shards), _) => shards.iter().map(|shard| target::group_of(*shard)).collect(),
            (Shards::All, Some(from)) => groups_held_by(from, context),
            (Shards::All, None) => Vec::new(),
        };
        let mut targets = from.clone().unwrap_or_default();
        targets.extend(
            to.iter()
                .filter(|node| !targets.contains(node))
                .cloned()
                .collect::<Vec<_>>(),
        );
        let goal = Goal::MoveShards {
            groups: match &self.shards {
                Shards::All => Vec::new(),
                Shards::Listed(_) => needs.clone(),
            },
            from,
            to,
        };
        Ok(self.options().resolve_goal(goal, targets, needs))
    }

    fn has_interrupt(&self) -> bool {
        self.interrupt.is_some()
    }

    fn targets(&self) -> Vec<&Target> {
        self.from.iter().chain([&self.to]).collect()
    }
}

/// A selection of shards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shards {
    /// All shards.
    All,
    /// The shards with these numbers, starting at 0.
    Listed(Vec<u32>),
}

impl Shards {
    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        let Self::Listed(shards) = self else { return Ok(()) };
        if shards.is_empty() {
            return SpecError::invalid("`shards: []` is empty; list some shards, or use `all`");
        }
        for (i, &shard) in shards.iter().enumerate() {
            check_shard(shard, topology)?;
            if shards[..i].contains(&shard) {
                return Err(SpecError::Invalid(format!(
                    "shard {shard} is listed twice; remove the duplicate"
                )));
            }
        }
        Ok(())
    }
}

impl Serialize for Shards {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::All => serializer.serialize_str("all"),
            Self::Listed(shards) => shards.serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for Shards {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct ShardsVisitor;
        impl<'de> de::Visitor<'de> for ShardsVisitor {
            type Value = Shards;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a list of shards such as [0, 1], or `all`")
            }
            fn visit_str<E: de::Error>(self, text: &str) -> Result<Shards, E> {
                match text {
                    "all" => Ok(Shards::All),
                    _ => Err(E::custom(format!(
                        "`{text}` is not a list of shards; use a list such as [0, 1], or `all`"
                    ))),
                }
            }
            fn visit_seq<A: de::SeqAccess<'de>>(self, shards: A) -> Result<Shards, A::Error> {
                Vec::deserialize(de::value::SeqAccessDeserializer::new(shards)).map(Shards::Listed)
            }
        }
        deserializer.deserialize_any(ShardsVisitor)
    }
}

impl JsonSchema for Shards {
    fn schema_name() -> Cow<'static, str> {
        "Shards".into()
    }
    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "anyOf": [
                { "const": "all" },
                { "type": "array", "items": { "type": "integer", "minimum": 0 }, "minItems": 1 },
            ],
        })
    }
}
