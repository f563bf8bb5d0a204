//! Presets: the systems that `system: { preset: NAME_OR_FILE }` starts from. Those in `scenarios/presets/` are built in.

use std::{
    path::{Path, PathBuf},
    sync::LazyLock,
};

use firedrill_core::base::did_you_mean;
use include_dir::{Dir, include_dir};
use serde_json::{Value, json};

use super::{
    error::ScenarioError,
    layers::{Source, merge, read_merged},
    locate::locate,
    model::VERSION,
    parser::{LoadedScenario, options, read_text},
    rules::Driver,
    spelling::as_spelled,
    untyped,
};

static FILES: Dir<'_> = include_dir!("$CARGO_MANIFEST_DIR/presets");

/// The sections besides `system` for which a preset can give defaults.
const DEFAULTS: [&str; 7] = [
    "load",
    "steady_state",
    "settle",
    "drain_timeout",
    "status_interval",
    "expect",
    "fault_model",
];

/// Maximum length of a chain of preset files that start from each other.
const DEPTH_MAX: usize = 4;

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

    /// Returns whether its own load is a `send` between users.
    #[must_use]
    pub fn has_sessions(&self) -> bool {
        self.sections().is_ok_and(|it| it["load"][0]["send"].is_object())
    }

    /// Returns the scenario sections that it provides.
    pub(super) fn sections(&self) -> Result<Value, ScenarioError> {
        Ok(read_file(&format!("preset {}", self.name), self.text, 1)?.value)
    }
}

/// Returns the scenario sections that the preset file `file` provides, with paths that are valid in any directory.
pub(super) fn sections(path: &str, text: &str, file: &Value) -> Result<Value, ScenarioError> {
    let known = || {
        ["description", "install", "system", "systems"]
            .into_iter()
            .chain(DEFAULTS)
    };
    let mut sections = file.as_object().cloned().unwrap_or_default();
    if let Some(key) = sections.keys().find(|key| !known().any(|known| known == *key)) {
        let message = format!("unknown key `{key}`; {}", did_you_mean(key, known()));
        let location = locate(text, options(), std::slice::from_ref(key), true);
        return Err(ScenarioError::located(path, text, location, &message));
    }
    if !file["system"].is_object() && !file["systems"].is_object() {
        let help = "add `system: { kind: command, ... }`";
        return Err(ScenarioError::for_file(path, "the file defines no system", help));
    }
    sections.remove("description");
    if let Some(install) = sections.remove("install") {
        sections["system"]["install"] = install;
    }
    let mut sections = Value::from(sections);
    let several = file["systems"]
        .as_object()
        .into_iter()
        .flatten()
        .map(|it| format!("/systems/{}", it.0));
    let systems = several.chain(["/system".to_owned()]);
    for pointer in systems.flat_map(|system| ["compose", "tls/ca"].map(|key| format!("{system}/{key}"))) {
        if let Some(Value::String(relative)) = sections.pointer_mut(&pointer)
            && let Ok(absolute) = std::path::absolute(Path::new(path).with_file_name(&relative))
        {
            *relative = absolute.display().to_string();
        }
    }
    Ok(sections)
}

/// A file with its presets filled in.
pub(super) struct Expanded {
    pub(super) value: Value,
    /// The path and text of each preset file that went into it.
    files: Vec<(String, String)>,
}

impl Expanded {
    /// Returns whether a preset file went into it.
    pub(super) const fn uses_files(&self) -> bool {
        !self.files.is_empty()
    }

    /// Parses the result as a scenario. An error is located in the file at `path` or in the preset file that caused it.
    pub(super) fn read(&self, path: &str, text: &str, driver: Driver) -> Result<LoadedScenario, ScenarioError> {
        let files = self.files.iter().map(|(path, text)| (path.as_str(), text.as_str()));
        let sources = std::iter::once((path, text)).chain(files);
        let sources: Vec<_> = sources
            .map(|(path, text)| Source {
                path,
                text,
                prefix: &[],
            })
            .collect();
        read_merged(path, &self.value, driver, &sources)
    }
}

/// Returns the value of `preset` in `system` if it is a path rather than a name.
fn file_of(system: &Value) -> Option<&str> {
    let is_path = |it: &&str| it.contains('/') || [".yaml", ".yml"].iter().any(|suffix| it.ends_with(suffix));
    system["preset"].as_str().filter(is_path)
}

fn systems_of(file: &Value) -> impl Iterator<Item = &Value> {
    let several = file["systems"].as_object().into_iter().flat_map(|it| it.values());
    several.chain([&file["system"]])
}

/// Returns the first preset file that the scenario in `text` names, without reading it.
pub(crate) fn preset_file(text: &str) -> Option<String> {
    systems_of(&untyped("", text).ok()?)
        .find_map(file_of)
        .map(str::to_owned)
}

/// Reads the preset file that has this `text`. `depth` counts the files that led to it.
fn read_file(path: &str, text: &str, depth: usize) -> Result<Expanded, ScenarioError> {
    let value = as_spelled(path, text)?;
    let mut own = expand_at(path, text, &value, Driver::Steps, depth)?.unwrap_or(Expanded {
        value,
        files: Vec::new(),
    });
    own.value = sections(path, text, &own.value)?;
    Ok(own)
}

