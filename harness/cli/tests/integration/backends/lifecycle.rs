//! End-to-end tests of graceful shutdown and of the start and stop timeouts.

use std::{
    io::{Read as _, Write as _},
    net::TcpListener,
    sync::atomic::{AtomicBool, Ordering},
};

use firedrill::base::RunClock;
use nix::sys::signal::{SigSet, Signal};
use serde_json::{Value, json};

use super::cli::{Run, Scenario, pause};
use crate::common::{Bench, assert_output};

/// Runs an echo server that ignores SIGTERM. On SIGINT it fails requests for one second and exits.
/// After a crash it never listens again. Prints monotonic nanoseconds when it starts and stops serving.
pub(super) fn serve(address: &str) {
    static DRAINING: AtomicBool = AtomicBool::new(false);
    let log = || println!("{}", RunClock::start().origin_monotonic_ns());
    if std::fs::File::create_new("running").is_err() {
        return pause(60_000);
    }
    SigSet::from_iter([Signal::SIGINT, Signal::SIGTERM])
        .thread_block()
        .unwrap();
    let listener = TcpListener::bind(address).unwrap();
    log();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            std::thread::spawn(move || {
                let mut byte = [0];
                while stream.read_exact(&mut byte).is_ok() && !DRAINING.load(Ordering::Relaxed) {
                    let _ = stream.write_all(&byte);
                }
            });
        }
    });
    SigSet::from(Signal::SIGINT).wait().unwrap();
    DRAINING.store(true, Ordering::Relaxed);
    log();
    pause(1000);
    std::fs::remove_file("running").unwrap();
}

fn scenario(step: Value) -> Scenario {
    let scenario = Scenario::new(json!([step])).role("drains {listen:client}");
    scenario.with(json!({
        "system": { "nodes": 1, "client": "tcp", "stop_signal": "SIGINT" },
        "load": [{ "request": { "send": "x", "expect": "x" }, "rate": "50/s", "probe": "50/s", "timeout": "500ms" }],
        "steady_state": { "require": ["request.success >= 99%", "request.p99 < 500ms"] },
        "settle": { "stable_for": "500ms", "timeout": "3s" },
        "expect": { "recovery": ["request.time_to_first_success < 60s"] },
    }))
}

pub(super) fn restart_downtime_includes_the_shutdown(backend: &str) {
    let scenario = scenario(json!({ "at": "200ms", "restart": "all" }));
    let run = Run::expect(&scenario.to_string(), backend, 0, &[]);
    let times: Vec<f64> = run.log("n1").lines().filter_map(|line| line.parse().ok()).collect();
    let logged_ms = (times[2] - times[1]) / 1e6;
    let row = run.find("recovery", &json!({ "fault": "1-restart", "group": "all" }));
    // The node's log starts when the signal arrives, which a busy Docker engine delays.
    let delivery_ms = row["time_to_impact_ms"].as_f64().unwrap();
    for (metric, before_log_ms) in [("time_to_first_success_ms", delivery_ms), ("downtime_ms", 0.0)] {
        let error = row[metric].as_f64().unwrap() - before_log_ms - logged_ms;
        assert!(error.abs() < 300.0, "the node logged {logged_ms}: {metric} of {row}");
    }
}

pub(super) fn timeouts_are_inconclusive_and_name_the_setting(backend: &str) {
    let kill = json!({ "at": "0s", "kill": "all", "heal_after": "100ms" });
    let restart = json!({ "at": "0s", "restart": "all" });
    for (setting, value, step) in [("start_timeout", "2s", kill), ("stop_timeout", "300ms", restart)] {
        let scenario = scenario(step).system(json!({ setting: value }));
        Run::expect(&scenario.to_string(), backend, 5, &[&format!("raise `{setting}`")]);
    }
}

/// Needs the whole host, because a timeout on an overloaded one may be repeated.
pub(super) fn search_does_not_repeat_a_control_whose_node_crashes_or_hangs_at_its_start() {
    for script in ["exit 3", "exec sleep 60"] {
        let bench = Bench::new();
        let node = format!("command: [sh, -c, {script}], ready: {{ tcp: client }}, start_timeout: 1s");
        let system = format!("system: {{ kind: command, nodes: 1, {node}, client: http }}");
        let load = "load: [{ request: {}, rate: 20/s }]";
        bench.write(
            "x.yaml",
            format!("version: 2\nname: x\ndescription: X.\n{system}\n{load}"),
        );
        assert_output(
            &bench.output(&["explore", "--system=x.yaml"]),
            5,
            &["even without faults"],
        );
        let journal = bench.read("runs/explore-1/batch.jsonl");
        assert_eq!(journal.matches("\"started\"").count(), 1, "{journal}");
    }
}
