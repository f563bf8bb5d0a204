//! Tests of HTTP load on three nodes that require a token.

use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    net::TcpListener,
};

use firedrill::drill::{Request, Traffic as _};
use serde_json::json;

use crate::{
    common::{Bench, conclusive, text},
    roles::ROLE,
};

/// Answers 401 without the token. With it, answers 200 on the first start and `after_restart` on later ones.
pub(super) fn serve(address: &str, after_restart: &str) {
    let authorized = if fs::create_dir("started").is_ok() {
        "200"
    } else {
        after_restart
    };
    respond(address, authorized);
}

/// Answers 401 without the token, and `authorized` with it.
pub(super) fn respond(address: &str, authorized: &str) {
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

fn scenario(token: &str, after_restart: u16) -> String {
    let request = Request::per_second(60)
        .method("PUT")
        .header("X-Token", token)
        .status(&[200]);
    let scenario = json!({
        "version": 2,
        "name": "http",
        "description": "One of three HTTP servers is killed.",
        "system": {
            "kind": "command",
            "nodes": 3,
            "command": [std::env::current_exe().unwrap()],
            "env": { ROLE: format!("http-token {{listen:client}} {after_restart}") },
            "ready": { "tcp": "client" },
            "client": "http",
        },
        "load": [request.entry()],
        "steady_state": { "for": "1s", "timeout": "3s", "require": ["request.success >= 99%", "request.p99 < 1s"] },
        "steps": [{ "at": "0s", "kill": { "node": "n2" }, "heal_after": "500ms" }],
        "settle": { "stable_for": "1s", "timeout": "3s" },
        "expect": { "checks": "all" },
    });
    format!("{scenario:#}")
}

pub(super) fn node_that_restarts_broken_fails_the_run() {
    let (bench, run) = conclusive(|bench| bench.run(&scenario("test", 500)));
    assert_eq!(run.status.code(), Some(7), "{}", text(&run));
    let json = bench.run_json();
    assert_eq!(
        [0, 1, 2].map(|n| &json["nodes"][n]["state"]),
        ["serving", "broken", "serving"]
    );
    assert_eq!(
        json["load"]["ok"], json["load"]["offered"],
        "retries hide the broken node"
    );
    for report in [text(&run), fs::read_to_string(bench.path("out/report.html")).unwrap()] {
        assert!(
            report.contains("BROKEN") && report.contains("× status 500 (n2)"),
            "{report}"
        );
    }
}

pub(super) fn load_returns_to_a_restarted_node() {
    let (bench, run) = conclusive(|bench| bench.run(&scenario("test", 200)));
    assert_eq!(run.status.code(), Some(0), "{}", text(&run));
    let n2 = &bench.run_json()["nodes"][1];
    assert_eq!(n2["state"], "serving");
    // Three of eight sessions at 60/s for 1 s. Health checks alone would be at most 10.
    assert!(n2["at_end"]["sent"].as_u64() > Some(15), "{n2}");
}

pub(super) fn missing_header_is_named_in_every_report() {
    let bench = Bench::new();
    let run = bench.run(&scenario("wrong", 200));
    assert_eq!(run.status.code(), Some(5), "{}", text(&run));
    assert_eq!(bench.run_json()["errors"][0]["error"], "status 401");
    for report in [text(&run), fs::read_to_string(bench.path("out/report.html")).unwrap()] {
        assert!(report.contains("× status 401 (n1, n2, n3)"), "{report}");
    }
}
