//! Keeps numbers as they were written where a program gets them as text. An untyped value would turn `1.10` into `1.1`.

use std::fmt;

use serde::{
    Deserialize, Deserializer,
    de::{self, DeserializeSeed, IgnoredAny},
};
use serde_json::Value;

use super::{ScenarioError, parser::options, untyped};

/// Returns whether the value at `path`, such as `load[0].request.expect`, is sent to a program or compared with its answer.
pub(super) fn is_for_a_program(path: &str) -> bool {
    let mut keys = path.split(['.', '[']);
    let is_status = path.contains("request.status");
    !is_status && keys.any(|key| matches!(key, "system" | "systems" | "sweep" | "request" | "command"))
}

/// Like [`untyped`], but turns the fractions that are [for a program](is_for_a_program) into text, and other such numbers that
/// would be written back differently, such as `0x10`.
pub(super) fn as_spelled(path: &str, text: &str) -> Result<Value, ScenarioError> {
    as_spelled_below(&[], path, text)
}

/// Like [`as_spelled`], for `text` that is the value of these `keys` of a scenario.
pub(super) fn as_spelled_below(keys: &[&str], path: &str, text: &str) -> Result<Value, ScenarioError> {
    respell(untyped(path, text)?, keys, path, text)
}

/// Like [`as_spelled_below`], if `text` has already been parsed into the [`untyped`] `value`.
pub(super) fn respell(mut value: Value, keys: &[&str], path: &str, text: &str) -> Result<Value, ScenarioError> {
    let spelling = Spelling {
        value: &mut value,
        path: &mut keys.iter().map(|key| (*key).to_owned()).collect(),
    };
    serde_saphyr::with_deserializer_from_str_with_options(text, options(), |it| spelling.deserialize(it))
        .map_err(|error| ScenarioError::from_yaml(path, text, &error))?;
    Ok(value)
}

/// Reads the YAML of `value` a second time. The parser resolves aliases, and gives any scalar as text if it is asked for text.
struct Spelling<'a> {
    value: &'a mut Value,
    path: &'a mut Vec<String>,
}

impl<'de> DeserializeSeed<'de> for Spelling<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, yaml: D) -> Result<(), D::Error> {
        let is_system = matches!(&self.path[..], [key] if key == "system")
            || matches!(&self.path[..], [key, _] if key == "systems");
        // Other kinds of system have real fractions.
        let is_other_kind = is_system && self.value.get("kind").is_some_and(|kind| kind != "command");
        match self.value {
            Value::Object(_) | Value::Array(_) if !is_other_kind => yaml.deserialize_any(self),
            Value::Number(_) | Value::Bool(_) if is_for_a_program(&self.path.join(".")) => {
                let plain = self.value.to_string();
                // The parser has no text for a scalar such as `!!float 0.50`. Its tag asks for the number, not the spelling.
                let written = String::deserialize(yaml).unwrap_or_else(|_| plain.clone());
                if self.value.is_f64() || written != plain {
                    *self.value = written.into();
                }
                Ok(())
            }
            _ => IgnoredAny::deserialize(yaml).map(drop),
        }
    }
}

impl<'de> de::Visitor<'de> for Spelling<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a mapping or a list")
    }

    fn visit_seq<A: de::SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        for (index, value) in self.value.as_array_mut().into_iter().flatten().enumerate() {
            self.path.push(index.to_string());
            list.next_element_seed(Spelling { value, path: self.path })?;
            self.path.pop();
        }
        // Reads the end of the list.
        list.next_element::<IgnoredAny>().map(drop)
    }

    fn visit_map<A: de::MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some(key) = map.next_key::<String>()? {
            let Some(value) = self.value.get_mut(&key) else {
                map.next_value::<IgnoredAny>()?;
                continue;
            };
            self.path.push(key);
            map.next_value_seed(Spelling { value, path: self.path })?;
            self.path.pop();
        }
        Ok(())
    }
}
