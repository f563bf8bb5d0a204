//! Looks up scenarios by path or name, on disk and among those built into the binary.

use std::{
    path::{Path, PathBuf},
    sync::OnceLock,
};

pub(crate) use firedrill::scenario::files;
use firedrill::scenario::{self, LoadedScenario, OnSystemError, ScenarioError};
use firedrill_core::base::Exit;
use include_dir::Dir;

use crate::{
    error::{Ended, fail},
    output::{colour, note},
};

/// Default directory of scenario files.
pub(crate) const DEFAULT_DIR: &str = "scenarios";
/// What stands for all outages on the command line, and their directory among the built-in scenarios.
pub(crate) const CATALOGUE: &str = "outages";
/// Starts the path of a built-in scenario, so that it is never mistaken for a file.
const BUILT_IN_PREFIX: &str = "built-in:";

/// Set by the binary, so that editing a scenario does not recompile this crate.
pub(crate) static BUILT_IN: OnceLock<&Dir<'static>> = OnceLock::new();

/// Returns the paths of the built-in scenarios.
pub(crate) fn built_in() -> Vec<PathBuf> {
    let mut groups: Vec<&Dir<'_>> = BUILT_IN.get().into_iter().flat_map(|root| root.dirs()).collect();
    groups.retain(|group| !group.path().ends_with(scenario::PRESETS_DIR));
    let subgroups = groups.iter().flat_map(|group| group.dirs());
    let groups = groups.iter().copied().chain(subgroups);
    let paths = groups.flat_map(Dir::files).map(|file| file.path());
    let scenarios = paths.filter(|path| path.extension().is_some_and(|extension| extension == "yaml"));
    scenarios
        .map(|path| format!("{BUILT_IN_PREFIX}{}", path.display()).into())
        .collect()
}

/// Returns the paths of the built-in scenarios in the directory `group`.
pub(crate) fn built_in_group(group: &str) -> impl Iterator<Item = PathBuf> {
    let dir = format!("{BUILT_IN_PREFIX}{group}");
    built_in().into_iter().filter(move |path| path.starts_with(&dir))
}

/// Makes the paths in `document` that start at the file of `loaded` absolute, so that `document` can be saved anywhere.
pub(crate) fn make_paths_absolute(document: &mut serde_json::Value, loaded: &LoadedScenario) {
    for (name, _) in loaded.scenario.systems() {
        for key in ["compose", "tls/ca"]
            .into_iter()
            .flat_map(|key| [format!("/system/{key}"), format!("/systems/{name}/{key}")])
        {
            if let Some(serde_json::Value::String(relative)) = document.pointer_mut(&key)
                && let Ok(absolute) = std::path::absolute(Path::new(&loaded.path).with_file_name(&relative))
            {
                *relative = absolute.display().to_string();
            }
        }
    }
}

/// Resolves `name` as a path, then as the name of a scenario under [`DEFAULT_DIR`], then as that of a built-in one.
pub(crate) fn find(name: &str) -> Option<PathBuf> {
    let path = Path::new(name);
    if path.is_file() {
        return Some(path.to_owned());
    }
    let on_disk = files(Path::new(DEFAULT_DIR)).unwrap_or_default();
    let mut known = on_disk.into_iter().chain(built_in());
    known.find(|path| path.file_stem().is_some_and(|stem| stem == name))
}

/// Loads a scenario file, or a built-in scenario by the path that [`built_in`] gives it.
pub(crate) fn load(path: &Path) -> Result<LoadedScenario, ScenarioError> {
    let name = path.to_string_lossy();
    let file = name
        .strip_prefix(BUILT_IN_PREFIX)
        .and_then(|inner| BUILT_IN.get()?.get_file(inner));
    match file.and_then(|file| file.contents_utf8()) {
        Some(text) => scenario::read(&name, text),
        None => scenario::load(path),
    }
}

/// Prints an error if `path` is the name for all outages.
pub(crate) fn refuse_catalogue(path: &Path) -> Result<(), Exit> {
    if path == Path::new(CATALOGUE) && !path.exists() {
        return fail(
            Exit::Usage,
            "only `firedrill run` takes all `outages`; name one of those in `firedrill list scenarios`",
        );
    }
    Ok(())
}

/// Loads a scenario in `profile` and, if one is given, on another `system`. Prints any error.
pub(crate) fn load_variant(path: &Path, profile: &str, system: Option<&str>) -> Result<LoadedScenario, Exit> {
    refuse_catalogue(path)?;
    let loaded = load(path).and_then(|loaded| loaded.in_profile(profile));
    let loaded = loaded.map_err(OnSystemError::from).and_then(|loaded| match system {
        Some(system) => loaded.on_system(system),
        None => Ok(loaded),
    });
    loaded.map_err(|error| {
        match &error {
            OnSystemError::Invalid(error) => note(&error.render(colour())),
            OnSystemError::Unsupported(message) => note(message),
        }
        error.exit()
    })
}

/// Checks that this build can run a scenario on `backend`, and with `is_local` that this machine can. Returns the plan.
pub(crate) fn check_runnable(loaded: &LoadedScenario, backend: &str, is_local: bool) -> Ended<firedrill::plan::Plan> {
    let plan = firedrill::plan::plan(loaded, None, backend);
    let plan = plan.or_else(|error| fail(error.exit(), format!("{}: {error}", loaded.path)))?;
    let missing = is_local.then(|| firedrill::plan::missing(&plan)).flatten();
    missing.map_or(Ok(plan), |missing| {
        fail(Exit::Capability, format!("{}: {missing}", loaded.path))
    })
}