/// Validates a preset file as a scenario without steps. Returns `None` if the file is not a preset: if it has a
/// `version`, a `name` or `steps`, or no `system`.
#[must_use]
pub fn load_preset(path: &Path) -> Option<Result<LoadedScenario, ScenarioError>> {
    let (name, text) = (path.display().to_string(), read_text(path).ok()?);
    let file = untyped(&name, &text).ok()?;
    let is_preset =
        file.get("system").is_some() && ["version", "name", "steps"].iter().all(|key| file.get(key).is_none());
    is_preset.then(|| {
        let mut preset = read_file(&name, &text, 1)?;
        let header = json!({ "version": VERSION, "name": "preset", "description": "A preset." });
        merge(&mut preset.value, &header);
        // Like a cluster, a preset may leave the load and the faults to others.
        preset.read(&name, &text, Driver::Caller)
    })
}

impl LoadedScenario {
    /// Returns text that gives the same scenario without reading a preset file, for another directory or host.
    #[must_use]
    pub fn standalone_text(&self) -> String {
        self.inlined.as_ref().unwrap_or(&self.text).clone()
    }
}

/// Returns `file` with its presets filled in, or `None` if it names none. `file` is `text`, [`as_spelled`].
pub(super) fn expand(path: &str, text: &str, file: &Value, driver: Driver) -> Result<Option<Expanded>, ScenarioError> {
    expand_at(path, text, file, driver, 0)
}

fn expand_at(
    path: &str,
    text: &str,
    file: &Value,
    driver: Driver,
    depth: usize,
) -> Result<Option<Expanded>, ScenarioError> {
    if systems_of(file).all(|system| system.get("preset").is_none()) {
        return Ok(None);
    }
    let (mut file, mut files, mut dependencies) = (file.clone(), Vec::new(), serde_json::Map::new());
    // Fills in the system at `keys`, and returns the preset's other sections.
    let mut fill = |system: &mut Value, keys: &[&str]| -> Result<Value, ScenarioError> {
        let preset_path =
            file_of(system).map(|it| Path::new(path).with_file_name(it).components().collect::<PathBuf>());
        let Some(name) = system.as_object_mut().and_then(|keys| keys.remove("preset")) else {
            return Ok(json!({}));
        };
        let invalid = |message: String| {
            let keys: Vec<String> = keys.iter().chain(&["preset"]).map(|key| (*key).to_owned()).collect();
            ScenarioError::located(path, text, locate(text, options(), &keys, false), &message)
        };
        let mut sections = match preset_path {
            None => Preset::named(name.as_str().unwrap_or(&name.to_string()))
                .map_err(invalid)?
                .sections()?,
            Some(_) if depth == DEPTH_MAX => {
                return Err(invalid(format!(
                    "more than {DEPTH_MAX} preset files start from each other; check for a cycle"
                )));
            }
            Some(file) if !file.is_file() => {
                let file = file.display();
                return Err(invalid(format!(
                    "there is no preset file `{file}`; write a path relative to this file"
                )));
            }
            Some(file) => {
                let (path, text) = (file.display().to_string(), read_text(&file)?);
                let preset = read_file(&path, &text, depth + 1)?;
                files.extend(std::iter::once((path, text)).chain(preset.files));
                preset.value
            }
        };
        merge(&mut sections["system"], system);
        *system = sections["system"].take();
        if let Some(Value::Object(systems)) = sections.as_object_mut().and_then(|it| it.remove("systems")) {
            dependencies.extend(systems);
        }
        Ok(sections)
    };
    let several = file.get_mut("systems").and_then(Value::as_object_mut);
    for (name, system) in several.into_iter().flatten() {
        if let Some(model) = fill(system, &["systems", name])?.get("fault_model") {
            let own = std::mem::replace(&mut system["fault_model"], model.clone());
            if own.is_object() {
                merge(&mut system["fault_model"], &own);
            }
        }
    }
    if let Some(system) = file.get_mut("system") {
        let mut defaults = fill(system, &["system"])?;
        // A test or a remote caller brings its own load.
        if driver == Driver::Steps {
            merge(&mut defaults, &file);
            file = defaults;
        }
    }
    // An entry with its own kind or preset replaces the dependency that a preset brings. Any other changes it.
    for (name, mut dependency) in dependencies {
        if file["systems"].is_null() || file["systems"].is_object() {
            let own = &mut file["systems"][name];
            if own.is_null() || (own.is_object() && own["kind"].is_null()) {
                merge(&mut dependency, &own.as_object().cloned().unwrap_or_default().into());
                *own = dependency;
            }
        }
    }
    Ok(Some(Expanded { value: file, files }))
}

/// Adds `preset` to the schema of a system. The model lacks that key, because it is replaced before parsing.
pub(super) fn add_to_schema(schema: &mut Value) {
    let names: Vec<&str> = Preset::all().iter().map(|preset| preset.name).collect();
    let patch = json!({
        "properties": { "preset": {
            "description": "Starts from a built-in system (see `firedrill list presets`), or from a preset file such as \
                `./ours.yaml`, relative to this file. The other keys override it: maps \
                merge by key, null removes a key, and other values replace the preset's. With `system`, the preset also \
                gives defaults for `load`, `steady_state`, `settle`, `drain_timeout`, `status_interval`, `expect` and `fault_model`. \
    A preset of an application brings its dependencies as entries of `systems`.",
            "type": "string",
            "pattern": format!(r"^({})$|/|\.ya?ml$", names.join("|")),
            "examples": names,
        } },
        "required": null,
    });
    merge(schema, &patch);
}
