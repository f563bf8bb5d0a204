//! Serde and JSON Schema support for types that implement [`std::str::FromStr`] and `Display`.
//!
//! Deserialization uses a visitor so that errors point at the value's line and column.

use std::{fmt, marker::PhantomData, str::FromStr};

use serde::{Deserializer, de};

/// Text that is not a valid duration, rate, size or name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{text}` {problem}")]
pub struct InvalidValue {
    /// The text.
    pub text: String,
    /// What is wrong with it, and the remedy.
    pub problem: String,
}

impl InvalidValue {
    /// Creates an error that reads "`text` problem".
    pub fn new(text: &str, problem: impl Into<String>) -> Self {
        Self {
            text: text.to_owned(),
            problem: problem.into(),
        }
    }
}

/// Deserializes a string and parses it. `expecting` describes a valid value, such as `a name`.
///
/// # Errors
/// Fails if the value is not a string or cannot be parsed.
pub fn deserialize_text<'de, D, T>(deserializer: D, expecting: &'static str) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: FromStr<Err: fmt::Display>,
{
    struct Text<T>(&'static str, PhantomData<T>);
    impl<T: FromStr<Err: fmt::Display>> de::Visitor<'_> for Text<T> {
        type Value = T;
        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str(self.0)
        }
        fn visit_str<E: de::Error>(self, text: &str) -> Result<T, E> {
            text.parse().map_err(E::custom)
        }
    }
    deserializer.deserialize_str(Text(expecting, PhantomData))
}

/// Implements `Serialize`, `Deserialize` and `JsonSchema` for a type that is represented as a string.
#[doc(hidden)]
#[macro_export]
macro_rules! text_value {
    ($type:ident, $expecting:literal, $schema:literal, $pattern:literal) => {
        impl serde::Serialize for $type {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> serde::Deserialize<'de> for $type {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                $crate::base::deserialize_text(deserializer, $expecting)
            }
        }

        impl schemars::JsonSchema for $type {
            fn schema_name() -> std::borrow::Cow<'static, str> {
                $schema.into()
            }
            fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
                schemars::json_schema!({ "type": "string", "description": concat!("Write ", $expecting, "."), "pattern": $pattern })
            }
        }
    };
}
