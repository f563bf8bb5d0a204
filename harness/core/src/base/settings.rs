//! Parses the settings of a registered fault, load or system from an untyped value.
//!
//! Errors have the path of the offending key or value, which the scenario reader converts to a line and column.

use std::fmt::Display;

use serde::de::{
    self, DeserializeOwned, DeserializeSeed, Expected, IntoDeserializer as _, Unexpected, Visitor,
    value::MapAccessDeserializer,
};
use serde_json::Value;

use super::suggest::did_you_mean;

/// An invalid key or value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct SettingsError {
    /// The keys and list indexes that lead to the problem. Empty if it concerns the whole value.
    pub path: Vec<String>,
    /// Whether the last key of the path is at fault, rather than its value.
    pub in_key: bool,
    /// The problem, followed by `; ` and a remedy if there is one.
    pub message: String,
}

impl SettingsError {
    /// Creates the error for an unknown `key`, and suggests one of `known`.
    #[must_use]
    pub fn unknown_key<'a>(key: &str, known: impl IntoIterator<Item = &'a str> + Clone) -> Self {
        Self {
            path: vec![key.to_owned()],
            in_key: true,
            message: format!("unknown key `{key}`; {}", did_you_mean(key, known)),
        }
    }

    /// Returns this error with its path relative to the value that contains `parents`.
    #[must_use]
    pub fn below(mut self, parents: &[&str]) -> Self {
        self.path.splice(..0, parents.iter().map(|&parent| parent.to_owned()));
        self
    }
}

impl de::Error for SettingsError {
    fn custom<T: Display>(message: T) -> Self {
        Self {
            path: Vec::new(),
            in_key: false,
            message: message.to_string(),
        }
    }

    fn invalid_type(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self::custom(format!("expected {expected}, found {found}"))
    }

    fn invalid_value(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self::custom(format!("invalid value: {found}; use {expected}"))
    }

    fn unknown_variant(value: &str, known: &'static [&'static str]) -> Self {
        Self::custom(format!(
            "unknown value `{value}`; {}",
            did_you_mean(value, known.iter().copied())
        ))
    }

    fn unknown_field(key: &str, known: &'static [&'static str]) -> Self {
        Self::unknown_key(key, known.iter().copied())
    }

    fn missing_field(key: &'static str) -> Self {
        Self::custom(format!("`{key}` is missing; add `{key}: ...`"))
    }
}

/// Parses `value` as a `T`. As in YAML, an integer or a boolean is accepted as text, and a quoted one as its value.
///
/// # Errors
/// Returns the first invalid key or value.
pub fn parse_settings<T: DeserializeOwned>(value: &Value) -> Result<T, SettingsError> {
    T::deserialize(Setting(value))
}

/// Deserializes a value as YAML would, and tracks the path of an error.
struct Setting<'a>(&'a Value);

macro_rules! unquoted {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, SettingsError> {
            let parsed = self.0.as_str().and_then(|text| text.parse::<Value>().ok());
            let scalar = parsed.filter(|it| it.is_number() || it.is_boolean());
            Setting(scalar.as_ref().unwrap_or(self.0)).deserialize_any(visitor)
        }
    )*};
}

