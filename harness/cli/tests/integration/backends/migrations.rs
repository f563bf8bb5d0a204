//! Hooks and admin operations on a system of kind command, with HTTP servers that depend on their hooks.

use std::{fs, path::Path, time::Duration};

use firedrill::backend::{ExecSpec, NodeSignal, NodeSpec};
use serde_json::{Value, json};

use super::{
    cli::{Run, Scenario, poll_until, processes_of},
    rig::{Rig, TIMEOUT},
    roles::program,
};

/// Serves HTTP if `init` has run. Exits once the file `removed` appears.
pub(super) fn serve(address: &str) {
    assert!(Path::new("initialised").exists(), "`init` has not run");
    std::thread::spawn(|| {
        poll_until(|| Path::new("removed").exists());
        std::process::exit(0);
    });
    super::http::serve(address);
}

fn sh(script: &str) -> Value {
    json!(["sh", "-c", script])
}

/// Returns a scenario of three nodes and a spare. `system` adds keys to its system.
fn scenario(system: Value, steps: Value) -> Scenario {
    let scenario = Scenario::new(steps).role("member {listen:client}");
    // `init` fails if the node still has its data.
    let common = json!({ "system": { "spares": 1, "init": sh("mkdir initialised") }, "settle": { "timeout": "4s" } });
    scenario.with(common).system(system)
}

/// Returns the phases of each operation, joined by commas.
pub(super) fn phases(run: &Run) -> Vec<String> {
    let names = |operation: &Value| {
        let phases = operation["phases"].as_array().unwrap().iter();
        Vec::from_iter(phases.map(|phase| phase["name"].as_str().unwrap())).join(", ")
    };
    run.json["operations"].as_array().unwrap().iter().map(names).collect()
}

pub(super) async fn commands_report_failure_and_leave_no_process(backend: &str) {
    let rig = Rig::on(backend).await;
    let (node, commands) = (rig.node("n1", "relay").await, rig.backend.commands().unwrap());
    let exec = async |script: String, timeout| {
        let process = NodeSpec {
            program: "/bin/bash".into(),
            args: vec!["-c".to_owned(), script],
            ..node.clone()
        };
        let name = "exec";
        commands.exec(&ExecSpec { name, process, timeout }).await
    };
    fs::create_dir_all(&node.dir).unwrap();
    rig.start(&node).await;
    let (address, dir) = (node.listens[1], node.dir.display());
    let daemon = format!("setsid bash -c 'sleep 600; :' {dir} __node &");
    let dial = format!("exec 3<>/dev/tcp/{}/{}", address.ip(), address.port());
    let script = format!("{daemon} {dial} && echo ping >&3 && head -1 <&3 | tee data");
    assert_eq!(exec(script, TIMEOUT).await.unwrap(), "ping\n");
    // Docker does not keep the order between a container's two output streams.
    let failed = exec("seq 50 >&2; echo sorry >&2; exit 7".to_owned(), TIMEOUT).await;
    let failed = failed.unwrap_err().to_string();
    assert!(
        failed.contains("exit 7") && failed.contains("sorry") && !failed.contains("\n1\n"),
        "{failed}"
    );
    let slow = exec(format!("{daemon} sleep 600"), Duration::from_millis(500)).await;
    assert!(slow.unwrap_err().to_string().contains("did not finish within 0.5 s"));
    assert_eq!(processes_of(&node.dir), [0; 0]);

    assert!(commands.erase(&node).await.is_err(), "the node is running");
    assert!(node.dir.join("data").exists());
    let outside = rig.dir.join("outside");
    fs::create_dir_all(outside.join("kept")).unwrap();
    std::os::unix::fs::symlink(&outside, node.dir.join("link")).unwrap();
    rig.signal("n1", NodeSignal::Kill).await;
    commands.erase(&node).await.unwrap();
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
    let run = scenario(system, steps).expect(0, &["warning: 2-remove_nodes: the removal of n1 is unconfirmed"]);
    for unexpected in ["did not settle", "unspecified"] {
        assert!(!run.text.contains(unexpected), "{}", run.text);
    }
    assert_eq!(
        phases(&run),
        [
            "add_member n4, init n4, start n4, after_join n4",
            "remove_member n1, stop n1",
            "stop n2, start n2, pause, stop n3, start n3, pause, stop n4, start n4",
            "exec n2, exec n3, exec n4",
        ]
    );
    assert_eq!([0, 3].map(|n| &run.json["nodes"][n]["state"]), ["removed", "serving"]);
    assert_eq!(run.log("n1.setup"), "hello n1,n2,n3\n");
    assert_eq!(run.log("n4.after_join"), "n4-via-n1 with n1,n2,n3,n4\n");
    assert_eq!(run.log("n4.exec"), "n2\n");
}

