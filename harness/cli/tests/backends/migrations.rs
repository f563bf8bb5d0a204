//! Hooks and admin operations on a system of kind command, with HTTP servers that depend on their hooks.

use std::{fs, path::Path, time::Duration};

use firedrill::{
    backend::{ExecSpec, NodeSignal, NodeSpec},
    drill::{Request, Traffic as _},
};
use serde_json::{Value, json};

use crate::{
    common::{Bench, assert_output, conclusive, poll_until, processes_of, text},
    roles::ROLE,
};

/// Serves HTTP if `init` has run: 200, or the status in `STATUS`. Exits once the file `removed` appears.
pub(super) fn serve(address: &str) {
    assert!(Path::new("initialised").exists(), "`init` has not run");
    let status = std::env::var("STATUS").unwrap_or_else(|_| "200".to_owned());
    std::thread::spawn(|| {
        if poll_until(|| Path::new("removed").exists()) {
            std::process::exit(0);
        }
    });
    crate::http::respond(address, &status);
}

fn sh(script: &str) -> Value {
    json!(["sh", "-c", script])
}

/// Returns a scenario of three nodes and a spare. `system` adds keys to its system.
fn scenario(system: Value, steps: Value) -> String {
    let mut scenario = json!({
        "version": 2,
        "name": "migrations",
        "description": "Admin operations on HTTP servers.",
        "system": {
            "kind": "command",
            "nodes": 3,
            "spares": 1,
            "command": [std::env::current_exe().unwrap()],
            "env": { ROLE: "member {listen:client}" },
            // It fails if the node still has its data.
            "init": sh("mkdir initialised"),
            "ready": { "tcp": "client" },
            "client": "http",
        },
        "load": [Request::per_second(60).header("X-Token", "test").entry()],
        "steady_state": { "for": "1s", "timeout": "30s", "require": ["request.success >= 99%", "request.p99 < 1s"] },
        "steps": steps,
        "settle": { "stable_for": "1s", "timeout": "4s" },
        "validity": { "lag_p99": "250ms" },
    });
    for (key, value) in system.as_object().unwrap() {
        scenario["system"][key] = value.clone();
    }
    format!("{scenario:#}")
}

fn log(bench: &Bench, name: &str) -> String {
    fs::read_to_string(bench.path(&format!("out/logs/main/{name}.log"))).unwrap_or_default()
}

/// Returns the phases of each operation, joined by commas.
pub(super) fn phases(run: &Value) -> Vec<String> {
    let names = |operation: &Value| {
        let phases = operation["phases"].as_array().unwrap().iter();
        Vec::from_iter(phases.map(|phase| phase["name"].as_str().unwrap())).join(", ")
    };
    run["operations"].as_array().unwrap().iter().map(names).collect()
}

pub(super) async fn commands_report_failure_and_leave_no_process(bench: &crate::Bench) {
    let node = bench.node("n1", "relay").await;
    let exec = async |script: String, timeout| {
        let process = NodeSpec {
            program: "/bin/bash".into(),
            args: vec!["-c".to_owned(), script],
            ..node.clone()
        };
        let name = "exec";
        bench
            .backend
            .commands()
            .unwrap()
            .exec(&ExecSpec { name, process, timeout })
            .await
    };
    fs::create_dir_all(&node.dir).unwrap();
    bench.backend.start(&node).await.unwrap();
    let (address, dir) = (node.listens[1], node.dir.display());
    let daemon = format!("setsid bash -c 'sleep 600; :' {dir} __node &");
    let dial = format!("exec 3<>/dev/tcp/{}/{}", address.ip(), address.port());
    let script = format!("{daemon} {dial} && echo ping >&3 && head -1 <&3 | tee data");
    assert_eq!(exec(script, crate::TIMEOUT).await.unwrap(), "ping\n");
    // Docker does not keep the order between a container's two output streams.
    let failed = exec("seq 50 >&2; echo sorry >&2; exit 7".to_owned(), crate::TIMEOUT).await;
    let failed = failed.unwrap_err().to_string();
    assert!(
        failed.contains("exit 7") && failed.contains("sorry") && !failed.contains("\n1\n"),
        "{failed}"
    );
    let slow = exec(format!("{daemon} sleep 600"), Duration::from_millis(500)).await;
    assert!(slow.unwrap_err().to_string().contains("did not finish within 0.5 s"));
    assert_eq!(processes_of(&node.dir), [0; 0]);

    assert!(
        bench.backend.commands().unwrap().erase(&node).await.is_err(),
        "the node is running"
    );
    assert!(node.dir.join("data").exists());
    let outside = bench.dir.path().join("outside");
    fs::create_dir_all(outside.join("kept")).unwrap();
    std::os::unix::fs::symlink(&outside, node.dir.join("link")).unwrap();
    bench
        .backend
        .signal(std::slice::from_ref(&node.name), NodeSignal::Kill)
        .await
        .unwrap();
    bench.backend.commands().unwrap().erase(&node).await.unwrap();
    assert!(fs::read_dir(&node.dir).unwrap().next().is_none() && outside.join("kept").exists());
}

