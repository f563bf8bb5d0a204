//! Tests runs that are interrupted, killed, stalled or disturbed from outside.

#![cfg(target_os = "linux")]

use firedrill::base::{Nanos, RunClock};
use nix::{
    sys::{
        ptrace,
        signal::{Signal, kill},
        wait::{WaitPidFlag, WaitStatus, waitpid},
    },
    unistd::Pid,
};

use crate::common::{
    Bench, Running, WAIT_TIMEOUT, all_listening, assert_output, listening, poll_until, processes_of, small, state_of,
    text,
};

const FREEZE: &str = "  - at: 500ms\n    freeze: leader\n    heal_after: 60s";

fn signal(pid: u32, signal: Signal) {
    kill(Pid::from_raw(i32::try_from(pid).expect("a process id")), signal).expect("it is ours");
}

/// Starts a run and waits until one of its nodes is frozen. Also returns the pids of the nodes.
fn start_frozen(bench: &Bench) -> (Running, Vec<u32>) {
    let mut run = bench.start(&small(FREEZE));
    run.until("1-freeze installed");
    let nodes = processes_of(&bench.path("out"));
    assert_eq!(nodes.len(), 3, "three nodes run");
    let frozen = nodes.iter().any(|pid| state_of(*pid) == Some('T'));
    assert!(frozen, "one of them is frozen");
    (run, nodes)
}

#[test]
fn sigint_heals_and_cleans_up() {
    assert_signal_heals_and_cleans_up(Signal::SIGINT);
}

#[test]
fn sigterm_heals_and_cleans_up() {
    assert_signal_heals_and_cleans_up(Signal::SIGTERM);
}

fn assert_signal_heals_and_cleans_up(stop_signal: Signal) {
    let bench = Bench::new();
    let (mut run, nodes) = start_frozen(&bench);
    let pids: Vec<u32> = nodes.iter().copied().chain([run.child.id()]).collect();
    let sockets = listening(&pids);
    assert!(sockets.len() > nodes.len(), "nodes and links listen: {sockets:?}");
    signal(run.child.id(), stop_signal);
    assert_eq!(run.wait(), 130);
    assert!(
        nodes.iter().all(|pid| state_of(*pid).is_none()),
        "a node outlived the run"
    );
    assert_eq!(
        all_listening().intersection(&sockets).next(),
        None,
        "a port is still open"
    );
    let json = bench.run_json();
    assert_eq!(json["exit_code"], 130);
    assert!(json["faults"][0]["healed_ms"].is_number(), "{}", json["faults"]);
    assert_clean(&bench);
}

/// Asserts that only the run directory, the scenario and the state directory exist, and that `firedrill heal` succeeds.
fn assert_clean(bench: &Bench) {
    let mut names: Vec<String> = std::fs::read_dir(bench.path("."))
        .expect("the directory exists")
        .flatten()
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .collect();
    names.sort();
    names.retain(|name| name != "state");
    assert_eq!(names, ["out", "scenario.yaml"]);
    assert_output(&bench.output(&["heal"]), 0, &[]);
}

#[test]
fn nodes_die_with_killed_harness_and_heal_cleans_up() {
    let bench = Bench::new();
    let (mut run, nodes) = start_frozen(&bench);
    let began = RunClock::start();
    signal(run.child.id(), Signal::SIGKILL);
    let gone = poll_until(|| nodes.iter().all(|pid| matches!(state_of(*pid), None | Some('Z'))));
    let took = began.now();
    assert!(gone, "nodes outlived a killed harness: {nodes:?}");
    assert!(took < Nanos(1_000_000_000), "the last node exited after {took:?}");
    run.wait();
    assert_output(&bench.output(&["heal"]), 0, &["run small-"]);
    let again = bench.output(&["heal"]);
    assert!(
        text(&again).contains("nothing to heal"),
        "a second heal should find nothing:\n{}",
        text(&again)
    );
}

