//! Tests of an application with a dependency. The application is a front that stores one item per request in `kv_store`.

use std::{
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    net::{TcpListener, TcpStream, ToSocketAddrs as _},
    process::Output,
    time::Duration,
};

use firedrill::{
    drill::{Cluster, Request},
    scenario::ClientKind,
};
use serde_json::{Value, json};

use super::roles::{self, ROLE};
use crate::{
    common::{Bench, assert_output},
    runner::block_on,
};

/// Answers each request with 200 if `store` has acknowledged a new item. Otherwise it prints the item and answers 503.
pub(super) fn serve(address: &str, store: &str) {
    let put = |item: usize| -> io::Result<bool> {
        let (timeout, mut answer) = (Duration::from_secs(10), String::new());
        let address = store
            .to_socket_addrs()?
            .find(|it| it.is_ipv4())
            .ok_or(io::ErrorKind::NotFound)?;
        let mut stream = TcpStream::connect_timeout(&address, timeout)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.write_all(format!("PUT /items/{item} HTTP/1.1\r\nconnection: close\r\n\r\n").as_bytes())?;
        stream.read_to_string(&mut answer)?;
        Ok(answer.starts_with("HTTP/1.1 2"))
    };
    std::thread::scope(|scope| {
        for (item, stream) in TcpListener::bind(address).unwrap().incoming().flatten().enumerate() {
            scope.spawn(move || {
                if BufReader::new(&stream)
                    .lines()
                    .map_while(Result::ok)
                    .any(|line| line.is_empty())
                {
                    let is_stored = put(item).unwrap_or(false);
                    if !is_stored {
                        roles::print_line(&format!("failed {item}"));
                    }
                    let status = if is_stored { 200 } else { 503 };
                    let response = format!("HTTP/1.1 {status} -\r\nconnection: close\r\ncontent-length: 4\r\n\r\nitem");
                    let _ = (&stream).write_all(response.as_bytes());
                }
            });
        }
    });
}

pub(super) fn store_command() -> [String; 5] {
    [&roles::program(), "--listen", "{listen:client}", "--data", "{dir}/data"].map(str::to_owned)
}

pub(super) fn scenario(store: &str, steps: Value) -> Value {
    json!({
        "version": 2, "name": "shop", "description": "A front on a store.",
        "system": {
            "kind": "command", "nodes": 1, "depends_on": ["db"], "command": [roles::program()],
            "env": { ROLE: format!("front {{listen:client}} {store}") }, "ready": { "tcp": "client" }, "client": "http",
        },
        "systems": { "db": {
            "kind": "command", "nodes": 2, "command": store_command(), "env": { ROLE: "store" }, "ready": { "http": "/healthz" },
        } },
        "load": [{ "request": {}, "rate": "50/s", "retry": { "attempts": 1 } }],
        "steady_state": { "for": "1s", "require": ["request.success >= 99%", "request.p99 < 250ms"] },
        "settle": { "stable_for": "1s" },
        "steps": steps,
    })
}

pub(super) fn run(bench: &Bench, scenario: &Value) -> Output {
    bench.run(&format!("{scenario:#}"), &["--keep-data"])
}

fn failed_items(bench: &Bench) -> Vec<String> {
    let log = bench.read("out/logs/main/n1.log");
    log.lines()
        .filter_map(|line| Some(line.split_once("failed ")?.1.to_owned()))
        .collect()
}

fn stored_items(bench: &Bench, node: &str) -> String {
    bench.read(&format!(
        "out/{}/db/{node}/data/items",
        firedrill::controller::NODE_DATA
    ))
}

