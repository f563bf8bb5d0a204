//! Runs the CLI against a real three-node etcd, with leader faults, a power loss and admin operations.

use serde_json::json;

use super::cli::Run;
use crate::common::assert_output;

/// Runs `steps` on the preset, with further keys of `system`.
#[track_caller]
fn expect(system: &str, steps: &str, code: i32, fragments: &[&str]) -> Run {
    let yaml = format!(
        "version: 2
name: etcd
description: Faults and admin operations on etcd.
system: {{ preset: etcd, {system} }}
load: [{{ put: {{ keys: 4, size: 64B }}, rate: 20/s, probe: 20/s, timeout: 2s, retry: {{ attempts: 4, base: 20ms, cap: 500ms }} }}]
steady_state: {{ for: 1s, require: ['put.success >= 99%', 'put.p99 < 1s'] }}
steps:
{steps}
settle: {{ stable_for: 1s }}
validity: {{ lag_p99: 250ms }}
status_interval: 100ms
"
    );
    Run::expect(&yaml, "process", code, fragments)
}

fn assert_writes_were_checked(run: &Run) {
    let lost = run.find("checks", &json!({ "name": "lost-acked", "verdict": "pass" }));
    assert!(lost["assertions"].as_u64() > Some(100), "{lost}");
}

pub(super) fn keeps_acked_writes_over_kill_and_isolation() {
    let steps = "  - { at: 0s, kill: leader, heal_after: 3s }
  - { at: 7s, isolate: { target: leader }, heal_after: 3s }";
    let run = expect("", steps, 0, &[]);
    assert!(run.evidence("1-kill").contains("are gone"), "{}", run.text);
    for fault in ["1-kill", "2-isolate"] {
        let row = run.find("recovery", &json!({ "fault": fault, "class": "put", "group": "all" }));
        // etcd needs most of an election timeout to notice a lost leader.
        let gap = row["worst_gap_ms"].as_f64();
        assert!(gap.is_some_and(|ms| (300.0..6000.0).contains(&ms)), "{row}");
    }
    assert_writes_were_checked(&run);
}

pub(super) fn keeps_acked_writes_over_power_loss() {
    let steps = "  - { at: 0s, power_loss: all, heal_after: 500ms }";
    let run = expect("disk: volatile", steps, 0, &["its disk lost"]);
    let evidence = run.evidence("1-power_loss");
    assert_eq!(evidence.matches("its disk lost").count(), 3, "{evidence}");
    assert_writes_were_checked(&run);
}

pub(super) fn operations_are_confirmed_by_the_nodes() {
    let system =
        "operations: { switchover: [sh, -c, exit], remove_member: [sh, -c, exit] }, releases: { '99.1': {}, same: {} }";
    let steps = "  - { at: 0s, transfer_leader: { to: any_follower, timeout: 1s } }
  - { at: 2s, upgrade: { to: '99.1', on: any_follower, batch: 100%, gate: none } }
  - { when: { event: steady, timeout: 30s }, upgrade: { to: same, on: leader, batch: 100%, gate: none } }
  - { when: { event: steady, timeout: 30s }, remove_nodes: { nodes: [n3], timeout: 1s } }";
    let expected = [
        "`switchover` exited with 0, but",
        "on release 99.1 but reports 3.",
        "both before and after the change to release same",
        "no leader reported a membership without n3",
    ];
    expect(system, steps, 5, &expected);
}

pub(super) fn replaces_a_member_although_the_leader_is_killed() {
    let steps = "  - at: 0s
    replace_node: { on: any_follower, with: n4, interrupt: { at: start, with: { kill: source } } }
  - when: { event: steady, timeout: 60s }
    exec: { on: { node: n4 }, command: [etcdctl, member, list] }";
    let run = expect("spares: 1", steps, 0, &["1-replace_node-interrupt"]);
    let old = run.json["faults"][0]["targets"][0].as_str().unwrap();
    assert_eq!(
        super::migrations::phases(&run)[0],
        format!("stop {old}, erase {old}, remove_member {old}, add_member n4, start n4, catch_up n4")
    );
    let evidence = run.json["operations"][0].to_string();
    assert!(evidence.contains("the leader reports 2 members"), "{evidence}");
    let members = run.log("n4.exec");
    assert_eq!(members.matches(", started, ").count(), 3, "{members}");
    let is_replaced = members.contains(" n4,") && !members.contains(&format!(" {old},"));
    assert!(is_replaced, "{members}");
}

pub(super) fn only_serializable_reads_are_stale() {
    for (reads, code) in [("linearizable", 0), ("local", 7)] {
        let scenario = json!({
            "version": 2,
            "name": "etcd",
            "description": "The followers lag.",
            "system": { "preset": "etcd" },
            "load": [
                { "register": { "keys": 1, "reads": reads }, "rate": "40/s" },
                { "put": { "keys": 1, "read_every": "500ms" }, "rate": "20/s" },
            ],
            "steady_state": { "for": "2s", "require": ["put.p99 < 1s", "register.p99 < 1s"] },
            "steps": [{ "at": "0s", "delay": { "from": "leader", "to": "all", "delay": "300ms" }, "heal_after": "3s" }],
            "settle": { "stable_for": "1s" },
            "validity": { "lag_p99": "250ms" },
            "status_interval": "100ms",
        });
        let run = Run::expect(&scenario.to_string(), "process", code, &[]);
        run.find("checks", &json!({ "name": "stale", "verdict": "pass" }));
        assert_eq!(
            run.bench.read("out/report.html").contains("explains the result in red"),
            code == 7
        );
        run.bench
            .write("history.edn", run.bench.output(&["history", "out", "--edn"]).stdout);
        assert_output(
            &run.bench
                .output(&["check", "--model=cas-register", "--independent", "history.edn"]),
            code,
            &[],
        );
    }
}
