//! Tests batches: several runs from one command.

use serde_json::Value;

use crate::common::{Bench, assert_output, single_node, text};

pub(super) fn duplicate_run_is_a_usage_error() {
    let bench = Bench::new();
    let twice = bench.run(&single_node(), &["scenario.yaml"]);
    assert_output(&twice, 2, &["small with seed 7 is requested twice"]);
    assert!(!bench.path("out").exists(), "no run should have started");
}

pub(super) fn repeat_writes_one_document_and_a_batch_summary() {
    let bench = Bench::new();
    bench.write("scenario.yaml", single_node());
    let run = bench.output(&["run", "scenario.yaml", "--backend=sim", "--repeat=2", "--format=json"]);
    let document: Value = serde_json::from_slice(&run.stdout).unwrap_or_else(|_| panic!("{}", text(&run)));
    assert_eq!(document["exit_code"].as_i64(), run.status.code().map(i64::from));
    let summary = bench.json("runs/batch-1/summary.json");
    for (index, seed) in [7, 8].into_iter().enumerate() {
        let one = bench.json(&format!("runs/batch-1/small/{seed}/run.json"));
        assert_eq!(document["runs"][index]["run_json"], one);
        assert_eq!(summary["runs"][index]["seed"], seed);
        assert_eq!(summary["runs"][index]["exit_code"], one["exit_code"]);
    }
}

pub(super) fn existing_output_is_neither_overwritten_nor_adopted() {
    let other_run = r#"{"scenario": "other", "seed": 7, "exit_code": 0}"#;
    for (file, flags) in [
        ("out/summary.json", &["--repeat", "2"][..]),
        ("out/summary.json", &["--repeat", "2", "--resume"]),
        ("out/run.json", &["--resume"]),
        ("out/notes", &["--resume"]),
    ] {
        let bench = Bench::new();
        bench.write(file, other_run);
        assert_output(&bench.run(&single_node(), flags), 2, &[]);
        assert_eq!(bench.read(file), other_run);
    }
}

pub(super) fn resume_reuses_only_a_run_of_the_same_plan() {
    let (bench, yaml) = (Bench::new(), single_node());
    assert_output(&bench.run(&yaml, &["--backend=sim"]), 0, &[]);
    let resume = |yaml: &str| bench.run(yaml, &["--backend=sim", "--resume"]);
    assert_output(&resume(&yaml), 0, &["already finished"]);
    let stricter = yaml.replace("checks: all", "slo: [send.p99 < 1ms]");
    assert_output(&resume(&stricter), 2, &["send.p99 < 1ms"]);
    let mut contradictory = bench.json("out/run.json");
    contradictory["verdict"] = "fail".into();
    bench.write("out/run.json", contradictory.to_string());
    let message = text(&resume(&yaml));
    assert!(!message.contains("already finished"), "{message}");
}