pub(super) fn faults_reach_only_the_dependency_that_they_name(isolation: &str) {
    let steps = json!([
        { "at": "0s", "kill": "db.n2", "heal_after": "500ms" },
        { "at": "3s", "partition": { "groups": ["main", "db.n1"] }, "heal_after": "1s" },
    ]);
    let (bench, mut scenario) = (Bench::new(), scenario("{db.n1.address:client}", steps));
    scenario["systems"]["db"]["isolation"] = isolation.into();
    assert_output(&run(&bench, &scenario), 0, &["recovery from 2-partition: db"]);
    let result = bench.json("out/run.json");
    let limit = |fault: usize, end: usize| {
        result["dependencies"][fault]["intervals_ms"]["system_ms"][end]
            .as_f64()
            .unwrap()
    };
    // Each interval holds the truth: no outage, and one until 250 ms before the heal. A busy host only widens them.
    assert!(limit(0, 0) == 0.0 && limit(1, 1) > 700.0, "{}", result["dependencies"]);

    // The front never uses n2, so surviving a cut to it proves nothing.
    scenario["steps"] = json!([{ "at": "0s", "partition": { "groups": ["main", "db.n2"] }, "heal_after": "500ms" }]);
    assert_output(&run(&Bench::new(), &scenario), 5, &["had no effect"]);
}

pub(super) fn request_takes_effect_although_its_reply_is_dropped(isolation: &str) {
    let fault = json!({ "from": "main", "to": "db", "request": "PUT /items", "limit": 2 });
    let steps = json!([{ "at": "0s", "drop_reply": fault, "heal_after": "1s" }]);
    let (bench, mut scenario) = (Bench::new(), scenario("{db.n1.address:client}", steps));
    scenario["system"]["isolation"] = isolation.into();
    assert_output(&run(&bench, &scenario), 0, &[]);
    let (failed, stored) = (failed_items(&bench), stored_items(&bench, "n1"));
    assert_eq!(failed.len(), 2, "{failed:?}");
    assert!(
        failed.iter().all(|item| stored.lines().any(|it| it == item)),
        "{failed:?}"
    );
}

pub(super) fn moved_name_leads_new_connections_to_another_node() {
    for (host, code) in [("db", 0), ("{db.n1.host}", 5)] {
        let steps = json!([{ "at": "0s", "move_name": "db.n2" }]);
        let (bench, mut scenario) = (Bench::new(), scenario(&format!("{host}:7000"), steps));
        scenario["systems"]["db"]["listens"] = json!({ "client": 7000 });
        assert_output(&run(&bench, &scenario), code, &[]);
        let used = ["n1", "n2"].map(|node| !stored_items(&bench, node).is_empty());
        assert_eq!(used, [true, code == 0], "{host}");
    }
}

/// The worker uses `db` and n2 all the time. The front uses `store`.
pub(super) fn traffic_of_a_worker_does_not_show_that_a_fault_reached_the_application() {
    let dns = json!({ "at": "0s", "dns": { "names": "db", "answer": "withdrawn" }, "heal_after": "500ms" });
    let isolate =
        |target| json!({ "at": "0s", "isolate": { "target": target, "plane": "client" }, "heal_after": "500ms" });
    for (store, step, reason) in [
        (
            "{db.n1.ip}",
            isolate("db.n2"),
            Some("of `main` and its dependencies had no effect"),
        ),
        (
            "{db.n1.ip}",
            json!({ "at": "0s", "move_name": "db.n2" }),
            Some("`main` did not look up `db`"),
        ),
        ("{db.n1.ip}", dns.clone(), Some("had no effect on `main`")),
        (
            "{db.n1.ip}",
            json!({ "at": "0s", "partition": { "groups": ["main", "worker", "db.n2"] }, "heal_after": "500ms" }),
            Some("of `main` and its"),
        ),
        ("{db.n1.ip}", isolate("db.n1"), None),
        ("db", dns, None),
    ] {
        let (bench, mut scenario) = (Bench::new(), scenario(&format!("{store}:7000"), json!([step])));
        scenario["systems"]["db"]["listens"] = json!({ "client": 7000 });
        scenario["systems"]["worker"] = json!({
            "kind": "command", "nodes": 1, "depends_on": ["db"], "ready": { "log": "working" },
            "command": ["bash", "-c", "echo working; while sleep 0.05; do (: <>/dev/tcp/db/7000; : <>/dev/tcp/{db.n2.ip}/7000) & done"],
        });
        scenario["load"][0]["system"] = "main".into();
        assert_output(
            &run(&bench, &scenario),
            if reason.is_some() { 5 } else { 0 },
            reason.as_slice(),
        );
        assert!(store != "db" || !failed_items(&bench).is_empty());
    }
}

