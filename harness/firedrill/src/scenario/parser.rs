//! Parses and validates a scenario file.
//!
//! Parsing is strict. Unknown keys, duplicate keys, multiple YAML documents and input beyond the size limits are
//! rejected with their location.

use std::{fs::File, io::Read as _, path::Path};

use firedrill_core::base::SettingsError;
use serde_json::Value;
use serde_saphyr::Options;

use super::{
    error::ScenarioError,
    locate::locate,
    model::{Scenario, VERSION},
    rules::{Context, Driver},
    step, system,
};

/// Maximum size of a scenario file, in bytes.
pub const BYTES_MAX: usize = 1 << 20;

/// A scenario and the file that it came from.
#[derive(Clone, Debug)]
pub struct LoadedScenario {
    /// The scenario.
    pub scenario: Scenario,
    /// The file's path, as given by the user.
    pub path: String,
    /// The file's text.
    pub text: String,
    /// The text with its preset files filled in, if it names any.
    pub inlined: Option<String>,
}

pub(crate) fn options() -> Options {
    serde_saphyr::options! {
        budget: serde_saphyr::budget! {
            max_depth: 32,
            flow_nesting_limit: 32,
            max_events: 100_000,
            max_nodes: 50_000,
            max_aliases: 100,
            max_anchors: 100,
            max_documents: 1,
            max_total_scalar_bytes: BYTES_MAX,
            max_merge_keys: 0,
        },
        alias_limits: serde_saphyr::alias_limits! {
            max_total_replayed_events: 10_000,
            max_replay_stack_depth: 8,
            max_alias_expansions_per_anchor: 100,
        },
        duplicate_keys: serde_saphyr::DuplicateKeyPolicy::Error,
        strict_booleans: true,
        // Generated files often quote numbers, as in `nodes: "3"`.
        coerce_quoted_scalars: true,
        // Errors carry their own excerpt.
        with_snippet: false,
    }
}

/// Parses and validates a scenario that names no preset. `value` is `text`, untyped.
pub(super) fn parse(path: &str, text: &str, value: Value, driver: Driver) -> Result<LoadedScenario, ScenarioError> {
    // Before the keys, which differ between versions.
    if let Some(version) = value["version"]
        .as_u64()
        .filter(|version| *version != u64::from(VERSION))
    {
        let location = locate(text, options(), &["version".to_owned()], false);
        let message =
            format!("format version {version} is not supported; write version {VERSION}, as in docs/scenarios.md");
        return Err(ScenarioError::located(path, text, location, &message));
    }
    if let Err(error) = check_registered(&value) {
        let location = locate(text, options(), &error.path, error.in_key);
        return Err(ScenarioError::located(path, text, location, &error.message));
    }
    let context = Context { value, driver };
    let scenario = serde_saphyr::from_str_with_options_context_valid(text, options(), &context)
        .map_err(|error| ScenarioError::from_yaml(path, text, &error))?;
    Ok(LoadedScenario {
        scenario,
        path: path.to_owned(),
        text: text.to_owned(),
        inlined: None,
    })
}

/// Checks the settings of systems, and of registered loads and faults. They are parsed from untyped values, so the YAML parser
/// cannot locate their errors.
fn check_registered(scenario: &Value) -> Result<(), SettingsError> {
    system::check_kind_keys(&scenario["system"]).map_err(|error| error.below(&["system"]))?;
    for (name, system) in scenario["systems"].as_object().into_iter().flatten() {
        system::check_kind_keys(system).map_err(|error| error.below(&["systems", name]))?;
    }
    let each = |key: &str, check: fn(&Value) -> Result<(), SettingsError>| {
        let mut entries = scenario[key].as_array().into_iter().flatten().enumerate();
        entries.try_for_each(|(index, entry)| check(entry).map_err(|error| error.below(&[key, &index.to_string()])))
    };
    each("load", super::load::check_registered)?;
    each("steps", step::check_registered)
}

pub(super) fn read_text(path: &Path) -> Result<String, ScenarioError> {
    let name = path.display().to_string();
    let failed = |error: std::io::Error| {
        ScenarioError::for_file(
            &name,
            format!("failed to read the file: {error}"),
            "see `firedrill list scenarios`",
        )
    };
    let file = File::open(path).map_err(failed)?;
    let mut bytes = Vec::new();
    // Read one byte past the limit to detect a file that is too large.
    file.take(BYTES_MAX as u64 + 1)
        .read_to_end(&mut bytes)
        .map_err(failed)?;
    decode(&name, bytes)
}

pub(super) fn decode(name: &str, bytes: Vec<u8>) -> Result<String, ScenarioError> {
    match String::from_utf8(bytes) {
        Ok(text) => Ok(text),
        Err(error) => Err(ScenarioError::for_file(
            name,
            format!("byte {} is not UTF-8", error.utf8_error().valid_up_to() + 1),
            "save the scenario as UTF-8 text",
        )),
    }
}
