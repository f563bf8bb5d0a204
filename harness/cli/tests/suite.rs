//! Tests `firedrill::suite` the way a user's `cargo test` runs it.

#[expect(dead_code, reason = "only `integration` uses all of the helpers")]
mod common;
#[path = "../../../target-service/examples/drills.rs"]
mod drills;

use firedrill_chat as _;
use std::{
    fs,
    path::PathBuf,
    process::{Command, ExitCode, Output},
};

use common::{Bench, small, text};
use libtest_mimic::{Arguments, Trial};

/// Environment variable that makes the suite under test use this backend instead of the example's default.
const BACKEND: &str = "FIREDRILL_TEST_BACKEND";

/// Runs the suite under test if `DRILLS` is set. Otherwise runs the tests, which start this executable with `DRILLS`
/// set.
fn main() -> ExitCode {
    if let Some(dir) = std::env::var_os("DRILLS") {
        return match std::env::var(BACKEND) {
            Ok(backend) => firedrill::suite::Suite::of(dir).backend(&backend).run(),
            Err(_) => drills::main(),
        };
    }
    let trial = |name: &str, run: fn()| {
        Trial::test(name, move || {
            run();
            Ok(())
        })
    };
    let trials = vec![
        trial(
            "lists_and_filters_scenarios_by_name",
            lists_and_filters_scenarios_by_name,
        ),
        trial(
            "skips_scenarios_with_missing_requirements",
            skips_scenarios_with_missing_requirements,
        ),
        trial(
            "keeps_only_non_passing_runs_and_prints_reproduce_command",
            keeps_only_non_passing_runs_and_prints_reproduce_command,
        ),
    ];
    libtest_mimic::run(&Arguments::from_args(), trials).exit_code()
}

struct ScenarioDir(Bench);

impl ScenarioDir {
    fn new(files: &[(&str, &str)]) -> Self {
        let dir = Self(Bench::new());
        fs::create_dir_all(dir.scenarios().join("below")).expect("a directory");
        for (name, text) in files {
            fs::write(dir.scenarios().join(name), text).expect("a file");
        }
        dir
    }

    fn scenarios(&self) -> PathBuf {
        self.0.path("drills")
    }

    fn run(&self, args: &[&str]) -> Output {
        self.command(args).output().expect("it starts")
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(std::env::current_exe().expect("it runs"));
        command
            .args(args)
            .env("DRILLS", self.scenarios())
            .env("FIREDRILL_STATE_DIR", self.0.path("state"))
            .env_remove("FIREDRILL_TRIES")
            .env_remove("OTEL_EXPORTER_OTLP_ENDPOINT");
        command
    }
}

fn lists_and_filters_scenarios_by_name() {
    let kill = small("  - at: 0s\n    kill: { leader_of: { shard: 0 } }");
    let dir = ScenarioDir::new(&[
        ("one.yaml", &kill),
        ("below/two.yaml", &kill),
        ("wrong.yaml", "version: 2\nnmae: x\n"),
    ]);
    let listed = text(&dir.run(&["--list"]));
    for name in ["one: test", "below/two: test", "wrong: test"] {
        assert!(listed.contains(name), "{listed}");
    }
    // cargo-nextest lists the tests one per line, then selects each by its exact name.
    let terse = text(&dir.run(&["--list", "--format", "terse"]));
    let tests: Vec<&str> = terse.lines().filter_map(|line| line.strip_suffix(": test")).collect();
    assert_eq!((tests.len(), terse.lines().count()), (3, 3), "{terse}");
    for test in tests {
        let single = text(&dir.run(&["--list", "--format", "terse", "--exact", test]));
        assert_eq!(single, format!("{test}: test\n"));
    }
    // A filter that matches nothing does not fail on the invalid scenario.
    let none = dir.run(&["nothing-is-called-so"]);
    assert!(none.status.success(), "{}", text(&none));
    let wrong = dir.run(&["wrong"]);
    assert_eq!(wrong.status.code(), Some(101), "{}", text(&wrong));
    assert!(text(&wrong).contains("nmae"), "{}", text(&wrong));
}

fn skips_scenarios_with_missing_requirements() {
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
    assert!(ran.status.success(), "{output}");
    for program in ["no-such-program-anywhere", "no-such-server"] {
        let skipped = |line: &str| line.contains("skipped:") && line.contains(&format!("`{program}`"));
        assert!(output.lines().any(skipped), "{output}");
    }
    assert!(output.contains("2 ignored"), "{output}");

    if cfg!(feature = "docker") {
        let mut command = dir.command(&["shell"]);
        command
            .env(BACKEND, "docker")
            .env("DOCKER_HOST", "unix:///no/such/engine.sock");
        let output = text(&command.output().expect("it starts"));
        assert!(
            output.contains("skipped: the backend `docker` needs a Docker engine") && output.contains("1 ignored"),
            "{output}"
        );
    }
}

/// Returns the run directory named in `output`.
fn kept_run_dir(output: &str) -> PathBuf {
    let report = output.lines().find(|line| line.ends_with("report.html"));
    let report = PathBuf::from(
        report
            .unwrap_or_else(|| panic!("the output names no run directory: {output}"))
            .trim(),
    );
    report.parent().expect("a directory").to_owned()
}

fn keeps_only_non_passing_runs_and_prints_reproduce_command() {
    let kill = small("  - at: 500ms\n    kill: { leader_of: { shard: 0 } }\n    heal_after: 1s");
    let never = kill
        .replace("send.success >= 99%", "send.p99 < 0ms")
        .replace("timeout: 60s", "timeout: 2s");
    // Unique across concurrent and earlier test runs.
    let name = format!("passes-{}", std::process::id());
    let dir = ScenarioDir::new(&[(&format!("{name}.yaml"), &kill), ("below/never.yaml", &never)]);

    let mut command = dir.command(&["never"]);
    let ran = command.env("FIREDRILL_TRIES", "2").output().expect("it starts");
    let output = text(&ran);
    assert_eq!(ran.status.code(), Some(101), "{output}");
    assert!(
        output.contains("0 passed; 1 failed") && output.contains("(exit 5)"),
        "{output}"
    );
    assert!(output.contains("reproduce: firedrill run"), "{output}");
    let tries = output.matches("was inconclusive, retrying").count();
    assert!(tries == 1 && output.contains("try 1 of 2"), "{output}");
    let never = kept_run_dir(&output);
    assert!(never.join("run.json").is_file(), "{output}");
    assert!(
        never.display().to_string().contains("firedrill/below/never"),
        "{output}"
    );
    let top = never.ancestors().nth(3).expect("a directory").to_owned();
    fs::remove_dir_all(&never).expect("the directory can be removed");

    // A busy machine can make a run inconclusive; the suite retries it.
    let ran = dir.run(&["passes"]);
    assert!(ran.status.success(), "{}", text(&ran));
    let left = fs::read_dir(top.join(&name)).expect("it ran").count();
    assert_eq!(left, 0, "a passing run leaves no directory");
    fs::remove_dir(top.join(&name)).expect("the directory can be removed");
}