pub(super) fn load_on_a_dependency_does_not_show_that_a_fault_reached_the_application() {
    let steps = json!([{ "at": "0s", "isolate": { "target": "db.n2", "plane": "client" }, "heal_after": "500ms" }]);
    let (bench, mut scenario) = (Bench::new(), scenario("{db.n1.address:client}", steps));
    scenario["systems"]["db"]["client"] = "http".into();
    let own = json!({ "system": "db", "request": { "path": "/healthz" }, "rate": "50/s" });
    scenario["load"].as_array_mut().unwrap().push(own);
    assert_output(
        &run(&bench, &scenario),
        5,
        &["of `main` and its dependencies had no effect"],
    );
}

pub(super) fn health_gate_of_a_dependency_judges_by_the_load_of_the_application() {
    for (required, outcome) in [
        ("request.success >= 99%", "completed"),
        ("request.success < 1%", "stopped"),
    ] {
        let gate = json!({ "health": { "require": [required], "for": "500ms", "timeout": "4s" } });
        let restart = json!({ "gate": gate, "expect_outcome": outcome });
        let steps = json!([{ "at": "0s", "system": "db", "rolling_restart": restart }]);
        assert_output(&run(&Bench::new(), &scenario("{db.n1.address:client}", steps)), 0, &[]);
    }
}

pub(super) fn two_reply_drops_on_one_link_are_inconclusive() {
    let step = |request| json!({ "at": "0s", "drop_reply": { "from": "main", "to": "db", "request": request }, "heal_after": "1s" });
    let scenario = scenario("{db.n1.address:client}", json!([step("PUT"), step("NEVER")]));
    assert_output(&run(&Bench::new(), &scenario), 5, &["only one `drop_reply` at a time"]);
}

pub(super) fn application_is_not_blamed_for_the_time_of_another_fault() {
    let steps = json!([
        { "at": "0s", "kill": "db.n2", "heal_after": "300ms" },
        { "at": "0s", "partition": { "groups": ["main", "db.n1"] }, "heal_after": "2s" },
    ]);
    let bench = Bench::new();
    run(&bench, &scenario("{db.n1.address:client}", steps));
    let found = &bench.json("out/run.json")["dependencies"][0];
    assert_eq!(found["intervals_ms"]["added_ms"][0], 0.0, "{found}");
}

/// The server of the worker ends, and the shell around it stays.
pub(super) fn worker_whose_port_has_closed_never_passes() {
    for ready in [json!({ "tcp": "client" }), json!({ "http": "/healthz" })] {
        let stop = json!({ "on": "worker.n1", "command": ["touch", "stop"] });
        let (bench, mut scenario) = (
            Bench::new(),
            scenario("{db.n1.address:client}", json!([{ "at": "0s", "exec": stop }])),
        );
        let script = r#""$@" & until rm stop 2>/dev/null; do sleep 0.05; done; kill -9 $!; sleep 100"#;
        let command = Vec::from_iter(
            ["sh", "-c", script, "sh"]
                .map(str::to_owned)
                .into_iter()
                .chain(store_command()),
        );
        scenario["systems"]["worker"] =
            json!({ "kind": "command", "nodes": 1, "command": command, "env": { ROLE: "store" }, "ready": ready });
        assert_output(&run(&bench, &scenario), 5, &["n1 of worker is not ready"]);
    }
}

pub(super) fn worker_that_exits_with_status_0_is_reported_and_may_be_restarted() {
    for (restart, code, starts) in [("never", 7, 1), ("on_exit", 0, 2)] {
        let stop = json!({ "on": "worker.n1", "command": ["sh", "-c", "sleep 0.7; touch stop"] });
        let (bench, mut scenario) = (
            Bench::new(),
            scenario("{db.n1.address:client}", json!([{ "at": "0s", "exec": stop }])),
        );
        scenario["systems"]["worker"] = json!({
            "kind": "command", "nodes": 1, "restart": restart,
            "command": ["sh", "-c", "sleep 0.2; touch up; echo working; until rm stop 2>/dev/null; do sleep 0.05; done"],
            "ready": if code == 0 { json!({ "log": "working" }) } else { json!({ "command": ["test", "-e", "up"] }) },
        });
        assert_output(&run(&bench, &scenario), code, &["n1 of worker"]);
        assert_eq!(bench.json("out/run.json")["exits"].as_array().unwrap().len(), 1);
        assert_eq!(bench.read("out/logs/worker/n1.log").matches("working").count(), starts);
    }
}

