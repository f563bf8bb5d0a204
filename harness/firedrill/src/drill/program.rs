//! Locates the executable for embedded nodes, and derives a drill's name and reproduce command.

use std::path::{Path, PathBuf};

use super::{Error, Result};

/// Environment variable that sets the executable for embedded nodes.
pub(super) const PROGRAM: &str = "FIREDRILL_PROGRAM";
/// Environment variable that overrides the test's seed.
pub(super) const SEED: &str = "FIREDRILL_SEED";
/// Maximum length of a scenario name.
const NAME_MAX: usize = 64;

/// Returns the executable for embedded nodes, or `None` for the current one. Tries `requested`, the environment, the
/// current executable, a `firedrill` [near it](nearby_dirs), and `PATH`, in that order.
pub(super) fn for_nodes(requested: Option<PathBuf>) -> Result<Option<PathBuf>> {
    if let Some(program) = requested.or_else(|| std::env::var_os(PROGRAM).map(PathBuf::from)) {
        return Ok(Some(program));
    }
    if crate::embedded::runs_nodes() {
        return Ok(None);
    }
    let current_exe = std::env::current_exe()
        .map_err(|error| Error::Harness(format!("failed to locate the current executable: {error}")))?;
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut dirs = nearby_dirs(&current_exe).chain(std::env::split_paths(&path));
    let found = dirs.find_map(|dir| Some(dir.join("firedrill")).filter(|program| program.is_file()));
    found.map(Some).ok_or_else(|| {
        Error::Missing(format!(
            "no executable found for the nodes; put `firedrill` in PATH, set it with \
             `Builder::program` or {PROGRAM}, or call `firedrill::run_node` first in `main`"
        ))
    })
}

/// Returns the directory of `program`, its parent, and for a test the directory of Cargo's binaries.
fn nearby_dirs(program: &Path) -> impl Iterator<Item = PathBuf> {
    // Cargo builds a test in `target/debug/build/PACKAGE/HASH/out`.
    let build = program.ancestors().nth(4).filter(|dir| dir.ends_with("build"));
    let binaries = build.and_then(Path::parent);
    program.ancestors().skip(1).take(2).chain(binaries).map(Path::to_owned)
}

/// Returns the drill's name and, inside a test, the test's name. Tests are identified by their thread name; otherwise
/// the drill is named after the executable.
pub(super) fn test() -> (String, Option<String>) {
    let thread = std::thread::current();
    let test = thread.name().filter(|name| *name != "main").map(str::to_owned);
    let program = std::env::current_exe().ok();
    let stem = program
        .as_deref()
        .and_then(Path::file_stem)
        .map(|stem| stem.to_string_lossy());
    let name = test.clone().or_else(|| stem.map(Into::into));
    (name.unwrap_or_else(|| "drill".to_owned()), test)
}

/// Returns the command that reproduces the drill.
pub(super) fn command(test: Option<&str>, seed: u64) -> String {
    match test {
        Some(test) => format!("{SEED}={seed} cargo test {test}"),
        None => {
            let arguments: Vec<String> = std::env::args().collect();
            format!("{SEED}={seed} {}", arguments.join(" "))
        }
    }
}

/// Converts `name` to a valid scenario name: lower-case letters, digits and dashes, starting with a letter, and at most
/// [`NAME_MAX`] long.
pub(super) fn as_name(name: &str) -> String {
    let mut slug = String::new();
    for letter in name.chars() {
        match letter.to_ascii_lowercase() {
            letter if letter.is_ascii_lowercase() || letter.is_ascii_digit() => slug.push(letter),
            _ if !slug.is_empty() && !slug.ends_with('-') => slug.push('-'),
            _ => {}
        }
    }
    if !slug.starts_with(|letter: char| letter.is_ascii_lowercase()) {
        slug.insert_str(0, "drill-");
    }
    // Truncate from the front: the test's name is more informative than its module path.
    let mut cut = slug.len().saturating_sub(NAME_MAX);
    while cut < slug.len() && !slug[cut..].starts_with(|letter: char| letter.is_ascii_lowercase()) {
        cut += 1;
    }
    match slug[cut..].trim_end_matches('-') {
        "" => "drill".to_owned(),
        name => name.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn test_name_converts_to_scenario_name() {
        for (test, name) in [
            ("kill::a_killed_leader", "kill-a-killed-leader"),
            ("Ünder_9", "nder-9"),
            ("9lives", "drill-9lives"),
            ("", "drill"),
        ] {
            assert_eq!(as_name(test), name);
        }
        let long = as_name(&format!("module::{}", "a_b9".repeat(30)));
        assert!(long.parse::<crate::scenario::Name>().is_ok(), "{long}");
    }

    #[test]
    fn reproduce_command_has_test_name_and_seed() {
        assert_eq!(command(Some("a::b"), 7), "FIREDRILL_SEED=7 cargo test a::b");
        assert!(command(None, 7).starts_with("FIREDRILL_SEED=7 "));
    }
}
