//! Parses YAML into a JSON value, by the rules of scenario files.

use std::fmt;

use serde::{Deserialize, Deserializer, de};
use serde_json::{Map, Value};

use super::{ScenarioError, parser::options};

/// Parses `text` into an untyped value. Only `true` and `false` are booleans, so `off` stays text. An integer beyond 64
/// bits becomes a float. Errors name the file `path`.
///
/// # Errors
/// Fails if `text` is not one YAML document, has a key twice or exceeds the limits of a scenario file.
pub fn untyped(path: &str, text: &str) -> Result<Value, ScenarioError> {
    let parsed = serde_saphyr::from_str_with_options::<Untyped>(text, options());
    Ok(parsed.map_err(|error| ScenarioError::from_yaml(path, text, &error))?.0)
}

/// `Value` itself rejects integers beyond 64 bits, such as a cluster id among a command's arguments.
struct Untyped(Value);

impl<'de> Deserialize<'de> for Untyped {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ValueVisitor).map(Self)
    }
}

struct ValueVisitor;

macro_rules! scalars {
    ($($method:ident($scalar:ty $(as $wide:ty)?)),*) => {$(
        fn $method<E: de::Error>(self, value: $scalar) -> Result<Value, E> {
            Ok(Value::from(value $(as $wide)?))
        }
    )*};
}

impl<'de> de::Visitor<'de> for ValueVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    scalars! {
        visit_bool(bool), visit_i64(i64), visit_u64(u64), visit_f64(f64), visit_str(&str),
        visit_i128(i128 as f64), visit_u128(u128 as f64)
    }

    fn visit_unit<E: de::Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E: de::Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_seq<A: de::SeqAccess<'de>>(self, mut list: A) -> Result<Value, A::Error> {
        let mut values = Vec::new();
        while let Some(Untyped(value)) = list.next_element()? {
            values.push(value);
        }
        Ok(values.into())
    }

    fn visit_map<A: de::MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        let mut values = Map::new();
        while let Some((key, Untyped(value))) = map.next_entry()? {
            values.insert(key, value);
        }
        Ok(values.into())
    }
}