pub(super) fn clock_skew_counts_on_a_worker_with_a_socket() {
    let helper = "exec 3<>/dev/udp/127.0.0.1/9; while sleep 0.1; do : $EPOCHSECONDS; done";
    // The child opens its socket when it sees the fault, and then wakes the shell, which reads the clock at once.
    let late_socket = "echo working; end=$((EPOCHSECONDS + 1800)); mkfifo wake
        (until ((EPOCHSECONDS > end)); do sleep 0.05; done; sleep 0.5
         exec 4<>/dev/udp/127.0.0.1/9; echo >wake; exec sleep 100) &
        exec 3<>/dev/udp/127.0.0.1/9; read <wake; : $EPOCHSECONDS";
    // This child opens its socket only after the shell has been seen to read the clock.
    let later_socket = "end=$((EPOCHSECONDS + 1800))
        (until ((EPOCHSECONDS > end)); do sleep 0.05; done; sleep 0.6; exec 4<>/dev/udp/127.0.0.1/9; exec sleep 100) &
        exec 3<>/dev/udp/127.0.0.1/9";
    // The start of a program is not a read of the clock.
    let late_exec = later_socket.replace("exec sleep 100", "exec sh -c 'sleep 0.4; exec sleep 100'");
    // Without a socket, the shell could be a wrapper around the real worker.
    for (connect, code, reason) in [
        ("exec 3<>/dev/udp/127.0.0.1/9", 0, None),
        (":", 5, Some("did not read its wall clock")),
        (&format!("({helper}) & :"), 5, Some("did not read its wall clock")),
        // The shell reads the clock, but its child, which may be the real worker, never does.
        (
            "exec 3<>/dev/udp/127.0.0.1/9; sleep 100 & :",
            5,
            Some("did not read its wall clock"),
        ),
        (late_socket, 5, Some("did not read its wall clock")),
        (later_socket, 5, Some("did not read its wall clock")),
        (&late_exec, 5, Some("did not read its wall clock")),
    ] {
        let skew = json!({ "target": "worker.n1", "offset": "1h" });
        let steps = json!([{ "at": "0s", "clock_skew": skew, "heal_after": "3s" }]);
        let scenario = with_clock_reader(connect, steps);
        println!("the worker begins with: {connect}");
        assert_output(&run(&Bench::new(), &scenario), code, reason.as_slice());
    }
}

/// Returns a scenario with a worker that runs the shell command `first`, and then keeps reading its clock.
fn with_clock_reader(first: &str, steps: Value) -> Value {
    let mut scenario = scenario("{db.n1.address:client}", steps);
    let script = format!("{first}; while sleep 0.1; do echo working at $EPOCHSECONDS; done");
    scenario["systems"]["worker"] =
        json!({ "kind": "command", "nodes": 1, "command": ["bash", "-c", script], "ready": { "log": "working" } });
    scenario
}

pub(super) fn clock_faults_notice_a_brief_helper_without_the_library() {
    // The helper runs once, for a millisecond, in the middle of the fault.
    let helper = "end=$((EPOCHSECONDS + 1800))
        (until ((EPOCHSECONDS > end)); do sleep 0.05; done; sleep 0.6; env -i date) &
        exec 3<>/dev/udp/127.0.0.1/9";
    let shift = json!({ "target": "worker.n1", "offset": "1h" });
    for step in [
        json!({ "at": "0s", "clock_skew": shift, "heal_after": "3s" }),
        json!({ "at": "0s", "clock_jump": shift }),
    ] {
        let mut scenario = with_clock_reader(helper, json!([step]));
        scenario["settle"] = json!({ "stable_for": "3s" });
        assert_output(&run(&Bench::new(), &scenario), 5, &[super::server_faults::NOT_LOADED]);
    }
}

