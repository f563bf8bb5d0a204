//! Runs the CLI against a real three-node etcd, with leader kills, power losses and admin operations. The tests
//! are skipped if etcd or FUSE is unavailable.

use std::{
    cell::Cell,
    path::Path,
    sync::{Mutex, PoisonError},
};

use firedrill::base::{Nanos, RunClock};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

use crate::common::{Bench, assert_output, conclusive, text};

/// Maximum duration of one scenario run, in seconds.
const RUN_TIME_MAX_S: u64 = 60;
/// Runs one cluster at a time, because two would distort each other's timing.
static SERIAL: Mutex<()> = Mutex::new(());

/// Returns a scenario from scenarios/systems. Concurrent tests may delay the load generator, so its lag limit is raised.
fn shipped(name: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../scenarios/systems")
        .join(name);
    let yaml = std::fs::read_to_string(path).expect("the scenario is in the repository");
    format!("{yaml}validity: {{ lag_p99: 250ms }}\n")
}

/// Returns a scenario on the preset, with further keys of `system`.
fn with_preset(system: &str, steps: &str) -> String {
    format!(
        "version: 2
name: etcd
description: An admin operation on etcd.
system: {{ preset: etcd, {system} }}
steady_state: {{ for: 1s }}
steps:
{steps}
settle: {{ stable_for: 1s }}
validity: {{ lag_p99: 250ms }}
"
    )
}

/// Returns the mounts under the run's output directory.
fn mounts(bench: &Bench) -> Vec<String> {
    let out_dir = bench.path("out").display().to_string();
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").expect("/proc is there");
    mounts
        .lines()
        .filter(|line| line.contains(&out_dir))
        .map(str::to_owned)
        .collect()
}

pub(crate) fn replaces_killed_leader() {
    let _serial = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
    let (bench, output) = conclusive(|bench| bench.run(&shipped("etcd-leader-kill.yaml")));
    let text = text(&output);
    assert_eq!(output.status.code(), Some(0), "{text}");
    let run = bench.run_json();
    let faults = run["faults"].as_array().expect("a list");
    assert_eq!(faults.len(), 3, "{faults:?}");
    for fault in faults {
        assert_eq!(fault["outcome"], "installed", "{fault}");
        assert!(
            fault["evidence"]
                .as_str()
                .is_some_and(|evidence| evidence.contains("are gone")),
            "{fault}"
        );
    }
    let rows = run["recovery"].as_array().expect("a list");
    for fault in faults {
        let row = rows
            .iter()
            .find(|row| row["fault"] == fault["id"] && row["class"] == "put" && row["group"] == "all");
        let row = row.unwrap_or_else(|| panic!("no row for {fault} in {rows:?}"));
        // etcd needs most of an election timeout to notice a killed leader.
        let first_ok = row["time_to_first_success_ms"]
            .as_f64()
            .unwrap_or_else(|| panic!("no metric in {row}"));
        assert!((300.0..6000.0).contains(&first_ok), "{row}");
    }
    let lost = run["checks"]
        .as_array()
        .and_then(|checks| checks.iter().find(|check| check["name"] == "lost-acked").cloned())
        .expect("the lost-acked check ran");
    assert_eq!(lost["verdict"], "pass", "{lost}");
    assert!(lost["assertions"].as_u64().is_some_and(|count| count > 1000), "{lost}");
}

pub(crate) fn switchover_and_upgrade_are_confirmed_by_the_nodes() {
    let _serial = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
    let system = "operations: { switchover: [sh, -c, exit] }, releases: { '99.1': {}, same: {} }";
    let steps = "  - { at: 0s, transfer_leader: { to: any_follower, timeout: 1s } }
  - { at: 2s, upgrade: { to: '99.1', on: any_follower, batch: 100%, gate: none } }
  - { when: { event: steady, timeout: 30s }, upgrade: { to: same, on: leader, batch: 100%, gate: none } }";
    let output = Bench::new().run(&with_preset(system, steps));
    assert_output(
        &output,
        5,
        &[
            "`switchover` exited with 0, but",
            "on release 99.1 but reports 3.",
            "both before and after the change to release same",
        ],
    );
}

pub(crate) fn removal_is_confirmed_by_the_leader() {
    let _serial = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
    let system = "operations: { remove_member: [sh, -c, exit] }";
    let steps = "  - { at: 0s, remove_nodes: { nodes: [n3], timeout: 1s } }";
    let output = Bench::new().run(&with_preset(system, steps));
    assert_output(&output, 5, &["no leader reported a membership without n3"]);
}

