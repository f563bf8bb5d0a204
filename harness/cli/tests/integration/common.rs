//! Helpers that run the CLI on small scenarios, each test in its own directory.

use std::{
    fs,
    path::PathBuf,
    process::{Command, Output, Stdio},
};

use serde_json::Value;
use tempfile::TempDir;

/// Returns a scenario with a small messaging system, a light load and the given `steps`. The lag limit and steady-state
/// thresholds are loose, because tests run concurrently and do not assert on metrics.
pub(crate) fn small(steps: &str) -> String {
    format!(
        "version: 2
name: small
description: A small system for the tests of the command.
seed: 7
system: {{ kind: messaging, nodes: 3, shards: 2 }}
load:
  - send: {{ users: 8, devices: 1, size: 128B }}
    rate: 20/s
steady_state: {{ for: 1s, timeout: 60s, require: [\"send.success >= 99%\", \"send.p99 < 1s\", \"deliver.p99 < 1s\"] }}
steps:
{steps}
settle: {{ stable_for: 1s, timeout: 30s }}
expect: {{ checks: all }}
validity: {{ lag_p99: 250ms }}
status_interval: 100ms
"
    )
}

/// Returns [`small`] with a single node that is killed once, for tests in which the system does not matter.
pub(crate) fn single_node() -> String {
    small("  - { at: 0s, kill: all, heal_after: 1500ms }").replace("nodes: 3, shards: 2", "nodes: 1, shards: 1")
}

/// A temporary directory for a scenario and the CLI's state.
pub(crate) struct Bench(TempDir);

impl Bench {
    pub(crate) fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(crate) fn write(&self, name: &str, contents: impl AsRef<[u8]>) -> PathBuf {
        let path = self.path(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, contents).unwrap();
        path
    }

    #[track_caller]
    pub(crate) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).expect(name)
    }

    #[track_caller]
    pub(crate) fn json(&self, name: &str) -> Value {
        serde_json::from_str(&self.read(name)).expect(name)
    }

    /// Returns a `firedrill` command whose working and state directories are in this directory.
    pub(crate) fn firedrill(&self, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_firedrill"));
        command
            .args(args)
            .current_dir(self.0.path())
            .env("FIREDRILL_STATE_DIR", self.path("state"))
            .env_remove("OTEL_EXPORTER_OTLP_ENDPOINT")
            .stdin(Stdio::null());
        command
    }

    /// Runs the CLI with `args` to completion.
    pub(crate) fn output(&self, args: &[&str]) -> Output {
        self.firedrill(args).output().unwrap()
    }

    /// Writes `scenario.yaml` and returns the command that runs it, with output in `out`.
    pub(crate) fn command(&self, yaml: &str, options: &[&str]) -> Command {
        self.write("scenario.yaml", yaml);
        self.firedrill(&[&["run", "scenario.yaml", "--out", "out"], options].concat())
    }

    /// Runs [`Self::command`] to completion.
    pub(crate) fn run(&self, yaml: &str, options: &[&str]) -> Output {
        self.command(yaml, options).output().unwrap()
    }
}

/// Asserts that the command exited with `code` and that its output contains all `fragments`.
#[track_caller]
pub(crate) fn assert_output(output: &Output, code: i32, fragments: &[&str]) {
    let message = text(output);
    assert_eq!(output.status.code(), Some(code), "{message}");
    for fragment in fragments {
        assert!(message.contains(fragment), "`{fragment}` is not in:\n{message}");
    }
}

/// Returns the command's standard output followed by its standard error.
pub(crate) fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}
