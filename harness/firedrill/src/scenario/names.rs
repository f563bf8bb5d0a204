//! Names that refer to an entry of a registry, such as a client or a kind of system.

use firedrill_core::base::did_you_mean;
use schemars::{Schema, json_schema};

/// A name that is not in a registry.
#[derive(Debug, thiserror::Error)]
#[error("unknown value `{name}`; {hint}")]
pub struct UnknownName {
    name: String,
    hint: String,
}

impl UnknownName {
    /// Returns the entry of `known` that equals `name`.
    pub(super) fn find(name: &str, known: impl Iterator<Item = &'static str> + Clone) -> Result<&'static str, Self> {
        known.clone().find(|known| *known == name).ok_or_else(|| Self {
            name: name.to_owned(),
            hint: did_you_mean(name, known.map(|known| -> &str { known })),
        })
    }
}

/// Returns the schema of a choice between names, each with its description.
pub(super) fn names_schema(description: &str, names: impl Iterator<Item = (&'static str, &'static str)>) -> Schema {
    let choice = |(name, description)| json_schema!({ "type": "string", "const": name, "description": description });
    json_schema!({ "description": description, "oneOf": names.map(choice).collect::<Vec<_>>() })
}
