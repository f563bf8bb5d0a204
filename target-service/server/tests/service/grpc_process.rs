//! Tests the output, shutdown and exit codes of the node process.

use std::{fs, io::Read as _, net::TcpListener, path::Path, process::Command};

use nix::sys::signal::{Signal, kill};
use target_service::client::{ChannelOptions, Channels, Client};

use crate::program::{PROGRAM, Running, free_address};

/// Writes the config of a single-node cluster and returns its path.
fn config(dir: &Path, client: &str) -> String {
    let peer = free_address();
    let file = dir.join("node.toml");
    let data = dir.join("data");
    let text = format!(
        "node = 1\nzone = \"a\"\nclient_listen = {client:?}\npeer_listen = {peer:?}\ndata_dir = {data:?}\nshards = 2\n\
         [peers]\n1 = {peer:?}\n"
    );
    fs::write(&file, text).unwrap();
    file.to_str().unwrap().to_owned()
}

/// Runs the executable, and asserts its exit code and that its log contains all of `expected`.
#[track_caller]
fn expect_exit(args: &[&str], code: i32, expected: &[&str]) {
    let (actual, log) = Running::start(Command::new(PROGRAM).args(args)).end();
    assert_eq!(actual, Some(code), "{log}");
    assert!(expected.iter().all(|it| log.contains(it)), "{log}");
}

#[test]
fn prints_ready_and_stops_on_sigterm() {
    let dir = tempfile::tempdir().unwrap();
    let client = free_address();
    let file = config(dir.path(), &client);
    let mut node = Running::start(Command::new(PROGRAM).args(["--config", &file, "--bootstrap"]));
    let line = node.line();
    assert!(
        line.starts_with(&format!("ready client={client} peer=127.0.0.1:")),
        "{line:?}"
    );
    assert!(line.ends_with(" node=1\n"), "{line:?}");

    let runtime = tokio::runtime::Runtime::new().unwrap();
    let status = runtime.block_on(async {
        let channels = Channels::new([(1, client)].into(), ChannelOptions::default());
        Client::new(channels)
            .with_timeout(std::time::Duration::from_secs(30))
            .status(1)
            .await
            .unwrap()
    });
    assert_eq!((status.node, status.zone.as_str(), status.shards.len()), (1, "a", 2));

    kill(node.pid(), Signal::SIGTERM).unwrap();
    let (code, log_output) = node.end();
    assert_eq!(code, Some(0), "{log_output}");
}

#[test]
fn log_format_json_emits_json_lines() {
    let dir = tempfile::tempdir().unwrap();
    let file = config(dir.path(), &free_address());
    let start = |format: &str| {
        Running::start(
            Command::new(PROGRAM)
                .args(["--config", &file, "--bootstrap"])
                .env("LOG_FORMAT", format),
        )
    };
    let mut node = start("json");
    assert!(node.line().starts_with("ready "));
    kill(node.pid(), Signal::SIGTERM).unwrap();
    let (code, log_output) = node.end();
    assert_eq!(code, Some(0), "{log_output}");
    assert!(!log_output.is_empty(), "expected log output");
    for line in log_output.lines() {
        let event: serde_json::Value = serde_json::from_str(line).unwrap_or_else(|e| panic!("{e}: {line}"));
        for key in ["timestamp", "level", "target", "fields"] {
            assert!(!event[key].is_null(), "no {key}: {line}");
        }
    }
    let (code, log_output) = start("yaml").end();
    assert_eq!(code, Some(2));
    assert!(
        log_output.contains("LOG_FORMAT=yaml") && log_output.contains("`json`"),
        "{log_output}"
    );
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
    let assert_starts = |extra_args: &[&str]| {
        let mut node = Running::start(Command::new(PROGRAM).args(["--config", &file]).args(extra_args));
        assert!(node.line().starts_with("ready "), "the node did not become ready");
        kill(node.pid(), Signal::SIGTERM).unwrap();
        assert_eq!(node.end().0, Some(0));
    };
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
    kill(parent.pid(), Signal::SIGKILL).unwrap();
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