pub(super) fn new_node_that_never_serves_fails_the_run() {
    let system = json!({ "operations": { "remove_member": [], "join_env": { "STATUS": "503" } } });
    let steps = json!([
        { "at": "0s", "kill": { "node": "n2" } },
        { "at": "500ms", "replace_node": { "on": { "node": "n2" }, "with": "n4" } },
    ]);
    scenario(system, steps).expect(7, &["n4 was added, but failed", "n2: removed, so it stays down"]);
}

pub(super) fn replacement_that_keeps_its_data_is_inconclusive() {
    let steps = json!([{ "at": "0s", "replace_node": { "on": { "node": "n2" } } }]);
    for (file, code, expected) in [
        ("{dir}/data", 0, ""),
        ("{dir}.data", 5, "n2.data, which was not erased"),
    ] {
        let command = json!(["sh", "-c", format!("exec \"$0\" 5>>{file}"), program()]);
        let system = json!({ "command": command, "operations": { "remove_member": ["sleep", "1"] } });
        scenario(system, steps.clone()).expect(code, &[expected]);
    }
}

pub(super) fn health_gate_rolls_back_a_bad_release() {
    let system = json!({ "releases": { "bad": { "env": { "STATUS": "503" } } } });
    // Clients avoid a single bad node, so only a batch of all nodes shows in the success rate.
    let gate = json!({ "health": { "require": ["request.success >= 95%"], "for": "1s", "timeout": "2s" } });
    let upgrade =
        json!({ "to": "bad", "batch": "100%", "gate": gate, "on_failure": "rollback", "expect_outcome": "aborted" });
    let run = scenario(system, json!([{ "at": "0s", "upgrade": upgrade }]))
        .expect(0, &[])
        .json;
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
        scenario(system, exec(&fails)).expect(5, &[&format!("{name} failed with exit 9"), "no such luck"]);
    }
}

pub(super) fn missing_program_or_operation_is_refused() {
    let absent = json!(["absent-program"]);
    let step = |kind: &str, settings| json!([{ "at": "0s", kind: settings }]);
    let add = || step("add_nodes", json!({ "nodes": ["n4"] }));
    let on_n1 = || json!({ "on": { "node": "n1" } });
    for system in [
        json!({ "roles": { "a": { "nodes": ["n4"], "command": absent } } }),
        json!({ "setup": absent }),
        json!({ "releases": { "b": { "program": absent[0] } } }),
        json!({ "operations": { "add_member": absent } }),
    ] {
        scenario(system, add()).expect(4, &["`absent-program`"]);
    }
    scenario(json!({ "releases": { "b": { "image": "b" } } }), add()).expect(4, &["release `b` is an image"]);
    for (kind, settings, expected) in [
        ("exec", json!({ "on": "all", "command": absent }), "`absent-program`"),
        ("replace_node", on_n1(), "`operations.remove_member`"),
        ("wipe", on_n1(), "use `replace_node`"),
    ] {
        scenario(json!({}), step(kind, settings)).expect(4, &[expected]);
    }
}
