//! Keeps numbers as they were written where a program gets them as text. An untyped value would turn `1.10` into `1.1`.

use std::fmt;

use serde::{
    Deserialize, Deserializer,
    de::{self, DeserializeSeed, IgnoredAny},
};
use serde_json::Value;

use super::parser::options;

/// Returns whether the value at `path`, such as `load[0].request.expect`, is sent to a program or compared with its answer.
pub(super) fn is_for_a_program(path: &str) -> bool {
    let mut keys = path.split(['.', '[']);
    let is_status = path.contains("request.status");
    !is_status && keys.any(|key| matches!(key, "system" | "systems" | "sweep" | "request" | "command"))
}

/// Turns the fractions that are [for a program](is_for_a_program) into text, and other such numbers that would be written back
/// differently, such as `0x10`. `file` is the untyped value of `text`.
pub(super) fn keep_spelling(file: &mut Value, text: &str) {
    let spelling = Spelling {
        value: file,
        path: &mut Vec::new(),
    };
    // This cannot fail, because `text` has been parsed before and each scalar can be read as text.
    let _ = serde_saphyr::with_deserializer_from_str_with_options(text, options(), |it| spelling.deserialize(it));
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
                let (written, plain) = (String::deserialize(yaml)?, self.value.to_string());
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
