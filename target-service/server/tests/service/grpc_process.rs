//! Tests the output, shutdown and exit codes of the node process.

use std::{fs, io::Read as _, net::TcpListener, process::Command};

use nix::sys::signal::Signal;

use crate::program::{PROGRAM, Running, client_of, config, expect_exit, free_address};

#[tokio::test]
async fn prints_ready_logs_json_lines_and_stops_on_sigterm() {
    let (dir, client) = (tempfile::tempdir().unwrap(), free_address());
    let mut command = Command::new(PROGRAM);
    command.args(["--config", &config(dir.path(), &client), "--bootstrap"]);
    let mut node = Running::start(command.env("LOG_FORMAT", "json"));
    let (line, start) = (node.line(), format!("ready client={client} peer=127.0.0.1:"));
    assert!(line.starts_with(&start) && line.ends_with(" node=1\n"), "{line:?}");
    let status = client_of(client).status(1).await.unwrap();
    assert_eq!((status.node, status.zone.as_str(), status.shards.len()), (1, "a", 2));

    let log = node.stop();
    assert!(!log.is_empty(), "expected log output");
    for line in log.lines() {
        let event: serde_json::Value = serde_json::from_str(line).expect(line);
        for key in ["timestamp", "level", "target", "fields"] {
            assert!(!event[key].is_null(), "no {key}: {line}");
        }
    }
    let (code, log) = Running::start(command.env("LOG_FORMAT", "yaml")).end();
    assert_eq!(code, Some(2));
    assert!(log.contains("LOG_FORMAT=yaml") && log.contains("`json`"), "{log}");
}

#[test]
fn invalid_config_exits_2_and_names_the_cause() {
    let dir = tempfile::tempdir().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let file = config(dir.path(), &address);
    expect_exit(&["--config", &file], 2, &["client_listen", &address]);

    let absent = dir.path().join("absent.toml");
    expect_exit(&["--config", absent.to_str().unwrap()], 2, &["absent.toml"]);

    expect_exit(
        &["--config", &file, "--die-with-parent", "1"],
        2,
        &["--die-with-parent 1"],
    );
}

#[test]
fn empty_data_directory_requires_bootstrap() {
    let dir = tempfile::tempdir().unwrap();
    let file = config(dir.path(), &free_address());
    let assert_starts = |extra_args: &[&str]| drop(Running::node(&file, extra_args).stop());
    let assert_refuses_to_start = || {
        expect_exit(&["--config", &file], 70, &["is an initial member", "--bootstrap"]);
    };
    assert_refuses_to_start();
    // A permit file is equivalent to `--bootstrap` and is consumed on use.
    let permit = dir.path().join("permit");
    fs::write(&permit, "").unwrap();
    let text = fs::read_to_string(&file).unwrap();
    fs::write(&file, format!("bootstrap_permit = {permit:?}\n{text}")).unwrap();
    assert_starts(&[]);
    assert!(!permit.exists());
    assert_starts(&[]);
    fs::remove_dir_all(dir.path().join("data")).unwrap();
    assert_refuses_to_start();
    assert_starts(&["--bootstrap"]);
}

#[test]
fn unusable_data_directory_exits_70() {
    let dir = tempfile::tempdir().unwrap();
    let file = config(dir.path(), &free_address());
    fs::write(dir.path().join("data"), "no directory").unwrap();
    expect_exit(&["--config", &file], 70, &["data"]);
}

#[cfg(target_os = "linux")]
#[test]
fn exits_when_parent_dies() {
    let dir = tempfile::tempdir().unwrap();
    let file = config(dir.path(), &free_address());
    let script = "\"$0\" --config \"$1\" --bootstrap --die-with-parent $$ & wait";
    let mut parent = Running::start(Command::new("sh").args(["-c", script, PROGRAM, &file]));
    assert!(parent.line().starts_with("ready "), "the node did not become ready");
    parent.signal(Signal::SIGKILL);
    // The node's exit closes the inherited pipe. If it survived, this read would block until the test times out.
    let mut rest = String::new();
    parent.0.stdout.take().unwrap().read_to_string(&mut rest).unwrap();
    assert_eq!(rest, "");
}

#[test]
fn usage_errors_exit_2_and_an_unreachable_node_69() {
    expect_exit(&[], 2, &["Usage"]);
    expect_exit(&["status"], 2, &["--addr"]);
    expect_exit(&["status", "--addr", "127.0.0.1:1"], 69, &["127.0.0.1:1"]);
}
