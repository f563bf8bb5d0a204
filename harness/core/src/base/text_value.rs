//! Serde and JSON Schema support for types that implement [`std::str::FromStr`] and `Display`.
//!
//! Deserialization uses a visitor so that errors point at the value's line and column.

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
                struct Text;
                impl serde::de::Visitor<'_> for Text {
                    type Value = $type;
                    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                        f.write_str($expecting)
                    }
                    fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<$type, E> {
                        text.parse().map_err(E::custom)
                    }
                }
                deserializer.deserialize_str(Text)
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
