//! The `nodes` key of a system.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, de};

use super::Name;

/// Maximum nodes of all systems together.
pub const NODES_MAX: usize = 128;

/// The nodes of a system, as a count or a list of names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(untagged)]
pub enum Nodes {
    /// This many, named n1, n2, ...
    Count(#[schemars(range(min = 1))] u32),
    /// Nodes with these names.
    Named(#[schemars(length(min = 1))] Vec<Name>),
}

impl Default for Nodes {
    fn default() -> Self {
        Self::Count(0)
    }
}

impl Nodes {
    /// Returns whether the nodes were left unspecified.
    #[must_use]
    pub const fn is_unspecified(&self) -> bool {
        matches!(self, Self::Count(0))
    }

    /// Returns the node names. An excessive count, which validation rejects, is capped here.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        match self {
            Self::Count(_) => (1..=self.count().min(NODES_MAX)).map(|i| format!("n{i}")).collect(),
            Self::Named(names) => names.iter().map(ToString::to_string).collect(),
        }
    }

    /// Returns the number of nodes.
    #[must_use]
    pub fn count(&self) -> usize {
        match self {
            Self::Count(count) => usize::try_from(*count).unwrap_or(usize::MAX),
            Self::Named(names) => names.len(),
        }
    }
}

impl<'de> Deserialize<'de> for Nodes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct NodesVisitor;
        impl<'de> de::Visitor<'de> for NodesVisitor {
            type Value = Nodes;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a number of nodes such as 3, or a list of their names")
            }
            fn visit_u64<E: de::Error>(self, count: u64) -> Result<Nodes, E> {
                u32::try_from(count)
                    .map(Nodes::Count)
                    .map_err(|_| E::custom(format!("`{count}` is too many nodes")))
            }
            fn visit_i64<E: de::Error>(self, count: i64) -> Result<Nodes, E> {
                let count = u64::try_from(count)
                    .map_err(|_| E::custom(format!("`{count}` is not a valid node count: use 1 or more")))?;
                self.visit_u64(count)
            }
            fn visit_seq<A: de::SeqAccess<'de>>(self, names: A) -> Result<Nodes, A::Error> {
                Vec::deserialize(de::value::SeqAccessDeserializer::new(names)).map(Nodes::Named)
            }
        }
        deserializer.deserialize_any(NodesVisitor)
    }
}
