//! Tests the output, shutdown and exit codes of the gateway, discovery and status page processes.

use std::{fs, path::Path, process::Command};

use crate::program::{PROGRAM, Running};

fn start(dir: &Path, role: &str, text: &str) -> Running {
    let file = dir.join(format!("{role}.toml"));
    fs::write(&file, text).unwrap();
    let mut command = Command::new(PROGRAM);
    command.arg(role).arg("--config").arg(file);
    Running::start(&mut command)
}

const GATEWAY: &str = "name = \"gw\"\nclient_listen = \"127.0.0.1:0\"\npeer_listen = \"127.0.0.1:0\"\n\
                       [nodes]\n1 = \"127.0.0.1:1\"\n";

#[test]
fn each_role_prints_ready_and_stops_on_sigterm() {
    let dir = tempfile::tempdir().unwrap();
    let page = "listen = \"127.0.0.1:0\"\nshards = 1\n[nodes]\n1 = \"127.0.0.1:1\"\n";
    for (role, text, ready) in [
        ("directory", "listen = \"127.0.0.1:0\"\n", "ready listen=127.0.0.1:"),
        ("gateway", GATEWAY, "ready client=127.0.0.1:"),
        ("status-page", page, "ready listen=127.0.0.1:"),
    ] {
        let mut running = start(dir.path(), role, text);
        let line = running.line();
        assert!(line.starts_with(ready), "{role}: {line:?}");
        running.stop();
    }
}

#[test]
fn invalid_config_exits_2_and_names_key_and_file() {
    let dir = tempfile::tempdir().unwrap();
    let page = "listen = \"127.0.0.1:0\"\nshards = 1\nask_ms = 500\nfresh_ms = 600\n[nodes]\n1 = \"127.0.0.1:1\"\n";
    for (role, text, expected) in [
        (
            "gateway",
            GATEWAY.replace("name = \"gw\"", "name = \"\""),
            "name is empty",
        ),
        (
            "gateway",
            GATEWAY.replace("[nodes]\n1 = \"127.0.0.1:1\"\n", "nodes = {}\n"),
            "nodes is empty",
        ),
        ("gateway", format!("health_rule = \"maybe\"\n{GATEWAY}"), "fail_static"),
        ("gateway", format!("probe_ms = 0\n{GATEWAY}"), "probe_ms is 0"),
        (
            "gateway",
            format!("registry = {{ members = 65 }}\n{GATEWAY}"),
            "registry.members is 65",
        ),
        (
            "gateway",
            format!("{GATEWAY}[gateways]\nother = \"127.0.0.1:2\"\n"),
            "does not contain gw",
        ),
        (
            "directory",
            "listen = \"127.0.0.1:0\"\nttl_ms = 0\n".to_owned(),
            "ttl_ms is 0",
        ),
        (
            "directory",
            "listen = \"127.0.0.1:0\"\nnonsense = 1\n".to_owned(),
            "nonsense",
        ),
        ("status-page", page.to_owned(), "fresh_ms is 600"),
        (
            "status-page",
            format!("inject_bug = \"x\"\n{}", page.replace("600", "3000")),
            "supports only false-all-clear",
        ),
    ] {
        let (code, log_output) = start(dir.path(), role, &text).end();
        assert_eq!(code, Some(2), "{role}: {log_output}");
        assert!(
            log_output.contains(expected) && log_output.contains(&format!("{role}.toml")),
            "{role}: {log_output}"
        );
    }
}
