//! Tests batches: several runs from one command.

#![cfg(target_os = "linux")]

use std::fs;

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::Value;

use crate::common::{Bench, assert_output, small, text};

const TRANSFER: &str = "  - at: 200ms\n    transfer_leader: { shard: 0, to: any_follower }";

#[test]
fn duplicate_run_is_a_usage_error() {
    let bench = Bench::new();
    bench.scenario(&small(TRANSFER));
    let twice = bench.output(&["run", "scenario.yaml", "scenario.yaml"]);
    assert_output(&twice, 2, &["small with seed 7 is requested twice"]);
    assert!(!bench.path("runs").exists(), "no run should have started");
}

#[test]
fn repeat_writes_one_document_and_a_batch_summary() {
    let bench = Bench::new();
    bench.scenario(&small(TRANSFER));
    let run = bench.output(&["run", "scenario.yaml", "--backend=sim", "--repeat=2", "--format=json"]);
    let document: Value =
        serde_json::from_slice(&run.stdout).unwrap_or_else(|error| panic!("{error}:\n{}", text(&run)));
    assert_eq!(document["exit_code"].as_i64(), run.status.code().map(i64::from));
    let read =
        |name: &str| -> Value { serde_json::from_slice(&fs::read(bench.path(name)).expect(name)).expect("JSON") };
    let summary = read("runs/batch-1/summary.json");
    for (index, seed) in [7, 8].into_iter().enumerate() {
        let one = read(&format!("runs/batch-1/small/{seed}/run.json"));
        assert_eq!(document["runs"][index]["run_json"], one);
        assert_eq!(summary["runs"][index]["seed"], seed);
        assert_eq!(summary["runs"][index]["exit_code"], one["exit_code"]);
    }
}

#[test]
fn interrupt_ends_batch_and_is_recorded_in_summary() {
    let bench = Bench::new();
    let steps = "  - at: 60s\n    transfer_leader: { shard: 0, to: any_follower }";
    let scenario = bench.scenario(&small(steps));
    let scenario = scenario.to_str().expect("a temporary path is text");
    let mut run = bench.start_with(&["run", scenario, "--repeat", "3", "--out", "out"]);
    run.until("phase disturb");
    kill(Pid::from_raw(run.child.id().cast_signed()), Signal::SIGINT).expect("it is ours");
    assert_eq!(run.wait(), 130);
    let summary: Value =
        serde_json::from_slice(&fs::read(bench.path("out/summary.json")).expect("a summary")).expect("JSON");
    assert_eq!(summary["runs"].as_array().expect("runs").len(), 1, "{summary:#}");
    assert_eq!(
        (&summary["exit_code"], &summary["stopped"]),
        (&130.into(), &"interrupted".into())
    );
}

#[test]
fn existing_output_is_neither_overwritten_nor_adopted() {
    let other_run = r#"{"scenario": "other", "seed": 7, "exit_code": 0}"#;
    for (file, flags) in [
        ("out/summary.json", &["--repeat", "2"][..]),
        ("out/summary.json", &["--repeat", "2", "--resume"]),
        ("out/run.json", &["--resume"]),
        ("out/notes", &["--resume"]),
    ] {
        let bench = Bench::new();
        bench.scenario(&small("  []"));
        std::fs::create_dir(bench.path("out")).unwrap();
        std::fs::write(bench.path(file), other_run).unwrap();
        let run = bench
            .firedrill(&["run", "scenario.yaml", "--out", "out"])
            .args(flags)
            .output()
            .unwrap();
        assert_eq!(run.status.code(), Some(2), "{flags:?}: {}", text(&run));
        assert_eq!(std::fs::read_to_string(bench.path(file)).unwrap(), other_run);
    }
}

#[test]
fn resume_reuses_only_a_run_of_the_same_plan() {
    let yaml = small("  []");
    let bench = Bench::new();
    let first = bench.simulate(&yaml);
    assert_eq!(first.status.code(), Some(0), "{}", text(&first));
    let resume = |yaml: &str| {
        bench.scenario(yaml);
        let mut command = bench.firedrill(&["run", "scenario.yaml", "--backend=sim", "--out=out", "--resume"]);
        let output = command.output().unwrap();
        (output.status.code(), text(&output))
    };
    let (code, message) = resume(&yaml);
    assert!(code == Some(0) && message.contains("already finished"), "{message}");
    let (code, message) = resume(&yaml.replace("checks: all", "slo: [send.p99 < 1ms]"));
    assert!(code == Some(2) && message.contains("send.p99 < 1ms"), "{message}");
    let mut contradictory = bench.run_json();
    contradictory["verdict"] = "fail".into();
    fs::write(bench.path("out/run.json"), contradictory.to_string()).unwrap();
    let (_, message) = resume(&yaml);
    assert!(!message.contains("already finished"), "{message}");
}