pub(super) fn clock_jump_is_checked_until_the_end_of_the_run() {
    for (late_process, code, reason) in [
        ("sleep 100", 0, None),
        ("env -i sleep 100", 5, Some(super::server_faults::NOT_LOADED)),
        (
            "exec 4<>/dev/udp/127.0.0.1/9; exec sleep 100",
            5,
            Some("did not read its wall clock"),
        ),
    ] {
        let first = format!(
            "end=$((EPOCHSECONDS + 1800))
            (until ((EPOCHSECONDS > end)); do sleep 0.05; done; sleep 5.5; {late_process}) &
            exec 3<>/dev/udp/127.0.0.1/9"
        );
        let jump = json!({ "at": "0s", "clock_jump": { "target": "worker.n1", "offset": "1h" } });
        // This step keeps the run going.
        let wait = json!({ "at": "7s", "exec": { "on": "db.n1", "command": ["true"] } });
        let scenario = with_clock_reader(&first, json!([jump, wait]));
        println!("5.5 s after the jump, the worker runs: {late_process}");
        assert_output(&run(&Bench::new(), &scenario), code, reason.as_slice());
    }
}

pub(super) fn operation_that_times_out_has_its_own_cause() {
    let timed_out = ["sleep 100", "exit 1"].map(|script| {
        let exec = json!({ "on": "db.n1", "command": ["sh", "-c", script], "timeout": "2s" });
        let (bench, steps) = (Bench::new(), json!([{ "at": "0s", "exec": exec }]));
        let output = run(&bench, &scenario("{db.n1.address:client}", steps));
        assert_output(&output, 5, &["was expected to end as completed"]);
        bench.read("out/run.json").contains("operation-timed-out")
    });
    assert_eq!(timed_out, [true, false]);
}

pub(super) fn worker_that_does_not_work_again_never_passes() {
    let until_stop = "touch up; until rm stop 2>/dev/null; do sleep 0.05; done; rm up";
    for (script, reason) in [
        (format!("{until_stop}; sleep 100"), "n1 of worker is not ready"),
        (format!("mkdir once || sleep 100; {until_stop}"), "is not ready again"),
        (
            format!("mkdir once || {{{{ mkdir twice && touch up && sleep 2 && exit; }}}}; {until_stop}"),
            "exited again",
        ),
    ] {
        let stop = json!({ "on": "worker.n1", "command": ["sh", "-c", "sleep 0.7; touch stop"] });
        let steps = json!([{ "at": "0s", "exec": stop }]);
        let (bench, mut scenario) = (Bench::new(), scenario("{db.n1.address:client}", steps));
        scenario["settle"] = json!({ "stable_for": "1500ms", "timeout": "6s" });
        scenario["systems"]["worker"] = json!({
            "kind": "command", "nodes": 1, "restart": "on_exit", "restart_delay": "400ms",
            "command": ["sh", "-c", script], "ready": { "command": ["test", "-e", "up"] },
        });
        assert_output(&run(&bench, &scenario), 5, &[reason]);
    }
}

pub(super) fn drill_starts_a_dependency_and_kills_it() {
    block_on(async {
        let store = Cluster::command(store_command())
            .nodes(1)
            .env(ROLE, "store")
            .ready_http("/healthz");
        let front = Cluster::command([roles::program()])
            .nodes(1)
            .env(ROLE, "front {listen:client} {db.address:client}");
        let front = front
            .ready_tcp("client")
            .client(ClientKind::Http)
            .hold(Duration::from_secs(1));
        let cluster = front.depends_on("db", store).name("shop").start().await.unwrap();
        assert_eq!(Vec::from_iter(cluster.nodes()), ["n1", "n1.db"]);
        let load = cluster.load(Request::per_second(50)).start().await.unwrap();
        load.steady(Duration::from_secs(1)).await.unwrap();
        let fault = cluster.kill("db.n1".parse().unwrap()).await.unwrap();
        assert!(
            TcpStream::connect(cluster.addresses("n1.db")[0])
                .and_then(|mut it| it.read(&mut [0]))
                .unwrap_or(0)
                == 0
        );
        fault.heal().await.unwrap();
        load.finish().await.unwrap();
    });
}
