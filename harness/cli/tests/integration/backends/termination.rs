//! Tests runs that are interrupted, killed, stalled or disturbed from outside.

use std::{collections::BTreeSet, fs};

use firedrill::base::{Nanos, RunClock};
use nix::{
    sys::{
        ptrace,
        signal::Signal,
        wait::{WaitPidFlag, WaitStatus, waitpid},
    },
    unistd::Pid,
};
use serde_json::{Value, json};

use super::{
    cli::{Running, Scenario, pause, poll_until, processes_of, signal, state_of},
    rig::TIMEOUT,
};
use crate::common::{Bench, assert_output};

/// Behind proxies, nodes listen on the host, and no namespace ends them along with the harness.
fn scenario(step: Value) -> Scenario {
    Scenario::new(json!([step])).system(json!({ "isolation": "proxy" }))
}

/// Starts a run and waits until one of its nodes is frozen. Also returns the pids of the nodes, that one first.
fn start_frozen(bench: &Bench, heal_after: &str) -> (Running, Vec<u32>) {
    let step = json!({ "at": "0s", "freeze": { "node": "n1" }, "heal_after": heal_after });
    let run = scenario(step).run_until(bench, "1-freeze installed");
    let mut nodes = processes_of(&bench.path("out"));
    nodes.sort_by_key(|pid| state_of(*pid) != Some('T'));
    assert_eq!((nodes.len(), state_of(nodes[0])), (3, Some('T')));
    (run, nodes)
}

/// Returns all listening TCP sockets, named as in /proc/PID/fd.
fn all_listening() -> BTreeSet<String> {
    const LISTEN: &str = "0A";
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(|path| fs::read_to_string(path).unwrap_or_default());
    let rows = tables.iter().flat_map(|table| table.lines().skip(1));
    let rows = rows.map(|row| Vec::from_iter(row.split_whitespace()));
    let listening = rows.filter(|fields| fields[3] == LISTEN);
    listening.map(|fields| format!("socket:[{}]", fields[9])).collect()
}

pub(super) fn signal_heals_and_cleans_up(sent: Signal) {
    let bench = Bench::new();
    let (mut run, nodes) = start_frozen(&bench, "60s");
    let pids = nodes.iter().copied().chain([run.child.id()]);
    let files = pids.flat_map(|pid| fs::read_dir(format!("/proc/{pid}/fd")).unwrap().flatten());
    let files = files.filter_map(|entry| Some(fs::read_link(entry.path()).ok()?.display().to_string()));
    let sockets = &files.collect() & &all_listening();
    assert!(sockets.len() > nodes.len(), "nodes and links listen: {sockets:?}");
    run.signal(sent);
    assert_eq!(run.wait(), Some(130));
    assert!(nodes.iter().all(|pid| state_of(*pid).is_none()), "a node is left");
    assert!(all_listening().is_disjoint(&sockets), "a port is still open");
    let json = bench.json("out/run.json");
    assert_eq!(json["exit_code"], 130);
    assert!(json["faults"][0]["healed_ms"].is_number(), "{}", json["faults"]);
    assert_clean(&bench);
}

/// Asserts that only the run directory, the scenario and the state directory exist, and that `firedrill heal` succeeds.
fn assert_clean(bench: &Bench) {
    let entries = fs::read_dir(bench.path(".")).unwrap().flatten();
    let names = BTreeSet::from_iter(entries.map(|entry| entry.file_name()).filter(|name| name != "state"));
    assert_eq!(Vec::from_iter(names), ["out", "scenario.yaml"]);
    assert_output(&bench.output(&["heal"]), 0, &[]);
}

pub(super) fn interrupt_ends_batch_and_is_recorded_in_summary() {
    let (bench, scenario) = (Bench::new(), scenario(json!({ "at": "60s", "restart": "all" })));
    let mut run = Running::of(&mut bench.command(&scenario.to_string(), &["--repeat", "3"]));
    run.until("phase disturb");
    run.signal(Signal::SIGINT);
    assert_eq!(run.wait(), Some(130));
    let summary = bench.json("out/summary.json");
    assert_eq!(summary["runs"].as_array().unwrap().len(), 1, "{summary:#}");
    let is_recorded = summary["exit_code"] == 130 && summary["stopped"] == "interrupted";
    assert!(is_recorded, "{summary:#}");
}