pub(crate) fn replaces_a_member_although_the_leader_is_killed() {
    let _serial = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
    let steps = "  - at: 0s
    replace_node: { on: any_follower, with: n4, interrupt: { at: start, with: { kill: source } } }
  - when: { event: steady, timeout: 60s }
    exec: { on: { node: n4 }, command: [etcdctl, member, list] }";
    let (bench, output) = conclusive(|bench| bench.run(&with_preset("spares: 1", steps)));
    assert_output(&output, 0, &["1-replace_node-interrupt"]);
    let run = bench.run_json();
    let old = run["faults"][0]["targets"][0].as_str().expect("the replaced node");
    assert_eq!(
        crate::migrations::phases(&run)[0],
        format!("stop {old}, erase {old}, remove_member {old}, add_member n4, start n4, catch_up n4")
    );
    let evidence = run["operations"][0].to_string();
    assert!(evidence.contains("the leader reports 2 members"), "{evidence}");
    let members = std::fs::read_to_string(bench.path("out/logs/main/n4.exec.log")).expect("the command's log");
    assert_eq!(members.matches(", started, ").count(), 3, "{members}");
    assert!(
        members.contains(" n4,") && !members.contains(&format!(" {old},")),
        "{members}"
    );
}

pub(crate) fn missing_program_is_named() {
    let bench = Bench::new();
    let absent = with_preset(
        "command: [etcd-that-is-not-there, '{peers}']",
        "  - { at: 0s, kill: leader }",
    );
    let output = bench.run(&absent);
    let text = text(&output);
    assert_eq!(output.status.code(), Some(4), "{text}");
    assert!(
        text.contains("`etcd-that-is-not-there`") && text.contains("install"),
        "{text}"
    );
}

pub(crate) fn keeps_acked_writes_over_power_loss() {
    let took = Cell::new(Nanos(0));
    let (bench, output) = conclusive(|bench| {
        let clock = RunClock::start();
        let output = bench.run(&shipped("etcd-power-loss.yaml"));
        took.set(clock.now());
        assert!(mounts(bench).is_empty(), "{:?}", mounts(bench));
        output
    });
    let text = text(&output);
    assert_eq!(output.status.code(), Some(0), "{text}");
    assert!(took.get() <= Nanos::from_millis(RUN_TIME_MAX_S * 1000), "{text}");
    assert!(text.contains("its disk lost"), "{text}");
    let run = bench.run_json();
    let faults = run["faults"].as_array().expect("a list");
    assert_eq!(faults.len(), 3, "{faults:?}");
    for fault in faults {
        let evidence = fault["evidence"].as_str().unwrap_or_default();
        assert_eq!(
            evidence.matches("its disk lost").count(),
            3,
            "each disk reports what it lost: {evidence}"
        );
        assert!(fault["healed_ms"].is_number(), "{fault}");
    }
    let lost = run["checks"]
        .as_array()
        .and_then(|checks| checks.iter().find(|check| check["name"] == "lost-acked").cloned())
        .expect("the lost-acked check ran");
    assert_eq!(lost["verdict"], "pass", "{lost}");
    assert!(lost["assertions"].as_u64().is_some_and(|count| count > 1000), "{lost}");
}

pub(crate) fn interrupted_run_leaves_no_mount() {
    for (sent, mounted) in [(Signal::SIGINT, 0), (Signal::SIGKILL, 3)] {
        let bench = Bench::new();
        let mut run = bench.start(&shipped("etcd-power-loss.yaml"));
        run.until("1-power_loss-1 healed");
        assert_eq!(mounts(&bench).len(), 3, "each node has its disk");
        kill(
            Pid::from_raw(i32::try_from(run.child.id()).expect("a process id")),
            sent,
        )
        .expect("the child can be signalled");
        run.wait();
        assert_eq!(mounts(&bench).len(), mounted, "after {sent}");
        let heal = bench.firedrill(&["heal"]).output().expect("the command starts");
        assert_eq!(heal.status.code(), Some(0), "{}", text(&heal));
        assert_eq!(text(&heal).contains("unmounted"), mounted > 0, "{}", text(&heal));
        assert_eq!(mounts(&bench).len(), 0, "{sent}, then heal");
    }
}