pub(super) fn nodes_are_added_removed_and_restarted() {
    let system = json!({
        "roles": { "first": { "nodes": ["n1"], "env": { "GREETING": "hello" } } },
        "peers": "{name}",
        "setup": sh("echo $GREETING {peers}"),
        "operations": {
            "add_member": sh("echo TOKEN=\\\"{target.name}-via-{name}\\\""),
            "join_env": { "JOINED": "{printed:TOKEN} with {peers}" },
            "after_join": sh("echo $JOINED"),
            "remove_member": sh("touch {target.dir}/removed; sleep 0.3"),
        },
    });
    let steps = json!([
        { "at": "0s", "add_nodes": { "nodes": ["n4"] } },
        { "when": { "event": "steady", "timeout": "30s" }, "remove_nodes": { "nodes": ["n1"] } },
        { "when": { "event": "steady", "timeout": "30s" }, "rolling_restart": { "batch": "100%", "gate": "none", "throttle": { "pause": "500ms" } } },
        { "when": { "event": "steady", "timeout": "30s" }, "exec": { "on": "all", "command": sh("echo {n2.name}") } },
    ]);
    let (bench, output) = conclusive(|bench| bench.run(&scenario(system.clone(), steps.clone())));
    assert_output(
        &output,
        0,
        &["warning: 2-remove_nodes: the removal of n1 is unconfirmed"],
    );
    for unexpected in ["did not settle", "unspecified"] {
        assert!(!text(&output).contains(unexpected), "{}", text(&output));
    }
    let run = bench.run_json();
    assert_eq!(
        phases(&run),
        [
            "add_member n4, init n4, start n4, after_join n4",
            "remove_member n1, stop n1",
            "stop n2, start n2, pause, stop n3, start n3, pause, stop n4, start n4",
            "exec n2, exec n3, exec n4",
        ]
    );
    assert_eq!([0, 3].map(|n| &run["nodes"][n]["state"]), ["removed", "serving"]);
    assert_eq!(log(&bench, "n1.setup"), "hello n1,n2,n3\n");
    assert_eq!(log(&bench, "n4.after_join"), "n4-via-n1 with n1,n2,n3,n4\n");
    assert_eq!(log(&bench, "n4.exec"), "n2\n");
}

pub(super) fn new_node_that_never_serves_fails_the_run() {
    let system = json!({ "operations": { "remove_member": [], "join_env": { "STATUS": "503" } } });
    let steps = json!([
        { "at": "0s", "kill": { "node": "n2" } },
        { "at": "500ms", "replace_node": { "on": { "node": "n2" }, "with": "n4" } },
    ]);
    let (_, output) = conclusive(|bench| bench.run(&scenario(system.clone(), steps.clone())));
    assert_output(
        &output,
        7,
        &["n4 was added, but failed", "n2: removed, so it stays down"],
    );
}

