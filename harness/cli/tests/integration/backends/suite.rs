//! Tests `firedrill::suite` the way a user's `cargo test` runs it.

#[path = "../../../../../target-service/examples/drills.rs"]
mod example;

use std::{
    fs,
    process::{Command, ExitCode, Output},
};

use super::roles::{ROLE, program};
use crate::{
    common::{Bench, assert_output, single_node, text},
    runner::{dir_in, drill_name},
};

/// Runs the suite under test: the example, or the same scenarios on another backend.
pub(super) fn run(backend: &str) -> ExitCode {
    match backend {
        "process" => example::main(),
        _ => firedrill::suite::Suite::of(std::env::var_os("DRILLS").unwrap())
            .backend(backend)
            .run(),
    }
}

struct ScenarioDir(Bench);

impl ScenarioDir {
    fn new(files: &[(&str, &str)]) -> Self {
        let bench = Bench::new();
        for (name, text) in files {
            bench.write(&format!("drills/{name}"), text);
        }
        Self(bench)
    }

    fn run(&self, args: &[&str]) -> Output {
        self.command(args).output().unwrap()
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(program());
        command
            .args(args)
            .env(ROLE, "suite process")
            .env("DRILLS", self.0.path("drills"))
            .env("FIREDRILL_STATE_DIR", self.0.path("state"))
            .env_remove("FIREDRILL_TRIES")
            .env_remove("OTEL_EXPORTER_OTLP_ENDPOINT");
        command
    }
}

pub(super) fn lists_and_filters_scenarios_by_name() {
    let (good, wrong) = (&*single_node(), "version: 2\nnmae: x\n");
    let dir = ScenarioDir::new(&[("one.yaml", good), ("below/two.yaml", good), ("wrong.yaml", wrong)]);
    assert_output(
        &dir.run(&["--list"]),
        0,
        &["one: test", "below/two: test", "wrong: test"],
    );
    // cargo-nextest lists the tests one per line, then selects each by its exact name.
    let terse = text(&dir.run(&["--list", "--format", "terse"]));
    let tests: Vec<&str> = terse.lines().filter_map(|line| line.strip_suffix(": test")).collect();
    assert_eq!((tests.len(), terse.lines().count()), (3, 3), "{terse}");
    for test in tests {
        let single = text(&dir.run(&["--list", "--format", "terse", "--exact", test]));
        assert_eq!(single, format!("{test}: test\n"));
    }
    // A filter that matches nothing does not fail on the invalid scenario.
    assert_output(&dir.run(&["nothing-is-called-so"]), 0, &[]);
    assert_output(&dir.run(&["wrong"]), 101, &["nmae"]);
}

pub(super) fn skips_scenarios_with_missing_requirements() {
    // Returns a bundled scenario with `program` replaced by one that does not exist.
    let without = |scenario: &str, program: &str, absent: &str| {
        let path = format!("{}/../../scenarios/systems/{scenario}", env!("CARGO_MANIFEST_DIR"));
        let text = fs::read_to_string(path).expect("a scenario of the project");
        let changed = text.replace(program, absent);
        assert_ne!(text, changed);
        changed
    };
    let direct = without("etcd-packet-faults.yaml", "- etcd\n", "- no-such-program-anywhere\n");
    let shell = without(
        "redis-sentinel-failover.yaml",
        "exec redis-server",
        "exec no-such-server",
    );
    let dir = ScenarioDir::new(&[("itself.yaml", &direct), ("shell.yaml", &shell)]);
    let ran = dir.run(&[]);
    let output = text(&ran);
    assert_output(&ran, 0, &["2 ignored"]);
    for program in ["no-such-program-anywhere", "no-such-server"] {
        let skipped = |line: &str| line.contains("skipped:") && line.contains(&format!("`{program}`"));
        assert!(output.lines().any(skipped), "{output}");
    }
}

#[cfg(feature = "docker")]
pub(super) fn skips_scenarios_without_a_docker_engine() {
    let dir = ScenarioDir::new(&[("chat.yaml", &single_node())]);
    let mut command = dir.command(&[]);
    command.env(ROLE, "suite docker");
    let output = command.env("DOCKER_HOST", "unix:///no/such/engine.sock").output();
    let expected = ["skipped: the backend `docker` needs a Docker engine", "1 ignored"];
    assert_output(&output.unwrap(), 0, &expected);
}

pub(super) fn keeps_only_non_passing_runs_and_prints_reproduce_command() {
    let never = single_node().replace("send.success >= 99%", "send.p99 < 0ms");
    let never = never.replace("timeout: 60s", "timeout: 1100ms");
    // The runs go below the directory of this test's drills.
    let [passes, fails] = ["passes", "never"].map(|name| format!("{}/{name}.yaml", drill_name()));
    let dir = ScenarioDir::new(&[(&passes, &single_node()), (&fails, &never)]);

    let ran = dir.command(&["never"]).env("FIREDRILL_TRIES", "2").output().unwrap();
    let expected = [
        "0 passed; 1 failed",
        "(exit 5)",
        "reproduce: firedrill run",
        "try 1 of 2",
    ];
    assert_output(&ran, 101, &expected);
    let output = text(&ran);
    assert_eq!(output.matches("was inconclusive, retrying").count(), 1, "{output}");
    let kept = dir_in(&output).expect(&output);
    let runs = kept.parent().unwrap();
    assert!(kept.join("run.json").is_file(), "{output}");
    assert!(runs.ends_with(format!("firedrill/{}/never", drill_name())), "{output}");

    // A busy machine can make a run inconclusive; the suite retries it.
    assert_output(&dir.run(&["passes"]), 0, &["1 passed"]);
    let left = fs::read_dir(runs.with_file_name("passes")).expect("it ran").count();
    assert_eq!(left, 0, "a passing run leaves no directory");
}
