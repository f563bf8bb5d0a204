//! Tests of HTTP load on three nodes that require a token.

use std::{
    env, fs,
    io::{BufRead as _, BufReader, Write as _},
    net::TcpListener,
};

use firedrill::drill::{Request, Traffic as _};
use serde_json::json;

use super::cli::Scenario;

/// Answers 401 without the token. With it, answers 200, or `STATUS` if that is set, or `LATER_STATUS` after a restart.
pub(super) fn serve(address: &str) {
    let later = env::var("LATER_STATUS").ok();
    let later = later.filter(|_| fs::create_dir("started").is_err());
    let authorized = later.or_else(|| env::var("STATUS").ok());
    let authorized = authorized.as_deref().unwrap_or("200");
    std::thread::scope(|scope| {
        for stream in TcpListener::bind(address).unwrap().incoming().flatten() {
            scope.spawn(move || {
                let mut status = "401";
                for line in BufReader::new(&stream).lines().map_while(Result::ok) {
                    if line == "x-token: test" {
                        status = authorized;
                    } else if line.is_empty() {
                        let response = format!("HTTP/1.1 {status} -\r\ncontent-length: 0\r\n\r\n");
                        let _ = (&stream).write_all(response.as_bytes());
                    }
                }
            });
        }
    });
}

fn puts(token: &str) -> serde_json::Value {
    let request = Request::per_second(60).method("PUT").header("X-Token", token);
    json!({ "load": [request.status(&[200]).entry()] })
}

pub(super) fn load_returns_to_restarted_nodes_and_a_broken_one_fails_the_run() {
    let steps = json!([
        { "at": "0s", "kill": { "node": "n3" }, "heal_after": "200ms" },
        { "at": "1500ms", "kill": { "node": "n2" }, "heal_after": "200ms" },
    ]);
    let scenario = Scenario::new(steps).with(puts("test"));
    let scenario = scenario.with(json!({
        "system": { "roles": { "odd": { "nodes": ["n2"], "env": { "LATER_STATUS": "500" } } } },
        "settle": { "timeout": "3s" },
    }));
    let expected = ["BROKEN", "× status 500 (n2)"];
    let run = scenario.expect(7, &expected);
    let (nodes, load) = (&run.json["nodes"], &run.json["load"]);
    assert_eq!([0, 1, 2].map(|n| &nodes[n]["state"]), ["serving", "broken", "serving"]);
    // Two of eight sessions at 60/s for 1 s. Health checks alone would be at most 10.
    assert!(nodes[2]["at_end"]["sent"].as_u64() >= Some(15), "{nodes}");
    assert_eq!(load["ok"], load["offered"], "retries hide the broken node");
    let report = run.bench.read("out/report.html");
    assert!(expected.iter().all(|it| report.contains(it)), "{report}");
}

pub(super) fn missing_header_is_named_in_every_report() {
    let expected = "× status 401 (n1, n2, n3)";
    let scenario = Scenario::new(json!([])).with(json!({ "steady_state": { "timeout": "2s" } }));
    let run = scenario.with(puts("wrong")).expect(5, &[expected]);
    assert_eq!(run.json["errors"][0]["error"], "status 401");
    assert!(run.bench.read("out/report.html").contains(expected));
}
