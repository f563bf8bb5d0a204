//! Runs a directory of scenarios as Cargo tests, one test per file.
//!
//! ```toml
//! [[test]]
//! name = "drills"
//! harness = false
//! ```
//! ```no_run
//! // tests/drills.rs
//! fn main() -> std::process::ExitCode {
//!     firedrill::suite::directory("scenarios")
//! }
//! ```
//!
//! `cargo test --test drills` runs all scenarios, one at a time so that they do not distort each other's measurements.
//! Append `-- leader` to filter by path, or `-- --list` to list them. cargo-nextest also works; put the tests in a
//! single-threaded test group, as described in docs/test-suites.md.
//!
//! A scenario with `expect.exit` or `expect.violates` is a negative control: its test passes only if the run ends that
//! way.
//!
//! A scenario that this machine cannot run is skipped, with the reason. Inconclusive runs are retried a few times;
//! failed runs never are. If a run does not pass, its directory is kept under `target/firedrill/` and the command to
//! reproduce it is printed.

mod error;
mod runner;

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
};

use firedrill_backend as backend;
use libtest_mimic::{Arguments, Failed, Trial};

use self::error::{SuiteError, TRIES_VARIABLE};
use crate::{plan, scenario};

/// Default maximum number of attempts while a run is inconclusive.
const TRIES: u32 = 3;

/// Runs the scenario files under `directory` as tests, according to the command-line arguments, and returns the exit
/// code. Use [`Suite`] to set options.
///
/// Call it first in the `main` of a test with `harness = false`: messaging nodes are started by running the same
/// executable.
pub fn directory(directory: impl AsRef<Path>) -> ExitCode {
    Suite::of(directory).run()
}

/// A configurable version of [`directory`].
#[derive(Clone, Debug)]
#[must_use = "a suite does nothing until `run` is called"]
pub struct Suite {
    directory: PathBuf,
    backend: String,
    tries: u32,
    allow_skips: bool,
}

impl Suite {
    /// Creates a suite of the scenario files under `directory`.
    pub fn of(directory: impl AsRef<Path>) -> Self {
        Self {
            directory: directory.as_ref().to_owned(),
            backend: backend::DEFAULT.to_owned(),
            tries: TRIES,
            allow_skips: true,
        }
    }

    /// Sets the backend, such as `docker`; `firedrill list backends` lists them. Defaults to `process`.
    pub fn backend(mut self, name: &str) -> Self {
        name.clone_into(&mut self.backend);
        self
    }

    /// Sets the maximum number of attempts for each run, including the first. Only inconclusive runs are retried.
    /// Defaults to 3. `FIREDRILL_TRIES` overrides it.
    pub const fn tries(mut self, tries: u32) -> Self {
        self.tries = tries;
        self
    }

    /// Sets whether a scenario that this machine cannot run is skipped, which is the default, or fails. Turn it off in
    /// CI, where a skipped test is easily mistaken for a pass.
    pub const fn allow_skips(mut self, allow: bool) -> Self {
        self.allow_skips = allow;
        self
    }

    /// Runs the suite. As with [`directory`], call it first in `main`.
    pub fn run(self) -> ExitCode {
        if let Some(exit_code) = crate::run_node() {
            return exit_code;
        }
        let mut arguments = Arguments::from_args();
        arguments.test_threads.get_or_insert(1);
        // Report the error as a failing test, because an empty suite would look like a pass.
        let trials = self.trials().unwrap_or_else(|reason| {
            let name = self.directory.display().to_string();
            vec![Trial::test(name, move || Err(Failed::from(reason)))]
        });
        libtest_mimic::run(&arguments, trials).exit_code()
    }

    fn trials(&self) -> Result<Vec<Trial>, SuiteError> {
        let directory = &self.directory;
        let files = scenario::files(directory).map_err(|source| SuiteError::Search {
            directory: directory.clone(),
            source,
        })?;
        if files.is_empty() {
            return Err(SuiteError::Empty(directory.clone()));
        }
        let tries = match std::env::var(TRIES_VARIABLE) {
            Ok(text) => parse_tries(&text)?,
            Err(_) => self.tries,
        };
        Ok(files.into_iter().map(|file| self.trial(file, tries)).collect())
    }

    /// Creates the test for one file. Requirements are checked here, so that the test list shows why a test is skipped.
    fn trial(&self, file: PathBuf, tries: u32) -> Trial {
        let name = name(&self.directory, &file);
        let missing = missing(&file, &self.backend);
        let backend = self.backend.clone();
        let test = Trial::test(name.clone(), move || {
            runner::run_scenario(&name, &file, &backend, tries).map_err(Failed::from)
        });
        match missing {
            Some(missing) if !self.allow_skips => Trial::test(test.name(), move || Err(Failed::from(missing))),
            Some(missing) => test.with_kind(format!("skipped: {missing}")).with_ignored_flag(true),
            None => test,
        }
    }
}

/// Parses the value of `FIREDRILL_TRIES`.
fn parse_tries(text: &str) -> Result<u32, SuiteError> {
    let tries = text.parse::<u32>().ok().filter(|tries| *tries > 0);
    tries.ok_or_else(|| SuiteError::Tries(text.to_owned()))
}

/// Returns the test name: the file's relative path without its extension.
fn name(directory: &Path, file: &Path) -> String {
    let relative = file.strip_prefix(directory).unwrap_or(file).with_extension("");
    relative.display().to_string()
}

/// Returns what this machine lacks to run a scenario. Returns `None` for an invalid scenario, whose test reports the
/// error.
fn missing(file: &Path, backend: &str) -> Option<String> {
    let scenario = scenario::load(file).ok()?;
    match plan::plan(&scenario, None, backend) {
        Ok(plan) => plan::missing(&plan),
        Err(plan::PlanError::Capability(what)) => Some(what.to_string()),
        Err(plan::PlanError::Invalid(_)) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn test_is_named_after_its_file() {
        let directory = Path::new("my/scenarios");
        assert_eq!(
            name(directory, Path::new("my/scenarios/fault/leader-kill.yaml")),
            "fault/leader-kill"
        );
    }

    #[test]
    fn directory_without_scenarios_fails() {
        let empty = tempfile::tempdir().expect("a temporary directory");
        let trials = |directory: &Path| Suite::of(directory).trials();
        assert!(trials(empty.path()).is_err_and(|error| error.to_string().contains("no scenario")));
        assert!(trials(&empty.path().join("nowhere")).is_err());
    }

    #[test]
    fn missing_program_is_skipped_only_if_allowed() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let scenario = r#"
version: 2
name: absent
description: Needs a program that is not installed.
system: { kind: command, nodes: 1, command: [no-such-program, "{port:client}"], ready: { tcp: client }, client: tcp }
load: [{ request: {}, rate: 50/s }]
"#;
        std::fs::write(dir.path().join("absent.yaml"), scenario).expect("a file");
        for allow in [true, false] {
            let trials = Suite::of(dir.path()).allow_skips(allow).trials().expect("one scenario");
            assert_eq!(trials[0].has_ignored_flag(), allow);
        }
    }

    #[test]
    fn invalid_tries_value_is_rejected() {
        assert_eq!(parse_tries("5").unwrap(), 5);
        for text in ["0", "", "-1", "often"] {
            assert!(
                parse_tries(text).is_err_and(|error| error.to_string().contains("FIREDRILL_TRIES=")),
                "{text}"
            );
        }
    }
}
