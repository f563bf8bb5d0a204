//! Tests `firedrill check` and `firedrill replay` on a finished run.

#![cfg(target_os = "linux")]

use std::fs;

use serde_json::Value;

use crate::common::{Bench, assert_output, small, text};

const KILL: &str = "  - at: 500ms\n    kill: leader\n    heal_after: 1s";

fn stdout(output: &std::process::Output) -> Value {
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}:\n{}", text(output)))
}

/// Compares the complete JSON documents, excluding no fields.
#[test]
fn check_agrees_with_run_and_replay_with_the_plan() {
    let bench = Bench::new();
    let run = bench.simulate(&small(KILL));
    let original = bench.run_json();
    assert_eq!(run.status.code(), Some(0), "{}", text(&run));
    assert_eq!(original["faults"][0]["outcome"], "installed", "{}", text(&run));

    let check = bench.output(&["check", "out", "--format", "json"]);
    assert_eq!(check.status.code(), run.status.code(), "{}", text(&check));
    assert_eq!(stdout(&check), original, "`check` and `run` disagree");

    // Replay from a directory in which the scenario's original path does not resolve.
    let out = bench.path("out");
    let out = out.to_str().expect("a temporary path is text");
    let other_dir = tempfile::tempdir().expect("a directory");
    let replay = |args: &[&str]| {
        let args: Vec<&str> = ["replay", out].iter().chain(args).copied().collect();
        let mut command = bench.firedrill(&args);
        command
            .current_dir(other_dir.path())
            .output()
            .expect("the command starts")
    };
    let same = replay(&["--format", "json"]);
    assert_eq!(same.status.code(), Some(0), "{}", text(&same));
    let frozen: Value = serde_saphyr::from_str(
        &fs::read_to_string(bench.path("out/scenario.resolved.yaml")).expect("the plan is in the run directory"),
    )
    .expect("the plan is YAML");
    assert_eq!(stdout(&same), frozen, "the same plan");

    let second = Bench::new();
    let rerun = replay(&["--run", "--out", &second.path("out").to_string_lossy()]);
    assert_eq!(rerun.status.code(), run.status.code(), "{}", text(&rerun));
    let json = second.run_json();
    assert_eq!(
        (&json["seed"], &json["faults"][0]["id"]),
        (&original["seed"], &original["faults"][0]["id"])
    );

    bench.scenario(&small(&KILL.replace("500ms", "600ms")));
    for args in [&[][..], &["--run"][..]] {
        assert_output(&replay(args), 3, &["different", "600"]);
    }
}