/// Starts a process that carries the marker of the run in `dir` but is not the harness's child, so it survives the
/// harness. Returns it with the run's name.
fn spawn_orphan(dir: &std::path::Path) -> (std::process::Child, String) {
    let nodes = processes_of(dir);
    let environment = std::fs::read(format!("/proc/{}/environ", nodes[0])).expect("a node runs");
    let run = String::from_utf8_lossy(&environment)
        .split('\0')
        .find_map(|entry| Some(entry.strip_prefix("FIREDRILL_RUN=")?.to_owned()))
        .expect("nodes carry the name of their run");
    let orphan = std::process::Command::new("sleep")
        .arg(WAIT_TIMEOUT.as_secs().to_string())
        .env("FIREDRILL_RUN", &run)
        .spawn()
        .expect("it starts");
    (orphan, run)
}

#[test]
fn agent_kills_orphans_of_killed_run() {
    let bench = Bench::new();
    let mut agent = bench.start_with(&["agent"]);
    agent.until("watching for abandoned runs");
    let mut run = bench.start(&small(FREEZE));
    run.until("1-freeze installed");
    let (mut orphan, _) = spawn_orphan(&bench.path("out"));
    assert!(
        orphan.try_wait().expect("it is our child").is_none(),
        "the agent must not touch a live run"
    );
    signal(run.child.id(), Signal::SIGKILL);
    run.wait();
    assert!(poll_until(|| orphan.try_wait().expect("it is our child").is_some()));
    signal(agent.child.id(), Signal::SIGTERM);
    assert_eq!(agent.wait(), 0);
    let heal = bench.output(&["heal"]);
    assert!(text(&heal).contains("nothing to heal"), "{}", text(&heal));
}

#[test]
fn next_run_kills_orphans_of_killed_run() {
    let bench = Bench::new();
    let mut run = bench.start(&small(FREEZE));
    run.until("1-freeze installed");
    let (mut orphan, marker) = spawn_orphan(&bench.path("out"));
    signal(run.child.id(), Signal::SIGKILL);
    run.wait();

    let scenario = bench.path("scenario.yaml");
    let scenario = scenario.to_str().expect("a temporary path is text");
    let mut next = bench.start_with(&["run", scenario, "--out", "next"]);
    let line = next.until("cleaned up after run");
    assert!(line.contains(&marker), "{line}");
    assert!(
        orphan.try_wait().expect("it is our child").is_some(),
        "the orphan was killed"
    );
}

/// Attaches to a process with ptrace and keeps it stopped until it is killed.
fn trace_until_exit(pid: u32) -> std::thread::JoinHandle<()> {
    let pid = Pid::from_raw(i32::try_from(pid).expect("a process id"));
    let (attached_tx, attached) = std::sync::mpsc::channel();
    let tracer = std::thread::spawn(move || {
        ptrace::attach(pid).expect("a grandchild can be traced");
        let next = || waitpid(pid, Some(WaitPidFlag::__WALL));
        let first = next();
        attached_tx.send(()).expect("the test waits");
        let mut status = first;
        while !matches!(status, Ok(WaitStatus::Exited(..) | WaitStatus::Signaled(..)) | Err(_)) {
            status = next();
        }
    });
    attached.recv_timeout(WAIT_TIMEOUT).expect("the tracer attached");
    tracer
}

/// Starts a run with a frozen node that cannot be resumed.
fn start_unhealable_run(bench: &Bench, steps: &str) -> (Running, std::thread::JoinHandle<()>) {
    let mut run = bench.start(&small(steps));
    run.until("1-freeze installed");
    let frozen = processes_of(&bench.path("out"))
        .into_iter()
        .find(|pid| state_of(*pid) == Some('T'));
    let tracer = trace_until_exit(frozen.expect("one is frozen"));
    (run, tracer)
}

