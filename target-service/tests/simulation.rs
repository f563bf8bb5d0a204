//! The `sim` backend and `firedrill explore`.

use std::collections::BTreeMap;

use firedrill::history::{self, Event, Subject};
use serde_json::Value;

use crate::common::{Bench, assert_output, single_node, small};

const STEPS: &str = "  - { at: 0s, kill: { leader_of: { shard: 0 } }, heal_after: 1s }
  - { at: 2s, partition: { all_nodes: true, plane: peer }, heal_after: 1s }
  - { at: 4s, freeze: any_follower, heal_after: 500ms }";

/// Returns the records of a passing run, without the header, which holds the date and the run's id.
fn events(seed: &str) -> Vec<String> {
    let bench = Bench::new();
    let output = bench.run(&small(STEPS), &["--backend=sim", "--seed", seed]);
    assert_output(&output, 0, &["PASS", "CPU", "TCP"]);
    let history = bench.output(&["history", "out"]);
    assert_output(&history, 0, &[]);
    let text = String::from_utf8(history.stdout).unwrap();
    text.lines().skip(1).map(str::to_owned).collect()
}

pub(super) fn one_seed_gives_the_same_events() {
    let (first, again) = (events("5"), events("5"));
    assert!(first.len() > 500, "{}", first.len());
    assert_eq!(first.iter().zip(&again).find(|(a, b)| a != b), None);
    assert_eq!(first.len(), again.len());
    assert!(first != events("6"), "the seed has no effect");
}

pub(super) fn external_programs_are_refused_by_name() {
    let bench = Bench::new();
    let output = bench.output(&["run", "etcd-leader-kill", "--backend", "sim", "--out", "out"]);
    assert_output(&output, 4, &["etcd", "sim"]);
}

pub(super) fn node_data_is_removed_only_after_a_pass() {
    let passing = single_node();
    let failing = passing.replace("checks: all", "checks: all, recovery: [send.worst_gap > 1h]");
    for (yaml, flags, code, is_kept) in [
        (&passing, &[][..], 0, false),
        (&passing, &["--keep-data"], 0, true),
        (&failing, &[], 6, true),
    ] {
        let bench = Bench::new();
        assert_output(&bench.run(yaml, &[&["--backend=sim"], flags].concat()), code, &[]);
        assert_eq!(bench.path("out/systems").exists(), is_kept, "{code}, {flags:?}");
        assert!(bench.path("out/logs/main").is_dir());
    }
}

/// Explores a scenario whose own step is harmless, so that only a random fault can expose `inject_bug`.
fn explore(bench: &Bench, inject_bug: &str, options: &[&str], code: i32) -> Value {
    let yaml = small("  - { at: 0s, freeze: any_follower, heal_after: 200ms }");
    let yaml = yaml.replace("shards: 2", &format!("shards: 1{inject_bug}"));
    let yaml = yaml.replace("{ for: 1s", "{ for: 2s").replace("users: 8", "users: 2");
    bench.write("scenario.yaml", yaml.replace("20/s", "19/s"));
    let output = bench.output(&[&["explore", "scenario.yaml", "--faults=1", "--format=json"], options].concat());
    assert_output(&output, code, &[]);
    serde_json::from_slice(&output.stdout).unwrap()
}

pub(super) fn explore_shrinks_a_violation_to_a_scenario_that_fails() {
    let bench = Bench::new();
    let found = &explore(&bench, ", inject_bug: ack-before-durable", &["--seed=5"], 7)["violations"][0];
    assert!(found["steps_found"] == 2 && found["steps"] == 1, "{found}");
    let rerun = bench.output(&["run", found["file"].as_str().unwrap(), "--backend", "sim"]);
    assert_output(&rerun, 7, &[found["check"].as_str().unwrap()]);
}

pub(super) fn explore_passes_without_an_injected_bug_and_resumes() {
    let (bench, resume) = (Bench::new(), "--resume=runs/explore-1");
    assert_eq!(explore(&bench, "", &["--runs=1"], 0)["passed"], 1);
    let journal = bench.read("runs/explore-1/batch.jsonl");
    bench.write("runs/explore-1/batch.jsonl", journal + "{\"torn");
    assert_eq!(explore(&bench, "", &["--runs=2", "--jobs=2", resume], 0)["passed"], 2);
    assert!(
        bench.read("runs/explore-1/batch.jsonl").matches("started").count() == 3,
        "a control and two schedules"
    );
    assert_output(
        &bench.output(&["explore", "scenario.yaml", "--seed=9", resume]),
        2,
        &["holds another batch"],
    );
    assert_eq!(bench.read("runs/explore-1/junit.xml").matches("<testcase").count(), 3);
}

/// Runs a scenario in virtual time, and expects an exit code and parts of the output.
fn simulate(yaml: &str, code: i32, expected: &[&str]) -> Bench {
    let bench = Bench::new();
    assert_output(&bench.run(yaml, &["--backend=sim"]), code, expected);
    bench
}

const UNRELIABLE_PEERS: &str = include_str!("../../scenarios/chat/fault/unreliable-peers.yaml");

pub(super) fn replication_survives_message_faults_and_power_loss() {
    simulate(UNRELIABLE_PEERS, 0, &["PASS"]);
}

pub(super) fn acknowledgement_before_sync_violates_an_invariant() {
    let yaml = UNRELIABLE_PEERS.replace("small_log: true", "inject_bug: ack-before-sync");
    simulate(
        &yaml.replace("timeout: 30s", "timeout: 3s"),
        7,
        &["node-exit", "is not durable"],
    );
}

/// Returns a small scenario that runs each operation once the previous one has completed.
fn operations(system: &str, operations: &[&str]) -> String {
    let step = |it| format!("  - {{ when: {{ event: steady, timeout: 30s }}, {it} }}\n");
    let yaml = small(&operations.iter().map(step).collect::<String>());
    yaml.replace("shards: 2", system)
}

pub(super) fn nodes_are_added_removed_and_upgraded_under_load() {
    let steps = [
        "add_nodes: { nodes: [n4] }",
        "upgrade: { to: \"2\", gate: none }",
        "remove_nodes: { nodes: [n4] }",
    ];
    simulate(
        &operations("shards: 3, spares: 1, release: \"1\"", &steps),
        0,
        &["PASS"],
    );
}

pub(super) fn sends_are_attributed_to_the_new_shard_after_a_split() {
    let bench = simulate(
        &operations("shards: 2", &["split_shard: { shard: 0, to: 1 }"]),
        0,
        &["PASS"],
    );
    let mut shards_by_log: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for event in history::read(&bench.path("out").join(history::FILE_NAME))
        .unwrap()
        .events
    {
        if let Event::Op(op) = event
            && let Subject::Item { log, .. } = op.subject
        {
            let shards = shards_by_log.entry(log).or_default();
            shards.push(op.shard);
            shards.dedup();
        }
    }
    shards_by_log.retain(|_, shards| shards.len() > 1);
    assert!(!shards_by_log.is_empty());
    assert!(
        shards_by_log.values().all(|it| *it == ["shard:0", "shard:1"]),
        "{shards_by_log:?}"
    );
}