pub(super) fn parallel_batch_leaves_nothing_running_after(sent: Signal) {
    // The runs outlast the test's timeout, so they cannot end by themselves.
    let (bench, scenario) = (Bench::new(), scenario(json!({ "at": "200s", "restart": "all" })));
    let mut run = Running::of(&mut bench.command(&scenario.to_string(), &["--repeat=3", "--jobs=2"]));
    let nodes = || processes_of(&bench.path("out"));
    poll_until(|| nodes().len() == 6);
    run.signal(sent);
    assert_eq!(run.wait(), (sent == Signal::SIGINT).then_some(130));
    poll_until(|| nodes().is_empty());
    assert_eq!(bench.read("out/batch.jsonl").matches("started").count(), 2);
}

/// The nodes die with the harness. The subcommand `cleaner` kills a process of the run that is not its child.
pub(super) fn killed_harness_is_cleaned_up_by(cleaner: &str) {
    let bench = Bench::new();
    let mut agent = (cleaner == "agent").then(|| Running::of(&mut bench.firedrill(&["agent"])));
    if let Some(agent) = &mut agent {
        agent.until("watching for abandoned runs");
    }
    let (mut run, nodes) = start_frozen(&bench, "60s");
    let environment = fs::read_to_string(format!("/proc/{}/environ", nodes[0])).unwrap();
    let marker = environment.split('\0').find_map(|it| it.strip_prefix("FIREDRILL_RUN="));
    let marker = marker.expect("nodes carry the name of their run");
    let mut orphan = Running::of(
        std::process::Command::new("sleep")
            .arg("600")
            .env("FIREDRILL_RUN", marker),
    );
    assert!(orphan.child.try_wait().unwrap().is_none(), "a live run is not touched");

    let began = RunClock::start();
    run.signal(Signal::SIGKILL);
    poll_until(|| nodes.iter().all(|pid| matches!(state_of(*pid), None | Some('Z'))));
    let took = began.now();
    assert!(took < Nanos(1_000_000_000), "the last node exited after {took:?}");
    run.wait();

    if let Some(mut agent) = agent {
        orphan.wait();
        agent.signal(Signal::SIGTERM);
        assert_eq!(agent.wait(), Some(0));
    } else if cleaner == "run" {
        let mut next = Running::of(&mut bench.firedrill(&["run", "scenario.yaml", "--out", "next"]));
        let line = next.until("cleaned up after run");
        assert!(line.contains(marker), "{line}");
        next.until("phase prepare");
        next.signal(Signal::SIGINT);
        next.wait();
    } else {
        assert_output(&bench.output(&["heal"]), 0, &[&format!("run {marker}")]);
    }
    assert!(orphan.child.try_wait().unwrap().is_some(), "the orphan was killed");
    assert_output(&bench.output(&["heal"]), 0, &["nothing to heal"]);
}

/// Attaches to a process with ptrace and keeps it stopped until it is killed.
fn trace_until_exit(pid: u32) -> std::thread::JoinHandle<()> {
    let pid = Pid::from_raw(pid.cast_signed());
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
    attached.recv_timeout(TIMEOUT).expect("the tracer attached");
    tracer
}

pub(super) fn failed_heal_exits_with_8_and_names_the_fault() {
    let bench = Bench::new();
    let (mut run, nodes) = start_frozen(&bench, "2s");
    let tracer = trace_until_exit(nodes[0]);
    assert_eq!(run.wait(), Some(8));
    tracer.join().expect("it saw the node end");
    let json = bench.json("out/run.json");
    assert!(json["exit_code"] == 8 && json["verdict"] == "unknown", "{json:#}");
    let reasons = json["reasons"].to_string();
    assert!(reasons.contains("1-freeze could not be healed"), "{reasons}");
    assert_clean(&bench);
}

/// `timeout` signals its child, and then the child's process group.
pub(super) fn interrupt_that_is_repeated_at_once_still_heals() {
    let bench = Bench::new();
    let (mut run, _) = start_frozen(&bench, "60s");
    run.signal(Signal::SIGINT);
    run.until("healing and stopping");
    run.signal(Signal::SIGINT);
    assert_eq!(run.wait(), Some(130));
    assert_clean(&bench);
}

