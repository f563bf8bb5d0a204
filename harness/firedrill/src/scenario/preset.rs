//! Presets: the systems in `scenarios/presets/`, which `system: { preset: NAME }` starts from.

use std::sync::LazyLock;

use firedrill_core::base::did_you_mean;
use include_dir::{Dir, include_dir};
use schemars::Schema;
use serde_json::{Value, json};

use super::{
    error::ScenarioError,
    layers::{keep_spelling, merge},
    locate::locate,
    reader::{options, untyped},
    rules::Driver,
};

static FILES: Dir<'_> = include_dir!("$CARGO_MANIFEST_DIR/../../scenarios/presets");

/// The sections besides `system` for which a preset can give defaults.
const DEFAULTS: [&str; 5] = ["load", "steady_state", "settle", "drain_timeout", "expect"];

/// A built-in definition of a system.
#[derive(Clone, Debug)]
pub struct Preset {
    /// The value of `preset` in scenarios.
    pub name: &'static str,
    /// One-line description.
    pub description: String,
    text: &'static str,
}

impl Preset {
    /// Returns all presets, sorted by name.
    #[must_use]
    pub fn all() -> &'static [Self] {
        static ALL: LazyLock<Vec<Preset>> = LazyLock::new(|| {
            let presets = FILES.files().filter_map(|file| {
                let (name, text) = (file.path().to_str()?.strip_suffix(".yaml")?, file.contents_utf8()?);
                let file = untyped(name, text).unwrap_or_default();
                let description = file["description"].as_str().unwrap_or_default().trim().to_owned();
                Some(Preset {
                    name,
                    description,
                    text,
                })
            });
            let mut presets: Vec<Preset> = presets.collect();
            presets.sort_by_key(|preset| preset.name);
            presets
        });
        &ALL
    }

    /// Returns the preset called `name`.
    ///
    /// # Errors
    /// Returns a message that suggests a known name.
    pub fn named(name: &str) -> Result<&'static Self, String> {
        Self::all().iter().find(|preset| preset.name == name).ok_or_else(|| {
            let names = Self::all().iter().map(|preset| preset.name);
            format!("unknown preset `{name}`; {}", did_you_mean(name, names))
        })
    }

    /// Returns the scenario sections that it provides.
    pub(super) fn sections(&self) -> Result<Value, ScenarioError> {
        let path = format!("preset {}", self.name);
        let mut file = untyped(&path, self.text)?;
        keep_spelling(&mut file, self.text);
        sections(&path, self.text, &file)
    }
}

/// Returns the scenario sections that the preset file `file` provides.
pub(super) fn sections(path: &str, text: &str, file: &Value) -> Result<Value, ScenarioError> {
    let known = || ["description", "install", "system"].into_iter().chain(DEFAULTS);
    let mut sections = file.as_object().cloned().unwrap_or_default();
    if let Some(key) = sections.keys().find(|key| !known().any(|known| known == *key)) {
        let message = format!("unknown key `{key}`; {}", did_you_mean(key, known()));
        let location = locate(text, options(), std::slice::from_ref(key), true);
        return Err(ScenarioError::located(path, text, location, &message));
    }
    if !file["system"].is_object() {
        let help = "add `system: { kind: command, ... }`";
        return Err(ScenarioError::for_file(path, "the file defines no system", help));
    }
    sections.remove("description");
    if let Some(install) = sections.remove("install") {
        sections["system"]["install"] = install;
    }
    Ok(sections.into())
}

/// Returns `file` with its presets filled in, or `None` if it names none.
pub(super) fn expand(path: &str, text: &str, file: &Value, driver: Driver) -> Result<Option<Value>, ScenarioError> {
    let has_preset = |system: &Value| system.get("preset").is_some();
    let mut several = file["systems"].as_object().into_iter().flatten();
    if !has_preset(&file["system"]) && !several.any(|(_, system)| has_preset(system)) {
        return Ok(None);
    }
    let mut file = file.clone();
    keep_spelling(&mut file, text);
    // Fills in the system at `keys`, and returns the preset's other sections.
    let fill = |system: &mut Value, keys: &[&str]| -> Result<Value, ScenarioError> {
        let Some(name) = system.as_object_mut().and_then(|keys| keys.remove("preset")) else {
            return Ok(json!({}));
        };
        let preset = Preset::named(name.as_str().unwrap_or(&name.to_string())).map_err(|message| {
            let keys: Vec<String> = keys.iter().chain(&["preset"]).map(|key| (*key).to_owned()).collect();
            ScenarioError::located(path, text, locate(text, options(), &keys, false), &message)
        })?;
        let mut sections = preset.sections()?;
        merge(&mut sections["system"], system);
        *system = sections["system"].take();
        Ok(sections)
    };
    let several = file.get_mut("systems").and_then(Value::as_object_mut);
    for (name, system) in several.into_iter().flatten() {
        fill(system, &["systems", name])?;
    }
    if let Some(system) = file.get_mut("system") {
        let mut defaults = fill(system, &["system"])?;
        // A test or a remote caller brings its own load.
        if driver == Driver::Steps {
            merge(&mut defaults, &file);
            file = defaults;
        }
    }
    Ok(Some(file))
}

/// Adds `preset` to the schema of a system. The model lacks that key, because it is replaced before parsing.
pub(super) fn add_to_schema(schema: &mut Schema) {
    let mut value = Value::from(std::mem::take(schema));
    let patch = json!({
        "properties": { "preset": {
            "description": "Starts from a built-in system; see `firedrill list presets`. The other keys override it: maps \
                merge by key, null removes a key, and other values replace the preset's. With `system`, the preset also \
                gives defaults for `load`, `steady_state`, `settle`, `drain_timeout` and `expect`.",
            "type": "string",
            "enum": Preset::all().iter().map(|preset| preset.name).collect::<Vec<_>>(),
        } },
        "required": null,
        "anyOf": [{ "required": ["kind"] }, { "required": ["preset"] }],
    });
    merge(&mut value, &patch);
    *schema = value.try_into().unwrap_or_default();
}
