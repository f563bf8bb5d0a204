//! Names that a scenario defines, and names that refer to an entry of a registry, such as a client or a kind of system.

use std::{fmt, str::FromStr};

use schemars::{Schema, json_schema};

use super::{suggest::did_you_mean, text_value::InvalidValue};

/// A name of at most 64 lower-case letters, digits and dashes, starting with a letter.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name(String);

impl Name {
    /// Returns the name as a string.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl FromStr for Name {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        let valid = text.len() <= 64
            && text.starts_with(|c: char| c.is_ascii_lowercase())
            && text
                .chars()
                .all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-');
        if valid {
            return Ok(Self(text.to_owned()));
        }
        let shown: String = text.chars().take(64).collect();
        Err(InvalidValue::new(
            &shown,
            "is not a valid name: use lower-case letters, digits and dashes, starting with a letter, \
             at most 64 characters",
        ))
    }
}

crate::text_value!(Name, "a name such as leader-kill", "Name", "^[a-z][a-z0-9-]{0,63}$");

/// A name that is not in a registry.
#[derive(Debug, thiserror::Error)]
#[error("unknown value `{name}`; {hint}")]
pub struct UnknownName {
    name: String,
    hint: String,
}

impl UnknownName {
    /// Returns the entry of `known` that equals `name`.
    ///
    /// # Errors
    /// Fails with a suggestion if there is no such entry.
    pub fn find(name: &str, known: impl Iterator<Item = &'static str> + Clone) -> Result<&'static str, Self> {
        known.clone().find(|known| *known == name).ok_or_else(|| Self {
            name: name.to_owned(),
            hint: did_you_mean(name, known.map(|known| -> &str { known })),
        })
    }
}

/// Returns the schema of a choice between names, each with its description.
pub fn names_schema(description: &str, names: impl Iterator<Item = (&'static str, &'static str)>) -> Schema {
    let choice = |(name, description)| json_schema!({ "type": "string", "const": name, "description": description });
    json_schema!({ "description": description, "oneOf": names.map(choice).collect::<Vec<_>>() })
}
