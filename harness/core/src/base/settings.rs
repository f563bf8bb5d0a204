//! Parses the settings of a registered fault, load or system from an untyped value.
//!
//! Errors have the path of the offending key or value, which the scenario reader converts to a line and column.

use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_path_to_error::Segment;

use super::suggest::did_you_mean;

/// Maximum number of times that one value is parsed again, to convert scalars or to probe lists.
const RETRIES_MAX: usize = 1000;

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

/// Parses `value` as a `T`. As in YAML, an integer or a boolean is accepted as text, and a quoted one as its value.
///
/// # Errors
/// Returns the first invalid key or value.
pub fn parse_settings<T: DeserializeOwned>(value: &Value) -> Result<T, SettingsError> {
    let parse = |value: &Value| serde_path_to_error::deserialize::<_, T>(value);
    let value = coerce(value.clone(), &|value| parse(value).err())?;
    parse(&value).map_err(|error| explain(&value, &error))
}

type ParseError = serde_path_to_error::Error<serde_json::Error>;
/// Returns the first error in a value.
type Check<'a> = &'a dyn Fn(&Value) -> Option<ParseError>;

/// Converts scalars to the types that `check` expects, until it finds no error.
fn coerce(mut root: Value, check: Check<'_>) -> Result<Value, SettingsError> {
    let mut coerced: Vec<SettingsError> = Vec::new();
    while let Some(cause) = check(&root) {
        let error = explain(&root, &cause);
        if !cause.inner().to_string().starts_with("invalid type: ") || coerced.len() >= RETRIES_MAX {
            return Err(error);
        }
        // Neither type fits, so report the value as it was written.
        if let Some(first) = coerced.pop_if(|first| first.path == error.path) {
            return Err(first);
        }
        let is_number_or_bool = |value: &Value| value.is_number() || value.is_boolean();
        let Some(scalar) = value_at(&mut root, &error.path) else {
            return Err(error);
        };
        let converted = match &*scalar {
            Value::String(text) => text.parse().ok().filter(is_number_or_bool),
            // The text of a float would change: 1.10 is not 1.1.
            other => (is_number_or_bool(other) && !other.is_f64()).then(|| other.to_string().into()),
        };
        *scalar = converted.ok_or_else(|| error.clone())?;
        coerced.push(error);
    }
    reject_lists_as_structs(&root, check)?;
    Ok(root)
}

/// `serde_json` fills a struct from a list, in field order. To find such a list, replaces each with a number and looks at
/// what the parser expected there.
fn reject_lists_as_structs(root: &Value, check: Check<'_>) -> Result<(), SettingsError> {
    let mut pending = vec![(Vec::new(), root)];
    let mut probes = 0;
    while let Some((path, value)) = pending.pop().filter(|_| probes < RETRIES_MAX) {
        let child = |key: String| [&path[..], &[key]].concat();
        match value {
            Value::Object(map) => pending.extend(map.iter().map(|(key, it)| (child(key.clone()), it))),
            Value::Array(list) => {
                probes += 1;
                let mut probe = root.clone();
                value_at(&mut probe, &path).into_iter().for_each(|it| *it = 0.into());
                if check(&probe).is_some_and(|error| error.inner().to_string().contains(", expected struct ")) {
                    let message = "expected a mapping, found a list; write `{ key: value }`".to_owned();
                    return Err(SettingsError {
                        path,
                        in_key: false,
                        message,
                    });
                }
                pending.extend(
                    list.iter()
                        .enumerate()
                        .map(|(index, it)| (child(index.to_string()), it)),
                );
            }
            _ => {}
        }
    }
    Ok(())
}

fn value_at<'a>(root: &'a mut Value, path: &[String]) -> Option<&'a mut Value> {
    path.iter().try_fold(root, |value, key| match value {
        Value::Array(list) => list.get_mut(key.parse::<usize>().ok()?),
        other => other.get_mut(key),
    })
}

fn explain(root: &Value, error: &ParseError) -> SettingsError {
    let mut path: Vec<String> = (error.path().iter())
        .filter_map(|segment| match segment {
            Segment::Seq { index } => Some(index.to_string()),
            Segment::Map { key } | Segment::Enum { variant: key } => Some(key.clone()),
            Segment::Unknown => None,
        })
        .collect();
    let text = error.inner().to_string();
    let mut in_key = text.starts_with("unknown field ");
    // The path to an unknown variant ends at the map whose only key it is.
    if text.starts_with("unknown variant ")
        && let Some(Value::Object(map)) = value_at(&mut root.clone(), &path)
    {
        path.extend(map.keys().next().cloned());
        in_key = true;
    }
    SettingsError {
        path,
        in_key,
        message: reword(&text),
    }
}

/// Rewrites serde's standard messages as `problem; remedy`.
fn reword(text: &str) -> String {
    let mut quoted = text.split('`').skip(1).step_by(2);
    let first = quoted.next().unwrap_or_default();
    let found_and_expected = |prefix| text.strip_prefix(prefix)?.rsplit_once(", expected ");
    if text.starts_with("unknown field ") {
        format!("unknown key `{first}`; {}", did_you_mean(first, quoted))
    } else if text.starts_with("unknown variant ") {
        format!("unknown value `{first}`; {}", did_you_mean(first, quoted))
    } else if text.starts_with("missing field ") {
        format!("`{first}` is missing; add `{first}: ...`")
    } else if let Some((found, expected)) = found_and_expected("invalid type: ") {
        format!("expected {expected}, found {found}")
    } else if let Some((found, expected)) = found_and_expected("invalid value: ") {
        format!("invalid value: {found}; use {expected}")
    } else {
        text.to_owned()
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
