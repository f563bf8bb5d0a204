//! Whole runs in which a partition may miss the nodes' traffic. None of them may pass.

use std::{
    io::{Read as _, Write as _},
    net::{TcpListener, TcpStream},
    process::Output,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use firedrill::base::{Nanos, RunClock};
use serde_json::{Value, json};

use crate::{
    common::{Bench, conclusive, text},
    roles::ROLE,
};

/// Answers clients only while it hears its peer. Like gossiping servers, it joins at the address that it was given and
/// then sends heartbeats to the listen address that it learns there. With `silent`, it needs no peer.
pub(super) fn serve(client: &str, own: &str, index: &str, peers: &str) {
    let (clock, heard) = (RunClock::start(), AtomicU64::new(0));
    let (clients, nodes) = (TcpListener::bind(client).unwrap(), TcpListener::bind(own).unwrap());
    let beat = |given: &str| -> std::io::Result<()> {
        let mut learnt = [0; 32];
        let length = TcpStream::connect(given)?.read(&mut learnt)?;
        let mut direct = TcpStream::connect(&*String::from_utf8_lossy(&learnt[..length]))?;
        loop {
            direct.write_all(b".")?;
            std::thread::park_timeout(Duration::from_millis(20));
        }
    };
    std::thread::scope(|scope| {
        let heard = &heard;
        if let Some(given) = peers
            .split(',')
            .nth(usize::from(index == "1"))
            .filter(|_| peers != "silent")
        {
            scope.spawn(move || {
                while beat(given).is_err() {
                    std::thread::park_timeout(Duration::from_millis(20));
                }
            });
        }
        scope.spawn(move || {
            for mut stream in nodes.incoming().flatten() {
                scope.spawn(move || {
                    let _ = stream.write_all(own.as_bytes());
                    while let Ok(1..) = stream.read(&mut [0; 64]) {
                        heard.store(clock.now().0, Ordering::Relaxed);
                    }
                });
            }
        });
        for mut stream in clients.incoming().flatten() {
            let silence = clock.now().since(Nanos(heard.load(Ordering::Relaxed)));
            let healthy = peers == "silent" || silence < Duration::from_millis(500);
            let _ = stream.read(&mut [0; 16]);
            let _ = stream.write_all(if healthy { b"up" } else { b"no" });
        }
    });
}

fn scenario(isolation: &str, peers: &str, partition: &Value) -> String {
    let scenario = json!({
        "version": 2,
        "name": "missed",
        "description": "Two nodes are partitioned.",
        "system": {
            "kind": "command",
            "nodes": 2,
            "isolation": isolation,
            "command": [std::env::current_exe().unwrap()],
            "env": { ROLE: format!("gossip {{listen:client}} {{listen:peer}} {{index}} {peers}") },
            "ports": ["client", "peer"],
            "peers": if peers == "{peers}" { "{address:peer}" } else { "" },
            "ready": { "tcp": "client" },
            "client": "tcp",
        },
        "load": [{ "request": { "send": "?", "expect": "up" }, "rate": "50/s", "timeout": "500ms" }],
        "steady_state": { "for": "1s", "timeout": "10s", "require": ["request.success >= 99%", "request.p99 < 400ms"] },
        "steps": [{ "at": "0s", "partition": partition, "heal_after": "2s" }],
        "settle": { "stable_for": "1s", "timeout": "10s" },
        "expect": { "recovery": ["request.downtime < 500ms"] },
    });
    format!("{scenario:#}")
}

fn assert_ends(run: &Output, code: i32, needles: &[&str]) {
    let text = text(run);
    assert_eq!(run.status.code(), Some(code), "{text}");
    needles
        .iter()
        .for_each(|it| assert!(text.contains(it), "no `{it}` in {text}"));
}

pub(super) fn namespaces_cut_connections_to_learnt_addresses() {
    let yaml = scenario("namespaces", "{peers}", &json!({ "all_nodes": true }));
    let (bench, run) = conclusive(|bench| bench.run(&yaml));
    assert_ends(&run, 6, &[]);
    let fault = bench.run_json()["faults"][0].to_string();
    assert!(
        fault.contains("bytes of the system's own traffic were blocked"),
        "{fault}"
    );
}

pub(super) fn proxies_name_the_connection_that_bypasses_them() {
    let run = Bench::new().run(&scenario("proxy", "{peers}", &json!({ "all_nodes": true })));
    assert_ends(
        &run,
        5,
        &["use the direct TCP connection 127.0.0.1:", "runs behind proxies"],
    );
}

pub(super) fn idle_partition_is_inconclusive_in_namespaces() {
    idle_partition_is_inconclusive("namespaces");
}

pub(super) fn idle_partition_is_inconclusive_behind_proxies() {
    idle_partition_is_inconclusive("proxy");
}

fn idle_partition_is_inconclusive(isolation: &str) {
    let run = Bench::new().run(&scenario(isolation, "silent", &json!({ "all_nodes": true })));
    assert_ends(&run, 5, &["fault 1-partition had no effect"]);
}

pub(super) fn proxies_refuse_packet_faults_and_show_in_the_plan() {
    let bench = Bench::new();
    let yaml = scenario("proxy", "silent", &json!({ "all_nodes": true, "reject": true }));
    assert_ends(&bench.run(&yaml), 4, &["step `1-partition` needs each node"]);
    let file = bench.scenario(&yaml);
    let plan = bench.firedrill(&["plan", file.to_str().unwrap()]).output().unwrap();
    assert_ends(&plan, 0, &["runs behind proxies"]);
}
