//! Parses the settings of a registered fault, load or system from an untyped value.
//!
//! Errors have the path of the offending key or value, which the scenario reader converts to a line and column.

use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_path_to_error::Segment;

use super::suggest::did_you_mean;

/// Maximum number of scalars in one value that are read as text.
const COERCIONS_MAX: usize = 1000;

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

/// Parses `value` as a `T`. As in YAML, an integer or a boolean is accepted where `T` expects text.
///
/// # Errors
/// Returns the first invalid key or value.
pub fn parse_settings<T: DeserializeOwned>(value: &Value) -> Result<T, SettingsError> {
    let mut value = value.clone();
    let mut coercions = 0;
    loop {
        let error = match serde_path_to_error::deserialize(&value) {
            Ok(parsed) => return Ok(parsed),
            Err(error) => error,
        };
        coercions += 1;
        if let Some(error) = coerce_or_explain(&mut value, &error, coercions < COERCIONS_MAX) {
            return Err(error);
        }
    }
}

/// Replaces the offending scalar with its text and returns `None`, or returns the error to report.
fn coerce_or_explain(
    root: &mut Value,
    error: &serde_path_to_error::Error<serde_json::Error>,
    may_coerce: bool,
) -> Option<SettingsError> {
    let mut path: Vec<String> = (error.path().iter())
        .filter_map(|segment| match segment {
            Segment::Seq { index } => Some(index.to_string()),
            Segment::Map { key } | Segment::Enum { variant: key } => Some(key.clone()),
            Segment::Unknown => None,
        })
        .collect();
    let text = error.inner().to_string();
    let value = path.iter().try_fold(root, |value, key| match value {
        Value::Array(list) => list.get_mut(key.parse::<usize>().ok()?),
        other => other.get_mut(key),
    });
    // The path to an unknown variant ends at the map whose only key it is.
    let variant = value
        .as_deref()
        .and_then(Value::as_object)
        .and_then(|map| map.keys().next());
    let variant = variant.filter(|_| text.starts_with("unknown variant ")).cloned();
    let in_key = variant.is_some() || text.starts_with("unknown field ");
    path.extend(variant);
    // Not floats, whose text would change: 1.10 is not 1.1.
    if let Some(scalar) = value.filter(|value| value.is_boolean() || value.is_i64() || value.is_u64())
        && may_coerce
        && text.starts_with("invalid type: ")
    {
        *scalar = scalar.to_string().into();
        return None;
    }
    Some(SettingsError {
        path,
        in_key,
        message: reword(&text),
    })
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
    fn integer_is_accepted_as_text_but_float_is_not() {
        let parsed: Upgrade = parse_settings(&json!({ "release": 2 })).unwrap();
        assert_eq!(parsed.release, "2");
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
        ] {
            let error = parse_settings::<Upgrade>(&value).unwrap_err();
            assert_eq!(
                (error.path.join(".").as_str(), error.in_key, error.message.as_str()),
                (path, in_key, message)
            );
        }
    }
}