pub(super) fn replacement_that_keeps_its_data_is_inconclusive() {
    let steps = json!([{ "at": "0s", "replace_node": { "on": { "node": "n2" } } }]);
    let program = std::env::current_exe().unwrap();
    let writing_to = |file: &str| {
        let command = json!(["sh", "-c", format!("exec \"$0\" 5>>{file}"), program]);
        scenario(
            json!({ "command": command, "operations": { "remove_member": ["sleep", "1"] } }),
            steps.clone(),
        )
    };
    assert_output(&conclusive(|bench| bench.run(&writing_to("{dir}/data"))).1, 0, &[]);
    let output = Bench::new().run(&writing_to("{dir}.data"));
    assert_output(&output, 5, &["n2.data, which was not erased"]);
}

pub(super) fn health_gate_rolls_back_a_bad_release() {
    let system = json!({ "releases": { "bad": { "env": { "STATUS": "503" } } } });
    // Clients avoid a single bad node, so only a batch of all nodes shows in the success rate.
    let gate = json!({ "health": { "require": ["request.success >= 95%"], "for": "1s", "timeout": "2s" } });
    let upgrade =
        json!({ "to": "bad", "batch": "100%", "gate": gate, "on_failure": "rollback", "expect_outcome": "aborted" });
    let yaml = scenario(system, json!([{ "at": "0s", "upgrade": upgrade }]));
    let (bench, output) = conclusive(|bench| bench.run(&yaml));
    assert_output(&output, 0, &[]);
    let run = bench.run_json();
    let reason = run["operations"][0]["reason"].as_str().unwrap();
    assert!(
        reason.contains("health gate failed") && reason.contains("n1 was started on release initial"),
        "{reason}"
    );
    assert_eq!(run["nodes"].as_array().unwrap().len(), 3, "the spare gets no requests");
}

pub(super) fn failing_command_makes_the_run_inconclusive() {
    let fails = sh("echo no such luck; exit 9");
    let exec = |command: &Value| json!([{ "at": "0s", "exec": { "on": { "node": "n2" }, "command": command } }]);
    for (system, name) in [
        (
            json!({ "roles": { "odd": { "nodes": ["n3"], "init": fails } } }),
            "`init` on n3",
        ),
        (json!({ "setup": fails }), "`setup` on n1"),
        (json!({}), "`exec` on n2"),
    ] {
        let output = Bench::new().run(&scenario(system, exec(&fails)));
        assert_output(&output, 5, &[&format!("{name} failed with exit 9"), "no such luck"]);
    }
}

pub(super) fn missing_program_or_operation_is_refused() {
    let absent = json!(["absent-program"]);
    let step = |kind: &str, settings| json!([{ "at": "0s", kind: settings }]);
    let add = || step("add_nodes", json!({ "nodes": ["n4"] }));
    let on_n1 = || json!({ "on": { "node": "n1" } });
    for (system, steps, expected) in [
        (
            json!({ "roles": { "a": { "nodes": ["n4"], "command": absent } } }),
            add(),
            "`absent-program`",
        ),
        (json!({ "setup": absent }), add(), "`absent-program`"),
        (
            json!({ "releases": { "b": { "program": absent[0] } } }),
            add(),
            "`absent-program`",
        ),
        (
            json!({ "operations": { "add_member": absent } }),
            add(),
            "`absent-program`",
        ),
        (
            json!({}),
            step("exec", json!({ "on": "all", "command": absent })),
            "`absent-program`",
        ),
        (
            json!({ "releases": { "b": { "image": "b" } } }),
            add(),
            "release `b` is an image",
        ),
        (json!({}), step("replace_node", on_n1()), "`operations.remove_member`"),
        (json!({}), step("wipe", on_n1()), "use `replace_node`"),
    ] {
        assert_output(&Bench::new().run(&scenario(system, steps)), 4, &[expected]);
    }
}
