//! Tests `firedrill check` and `firedrill replay` on a finished run.

use std::process::Output;

use serde_json::Value;

use crate::common::{Bench, assert_output, single_node};

#[track_caller]
fn document(output: &Output) -> Value {
    assert_output(output, 0, &[]);
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Compares the complete JSON documents, excluding no fields.
pub(super) fn check_agrees_with_run_and_replay_with_the_plan() {
    let bench = Bench::new();
    assert_output(&bench.run(&single_node(), &["--backend=sim"]), 0, &[]);
    let original = bench.json("out/run.json");
    assert_eq!(original["faults"][0]["outcome"], "installed");
    assert_eq!(document(&bench.output(&["check", "out", "--format=json"])), original);

    // Replay from a directory in which the scenario's original path does not resolve.
    let (other, out) = (Bench::new(), bench.path("out"));
    let replay = |args: &[&str]| other.output(&[&["replay", out.to_str().unwrap()], args].concat());
    let frozen: Value = serde_saphyr::from_str(&bench.read("out/scenario.resolved.yaml")).unwrap();
    assert_eq!(document(&replay(&["--format=json"])), frozen, "the same plan");

    assert_output(&replay(&["--run", "--out=out"]), 0, &[]);
    let again = other.json("out/run.json");
    assert_eq!(again["seed"], original["seed"]);
    assert_eq!(again["faults"][0]["id"], original["faults"][0]["id"]);

    bench.write("scenario.yaml", single_node().replace("500ms", "600ms"));
    for args in [&[][..], &["--run"]] {
        assert_output(&replay(args), 3, &["different", "600"]);
    }
}
