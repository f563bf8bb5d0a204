//! Whole runs in which a partition may miss the nodes' traffic. None of them may pass.

use std::{
    io::{Read as _, Write as _},
    net::{TcpListener, TcpStream},
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use firedrill::base::{Nanos, RunClock};
use serde_json::json;

use super::cli::Scenario;
use crate::common::assert_output;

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

/// Returns a scenario that partitions two nodes, which hear each other unless `peers` is `silent`.
fn scenario(isolation: &str, peers: &str) -> Scenario {
    let steps = json!([{ "at": "0s", "partition": { "all_nodes": true }, "heal_after": "2s" }]);
    let role = format!("gossip {{listen:client}} {{listen:peer}} {{index}} {peers}");
    Scenario::new(steps).role(&role).with(json!({
        "system": {
            "nodes": 2,
            "isolation": isolation,
            "ports": ["client", "peer"],
            "peers": if peers == "{peers}" { "{address:peer}" } else { "" },
            "client": "tcp",
        },
        "load": [{ "request": { "send": "?", "expect": "up" }, "rate": "50/s", "timeout": "500ms" }],
        "steady_state": { "require": ["request.success >= 99%", "request.p99 < 400ms"] },
        "expect": { "recovery": ["request.downtime < 500ms"] },
    }))
}

pub(super) fn namespaces_cut_connections_to_learnt_addresses() {
    let fault = scenario("namespaces", "{peers}").expect(6, &[]).json["faults"][0].to_string();
    let expected = "bytes of the system's own traffic were blocked";
    assert!(fault.contains(expected), "{fault}");
}

pub(super) fn proxies_name_the_connection_that_bypasses_them() {
    scenario("proxy", "{peers}").expect(5, &["use the direct TCP connection 127.0.0.1:", "runs behind proxies"]);
}

pub(super) fn idle_partition_is_inconclusive(isolation: &str) {
    scenario(isolation, "silent").expect(5, &["fault 1-partition had no effect"]);
}

pub(super) fn proxies_refuse_packet_faults_and_show_in_the_plan() {
    let mut scenario = scenario("proxy", "silent");
    scenario.0["steps"][0]["partition"]["reject"] = true.into();
    let bench = scenario.expect(4, &["step `1-partition` needs each node"]).bench;
    assert_output(&bench.output(&["plan", "scenario.yaml"]), 0, &["runs behind proxies"]);
}
