//! Names for the nodes of several systems that share a network, and the targets that select them.

use std::{collections::BTreeMap, fmt, str::FromStr};

use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{self, IntoDeserializer as _, value::MapAccessDeserializer},
};

use super::{ALL, NodeName, Target, TargetError, Topology, check};
use crate::base::{Name, did_you_mean};

/// Returns the name of a node among those of all systems, which is also its host name: `n1` of `db` is `n1.db`. A name that
/// is qualified already stays as it is.
#[must_use]
pub fn qualified(node: &str, system: &str) -> NodeName {
    match split_qualified(node) {
        Some(_) => node.to_owned(),
        None => format!("{node}.{system}"),
    }
}

/// Splits a name such as `n1.db` into the node and its system. Returns `None` for a name such as `n1`.
#[must_use]
pub fn split_qualified(name: &str) -> Option<(&str, &str)> {
    name.split_once('.')
}

/// Nodes of the named system. It is written as `db` for all of them, or as `db.leader` or `db.n1` for some.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SystemTarget {
    /// The system's name.
    pub system: String,
    /// The nodes within that system: a target without parameters, or one node.
    pub nodes: Box<Target>,
}

impl SystemTarget {
    /// Validates the target against the `systems` that share a network.
    ///
    /// # Errors
    /// Fails if there is no such system, or as [`check`] does within it.
    pub fn check(&self, systems: &BTreeMap<String, Topology>) -> Result<(), TargetError> {
        if let Some(topology) = systems.get(&self.system) {
            return check(&self.nodes, topology);
        }
        let known = ALL.iter().map(|it| it.name).chain(systems.keys().map(String::as_str));
        Err(TargetError::Unknown {
            name: self.system.clone(),
            hint: match self.system.strip_prefix('n').map(str::parse::<u32>) {
                Some(Ok(_)) => format!("name one node as `{{ node: {} }}`", self.system),
                _ => did_you_mean(&self.system, known),
            },
        })
    }
}

impl fmt::Display for SystemTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &*self.nodes {
            Target::All => f.write_str(&self.system),
            Target::Node(node) => write!(f, "{}.{node}", self.system),
            keyword => write!(
                f,
                "{}.{}",
                self.system,
                serde_json::json!(keyword).as_str().unwrap_or("?")
            ),
        }
    }
}

/// Parses a target without parameters, such as `leader`, or one that names a system, such as `db.leader`.
impl FromStr for Target {
    type Err = de::value::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        parse(text)
    }
}

fn parse<E: de::Error>(text: &str) -> Result<Target, E> {
    let keyword = |text: &str| Target::deserialize(text.into_deserializer());
    let (system, nodes) = text.split_once('.').unwrap_or((text, "all"));
    if ALL.iter().any(|it| it.name == text) || system.parse::<Name>().is_err() {
        return keyword(text);
    }
    Ok(Target::System(SystemTarget {
        system: system.to_owned(),
        nodes: Box::new(keyword(nodes).unwrap_or_else(|_: E| Target::Node(nodes.to_owned()))),
    }))
}

// `Target::serialize` and `Target::deserialize` are the derived functions, which handle all other variants.
impl Serialize for Target {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::System(target) => serializer.collect_str(target),
            other => Self::serialize(other, serializer),
        }
    }
}

impl<'de> Deserialize<'de> for Target {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct TargetVisitor;
        impl<'de> de::Visitor<'de> for TargetVisitor {
            type Value = Target;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a target such as `leader` or `{ node: n1 }`")
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<Target, E> {
                parse(text)
            }

            fn visit_map<A: de::MapAccess<'de>>(self, mut map: A) -> Result<Target, A::Error> {
                let target = Target::deserialize(MapAccessDeserializer::new(&mut map))?;
                match map.next_key::<de::IgnoredAny>()? {
                    None => Ok(target),
                    Some(_) => Err(de::Error::invalid_value(de::Unexpected::Map, &"map with a single key")),
                }
            }
        }
        deserializer.deserialize_any(TargetVisitor)
    }
}

/// Adds the form `SYSTEM.NODES` to the schema of a target.
pub(super) fn add_to_schema(schema: &mut schemars::Schema) {
    let keywords = Vec::from_iter(ALL.iter().map(|it| it.name)).join("|");
    let form = serde_json::json!({
        "description": "For network faults between `systems`: the nodes of a system, such as `db`, or some of them, such as \
            `db.leader` or `db.n1`.",
        "type": "string",
        "pattern": r"^[a-z][a-z0-9-]*(\.[a-z][a-z0-9_-]*)?$",
        "not": { "pattern": format!("^({keywords})$") },
    });
    if let Some(forms) = schema.get_mut("oneOf").and_then(|it| it.as_array_mut()) {
        forms.push(form);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::base::parse_settings;

    #[test]
    fn target_names_a_system_unless_it_is_a_keyword() {
        let of_db = |nodes| {
            Target::System(SystemTarget {
                system: "db".to_owned(),
                nodes: Box::new(nodes),
            })
        };
        for (written, target) in [
            (json!("leader"), Target::Leader),
            (json!({ "node": "db" }), Target::Node("db".to_owned())),
            (json!("db"), of_db(Target::All)),
            (json!("db.any_follower"), of_db(Target::AnyFollower)),
            (json!("db.n2"), of_db(Target::Node("n2".to_owned()))),
        ] {
            assert_eq!(parse_settings::<Target>(&written).unwrap(), target);
            assert_eq!(json!(target), written);
        }
        for invalid in [json!("node"), json!("Leader"), json!({ "node": "n1", "zone": "a" })] {
            assert!(parse_settings::<Target>(&invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn misspelled_target_gets_a_suggestion() {
        let error = check(&"leadr".parse().unwrap(), &Topology::default()).unwrap_err();
        assert_eq!(error.to_string(), "unknown target `leadr`; did you mean `leader`?");
    }
}