#[test]
fn failed_heal_exits_with_8_and_names_the_fault() {
    let bench = Bench::new();
    let (mut run, tracer) = start_unhealable_run(&bench, &FREEZE.replace("60s", "5s"));
    assert_eq!(run.wait(), 8);
    tracer.join().expect("it saw the node end");
    let json = bench.run_json();
    assert_eq!(
        (&json["exit_code"], &json["verdict"]),
        (&8.into(), &"unknown".into()),
        "{json:#}"
    );
    assert!(
        json["reasons"].to_string().contains("1-freeze could not be healed"),
        "{}",
        json["reasons"]
    );
    assert_clean(&bench);
}

#[test]
fn second_interrupt_lists_unhealed_faults_and_exits_with_8() {
    let bench = Bench::new();
    let (mut run, tracer) = start_unhealable_run(&bench, FREEZE);
    signal(run.child.id(), Signal::SIGINT);
    run.until("healing and stopping");
    signal(run.child.id(), Signal::SIGINT);
    run.until("ended without healing");
    run.until("fault 1-freeze");
    run.until("firedrill heal");
    assert_eq!(run.wait(), 8);
    tracer.join().expect("the node ended with its harness");
    assert_clean(&bench);
}

#[test]
fn externally_frozen_cluster_does_not_pass() {
    let bench = Bench::new();
    // The scenario's only fault is a leader transfer.
    let steps = "  - at: 8s\n    transfer_leader: { shard: 0, to: any_follower }";
    let mut run = bench.start(&small(steps));
    run.until("phase disturb");
    let nodes = processes_of(&bench.path("out"));
    for pid in &nodes {
        signal(*pid, Signal::SIGSTOP);
    }
    let stopped = poll_until(|| nodes.iter().all(|pid| state_of(*pid) == Some('T')));
    assert!(stopped);
    pause(2_000);
    for pid in &nodes {
        signal(*pid, Signal::SIGCONT);
    }
    let code = run.wait();
    let json = bench.run_json();
    assert_ne!(code, 0, "an unplanned outage went unnoticed: {json:#}");
    let gap = json["recovery"]
        .as_array()
        .expect("rows")
        .iter()
        .filter_map(|row| row["worst_gap_ms"].as_f64())
        .fold(0.0, f64::max);
    assert!(gap >= 1_500.0, "a two-second outage shows as a gap of only {gap} ms");
}

/// Clients do not notice a frozen follower while two of three nodes form a quorum.
#[test]
fn externally_frozen_node_is_reported() {
    let bench = Bench::new();
    let mut run = bench.start(&small(
        "  - at: 6s\n    transfer_leader: { shard: 0, to: any_follower }",
    ));
    run.until("phase disturb");
    let node = *processes_of(&bench.path("out")).first().expect("a node");
    signal(node, Signal::SIGSTOP);
    assert!(poll_until(|| state_of(node) == Some('T')));
    pause(1_000);
    signal(node, Signal::SIGCONT);
    assert_eq!(run.wait(), 5, "{:#}", bench.run_json());
    let reasons = bench.run_json()["reasons"].to_string();
    assert!(
        reasons.contains("was frozen externally") && reasons.contains(&format!("pid {node}")),
        "{reasons}"
    );
}

#[test]
fn stalled_harness_is_inconclusive() {
    let bench = Bench::new();
    let mut run = bench.start(&small(
        "  - at: 5s\n    transfer_leader: { shard: 0, to: any_follower }",
    ));
    run.until("phase disturb");
    signal(run.child.id(), Signal::SIGSTOP);
    pause(3_000);
    signal(run.child.id(), Signal::SIGCONT);
    assert_eq!(run.wait(), 5, "{:#}", bench.run_json());
    let reasons = bench.run_json()["reasons"].to_string();
    assert!(reasons.contains("the harness stalled"), "{reasons}");
}

#[expect(clippy::disallowed_methods, reason = "the length of the pause is the experiment")]
fn pause(ms: u64) {
    assert!(std::time::Duration::from_millis(ms) < WAIT_TIMEOUT);
    std::thread::sleep(std::time::Duration::from_millis(ms));
}