pub(super) fn second_interrupt_lists_unhealed_faults_and_exits_with_8() {
    let bench = Bench::new();
    let (mut run, nodes) = start_frozen(&bench, "60s");
    let tracer = trace_until_exit(nodes[0]);
    run.signal(Signal::SIGINT);
    run.until("healing and stopping");
    pause(600);
    run.signal(Signal::SIGINT);
    for line in ["ended without healing", "fault 1-freeze", "firedrill heal"] {
        run.until(line);
    }
    assert_eq!(run.wait(), Some(8));
    tracer.join().expect("the node ended with its harness");
    assert_clean(&bench);
}

/// Stops the processes that `select` returns for two seconds, before the run's only step. Returns its `run.json`.
fn stop_from_outside(select: impl Fn(&Bench, &Running) -> Vec<u32>, reason: &str) -> Value {
    let (bench, step) = (Bench::new(), json!({ "at": "4s", "restart": { "node": "n1" } }));
    let mut run = scenario(step).run_until(&bench, "phase disturb");
    let pids = select(&bench, &run);
    pids.iter().for_each(|pid| signal(*pid, Signal::SIGSTOP));
    poll_until(|| pids.iter().all(|pid| state_of(*pid) == Some('T')));
    pause(2000);
    pids.iter().for_each(|pid| signal(*pid, Signal::SIGCONT));
    let (code, json) = (run.wait(), bench.json("out/run.json"));
    let reasons = format!("{}{}", json["reasons"], json["consequences"]);
    assert!(code == Some(5) && reasons.contains(reason), "{code:?}: {reasons}");
    json
}

pub(super) fn externally_frozen_nodes_are_reported_and_measured() {
    let json = stop_from_outside(|bench, _| processes_of(&bench.path("out")), "was frozen externally");
    let rows = json["recovery"].as_array().unwrap().iter();
    let gap = rows.filter_map(|row| row["worst_gap_ms"].as_f64()).fold(0.0, f64::max);
    assert!(gap >= 1500.0, "a two-second outage shows as a gap of only {gap} ms");
}

pub(super) fn stalled_harness_is_inconclusive() {
    stop_from_outside(|_, run| vec![run.child.id()], "the harness stalled");
}

pub(super) fn killed_resumption_leaves_no_summary_of_the_earlier_batch() {
    let (bench, scenario) = (Bench::new(), scenario(json!({ "at": "200s", "restart": "all" })));
    let scenario = scenario.to_string();
    assert_output(&bench.run(&scenario, &["--timeout=1ms"]), 5, &["longer than --timeout"]);
    assert_eq!(bench.json("out/summary.json")["excluded"], 1);
    let mut run = Running::of(&mut bench.command(&scenario, &["--repeat=2", "--resume"]));
    run.until("phase disturb");
    run.signal(Signal::SIGKILL);
    run.wait();
    assert!(!bench.path("out/summary.json").exists());
    assert_output(&bench.output(&["heal"]), 0, &[]);
}

pub(super) fn interrupt_during_the_heal_gives_a_timed_out_run_no_second_chance() {
    let (bench, scenario) = (Bench::new(), scenario(json!({ "at": "200s", "restart": "all" })));
    let scenario = scenario.to_string();
    let mut run = Running::of(&mut bench.command(&scenario, &["--timeout=5s", "--jobs=2"]));
    // A stopped worker cannot end, so the interruption comes between the timeout and the run's result.
    let (batch, nodes) = (run.child.id().cast_signed(), || processes_of(&bench.path("out")));
    let find_worker = || {
        let mut all = procfs::process::all_processes().unwrap().flatten();
        all.find(|it| {
            it.cmdline()
                .is_ok_and(|it| it.ends_with(&["worker".to_owned(), batch.to_string()]))
        })
    };
    poll_until(|| !nodes().is_empty());
    let worker = find_worker().unwrap().pid.cast_unsigned();
    signal(worker, Signal::SIGSTOP);
    poll_until(|| bench.read("out/batch.jsonl").contains("abandoned"));
    run.signal(Signal::SIGINT);
    signal(worker, Signal::SIGCONT);
    run.wait();
    let resumed = bench.run(&scenario, &["--timeout=5s", "--resume"]);
    assert_output(&resumed, 5, &["already finished"]);
}