impl<'de> de::Deserializer<'de> for Setting<'_> {
    type Error = SettingsError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, SettingsError> {
        match self.0 {
            Value::Null => visitor.visit_unit(),
            Value::Bool(value) => visitor.visit_bool(*value),
            Value::Number(number) => match (number.as_u64(), number.as_i64()) {
                (Some(number), _) => visitor.visit_u64(number),
                (_, Some(number)) => visitor.visit_i64(number),
                _ => visitor.visit_f64(number.as_f64().unwrap_or(f64::NAN)),
            },
            Value::String(text) => visitor.visit_str(text),
            Value::Array(list) => {
                let mut items = Items(list.iter().enumerate());
                let parsed = visitor.visit_seq(&mut items)?;
                match items.0.len() {
                    0 => Ok(parsed),
                    extra => Err(de::Error::invalid_length(
                        list.len(),
                        &&*format!("{}", list.len() - extra),
                    )),
                }
            }
            Value::Object(map) => visitor.visit_map(Entries(map.iter(), None)),
        }
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, SettingsError> {
        match self.0 {
            // The text of a float would change: 1.10 is not 1.1.
            Value::Bool(_) | Value::Number(_) if !self.0.is_f64() => visitor.visit_str(&self.0.to_string()),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, SettingsError> {
        if self.0.is_f64() {
            return Err(de::Error::custom("expected text, found a number; put it in quotes"));
        }
        self.deserialize_str(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, SettingsError> {
        match self.0 {
            Value::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, SettingsError> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, SettingsError> {
        match self.0 {
            // A derived struct would take its fields from the list, in order.
            Value::Array(_) => Err(de::Error::custom(
                "expected a mapping, found a list; write `{ key: value }`",
            )),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(self, _: &str, _: &[&str], visitor: V) -> Result<V::Value, SettingsError> {
        self.deserialize_map(visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(self, _: &str, _: &[&str], visitor: V) -> Result<V::Value, SettingsError> {
        match self.0 {
            Value::String(name) => visitor.visit_enum(name.as_str().into_deserializer()),
            Value::Object(map) if map.len() == 1 => {
                visitor.visit_enum(MapAccessDeserializer::new(Entries(map.iter(), None)))
            }
            Value::Object(_) => Err(de::Error::invalid_value(Unexpected::Map, &"map with a single key")),
            Value::Bool(_) | Value::Number(_) => visitor.visit_enum(self.0.to_string().into_deserializer()),
            _ => self.deserialize_any(visitor),
        }
    }

    unquoted!(deserialize_bool deserialize_f32 deserialize_f64);
    unquoted!(deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64);
    unquoted!(deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64);
    serde::forward_to_deserialize_any!(char bytes byte_buf unit unit_struct seq tuple tuple_struct identifier ignored_any);
}

/// The remaining items of a list.
struct Items<'a>(std::iter::Enumerate<std::slice::Iter<'a, Value>>);

impl<'de> de::SeqAccess<'de> for Items<'_> {
    type Error = SettingsError;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, SettingsError> {
        let Some((index, item)) = self.0.next() else {
            return Ok(None);
        };
        let parsed = seed.deserialize(Setting(item));
        parsed.map(Some).map_err(|error| error.below(&[&index.to_string()]))
    }
}

/// The remaining entries of a map, and the one whose key was read last.
struct Entries<'a>(serde_json::map::Iter<'a>, Option<(&'a String, &'a Value)>);

impl<'de> de::MapAccess<'de> for Entries<'_> {
    type Error = SettingsError;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, SettingsError> {
        self.1 = self.0.next();
        let Some((key, _)) = self.1 else { return Ok(None) };
        let in_key = |error| SettingsError {
            path: vec![key.clone()],
            in_key: true,
            ..error
        };
        seed.deserialize(Setting(&key.as_str().into()))
            .map(Some)
            .map_err(in_key)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, SettingsError> {
        let (key, value) = self.1.take().expect("serde reads a key before its value");
        seed.deserialize(Setting(value)).map_err(|error| error.below(&[key]))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[derive(Debug, PartialEq, serde::Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Upgrade {
        release: String,
        #[serde(default)]
        batches: Vec<u32>,
    }

    #[test]
    fn scalars_are_converted_unless_that_changes_them() {
        let parsed: Upgrade = parse_settings(&json!({ "release": 2, "batches": ["3"] })).unwrap();
        assert_eq!((parsed.release.as_str(), parsed.batches), ("2", vec![3]));
        assert!(parse_settings::<Upgrade>(&json!({ "release": 1.10 })).is_err());
    }

    #[test]
    fn errors_have_a_path_and_a_remedy() {
        for (value, path, in_key, message) in [
            (
                json!({ "relase": "2" }),
                "relase",
                true,
                "unknown key `relase`; did you mean `release`?",
            ),
            (
                json!({ "release": 1.10 }),
                "release",
                false,
                "expected text, found a number; put it in quotes",
            ),
            (json!({}), "", false, "`release` is missing; add `release: ...`"),
            (
                json!({ "batches": [1, -2] }),
                "batches.1",
                false,
                "invalid value: integer `-2`; use u32",
            ),
            (
                json!({ "batches": [[]] }),
                "batches.0",
                false,
                "expected u32, found sequence",
            ),
            (
                json!({ "batches": 3 }),
                "batches",
                false,
                "expected a sequence, found integer `3`",
            ),
            (
                json!(["2"]),
                "",
                false,
                "expected a mapping, found a list; write `{ key: value }`",
            ),
        ] {
            let error = parse_settings::<Upgrade>(&value).unwrap_err();
            assert_eq!(
                (error.path.join(".").as_str(), error.in_key, error.message.as_str()),
                (path, in_key, message)
            );
        }
    }
}
