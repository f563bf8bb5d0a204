//! Injected bugs: deliberate defects that a scenario can enable in the messaging service.

use std::{borrow::Cow, fmt};

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use target_service::node::InjectedBug;

use firedrill::scenario::Name;

/// The injected bug of the status page. All others are in the nodes.
pub(super) const STATUS_PAGE_BUG: &str = target_service::edge::PAGE_INJECTED_BUG;

/// Returns the name and description of each injected bug. Each one should be detected by a check.
#[must_use]
pub fn injected_bugs() -> Vec<(&'static str, &'static str)> {
    let status_page = (
        STATUS_PAGE_BUG,
        "Makes the status page report healthy as soon as every process responds.",
    );
    let nodes = InjectedBug::ALL.iter().map(|bug| (bug.as_str(), bug.description()));
    nodes.chain([status_page]).collect()
}

/// The bugs injected into one system: a name or a list of names. Listed bugs must not mask each other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InjectedBugs(Vec<Name>);

impl InjectedBugs {
    /// Returns the names of the bugs.
    #[must_use]
    pub fn names(&self) -> &[Name] {
        &self.0
    }
}

impl fmt::Display for InjectedBugs {
    /// Joins the names with `+`, as the service's configuration expects.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = self.0.iter().map(Name::as_str).collect();
        f.write_str(&names.join("+"))
    }
}

impl Serialize for InjectedBugs {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.0[..] {
            [name] => name.serialize(serializer),
            names => names.serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for InjectedBugs {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct BugsVisitor;
        impl<'de> de::Visitor<'de> for BugsVisitor {
            type Value = InjectedBugs;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an injected bug such as reorder, or a list of them")
            }
            fn visit_str<E: de::Error>(self, text: &str) -> Result<InjectedBugs, E> {
                text.parse().map(|name| InjectedBugs(vec![name])).map_err(E::custom)
            }
            fn visit_seq<A: de::SeqAccess<'de>>(self, mut names: A) -> Result<InjectedBugs, A::Error> {
                let mut found = Vec::new();
                while let Some(name) = names.next_element()? {
                    found.push(name);
                }
                match found.is_empty() {
                    true => Err(de::Error::custom(
                        "the list is empty: name an injected bug, or remove the key",
                    )),
                    false => Ok(InjectedBugs(found)),
                }
            }
        }
        deserializer.deserialize_any(BugsVisitor)
    }
}

impl JsonSchema for InjectedBugs {
    fn schema_name() -> Cow<'static, str> {
        "InjectedBugs".into()
    }
    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let name = generator.subschema_for::<Name>();
        json_schema!({
            "description": "An injected bug, or a list of them.",
            "oneOf": [name, { "type": "array", "items": name, "minItems": 1 }],
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_single_name_or_list() {
        for (text, written) in [("\"reorder\"", "reorder"), ("[\"reorder\",\"stale\"]", "reorder+stale")] {
            let read: InjectedBugs = serde_json::from_str(text).expect("valid input");
            assert_eq!(read.to_string(), written);
            assert_eq!(serde_json::to_string(&read).expect("text"), text);
        }
        for invalid in ["[]", "3", "\"re order\""] {
            assert!(serde_json::from_str::<InjectedBugs>(invalid).is_err(), "{invalid}");
        }
    }
}
