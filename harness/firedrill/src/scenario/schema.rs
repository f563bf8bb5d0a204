//! The JSON schema of scenario files, generated from the model for editor completion and validation.

use serde_json::Value;

use super::{model::Scenario, preset};

/// Returns the schema.
#[must_use]
pub fn schema() -> Value {
    let mut schema = Value::from(schemars::schema_for!(Scenario));
    schema["title"] = "firedrill scenario".into();
    preset::add_to_schema(&mut schema["$defs"]["SystemEntry"]);
    schema
}

/// Returns the schema as it is committed: indented, with a trailing newline.
#[must_use]
pub fn schema_text() -> String {
    // Serialising a JSON value cannot fail.
    let text = serde_json::to_string_pretty(&schema()).unwrap_or_default();
    text + "\n"
}
