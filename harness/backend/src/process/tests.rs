//! Tests of the process backend with real processes, cross-checked against the kernel.

use std::{assert_matches, path::Path, process::Stdio};

use firedrill_core::{base::RunClock, history::ProcessChange};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use super::{
    ProcessBackend,
    testing::{TIMEOUT, backend, node, ports, with_timeout},
};
use crate::{
    Backend as _, BackendError, LinkId, NodeSignal, disk,
    journal::{self, StateDir},
    procfs::{self, ProcessId},
    sweep,
};

fn names(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

/// Starts a backend, and returns it with a node in `role` that has a port but is not started.
async fn with_node(role: &str) -> (tempfile::TempDir, ProcessBackend, crate::NodeSpec) {
    let dir = tempfile::tempdir().unwrap();
    let backend = backend(dir.path(), "run").await;
    let spec = node("n1", role, ports(&backend, 1).await[0], dir.path());
    (dir, backend, spec)
}

async fn wait_for_exit(process: ProcessId) {
    let clock = RunClock::start();
    with_timeout(async {
        while process.is_alive() {
            clock.sleep(std::time::Duration::from_millis(2)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn node_starts_freezes_resumes_dies_and_restarts() {
    let (dir, backend, spec) = with_node("echo").await;
    let mut events = backend.process_events();
    let started = backend.start(&spec).await.unwrap();
    assert_eq!(started.line.as_deref(), Some(&*format!("ready {}", started.pid)));
    assert!(started.ready >= started.at);
    assert_eq!(procfs::marker_of(started.pid).as_deref(), Some(backend.run()));
    assert_matches!(backend.start(&spec).await, Err(BackendError::AlreadyRunning(_)));

    let n1 = names(&["n1"]);
    let frozen = backend.signal(&n1, NodeSignal::Stop).await.unwrap().remove(0);
    assert!(
        frozen.effective >= frozen.sent && frozen.text.contains("state T"),
        "{frozen:?}"
    );
    assert!(procfs::thread_states(started.pid).chars().all(|state| state == 'T'));
    backend
        .signal(&n1, NodeSignal::Stop)
        .await
        .expect("freezing is idempotent");
    backend.signal(&n1, NodeSignal::Cont).await.unwrap();
    assert!(!procfs::thread_states(started.pid).contains('T'));

    backend.signal(&n1, NodeSignal::Stop).await.unwrap();
    let dead = backend.signal(&n1, NodeSignal::Kill).await.unwrap().remove(0);
    assert!(
        dead.text.contains("signal 9") && dead.text.contains("refuses"),
        "{dead:?}"
    );
    assert_matches!(backend.signal(&n1, NodeSignal::Kill).await,
        Err(BackendError::NotRunning { how, .. }) if how == "signal 9");
    let again = backend.start(&spec).await.unwrap();
    assert_ne!(again.pid, started.pid);
    let report = backend.tear_down().await.unwrap();
    assert_eq!((report.stopped, report.left), (n1, vec![]));
    assert!(ProcessId::of(again.pid).is_none());
    assert_matches!(backend.start(&spec).await, Err(BackendError::Closed));

    let mut changes = Vec::new();
    while let Ok(event) = events.try_recv() {
        changes.push(event.change);
    }
    let ended = |how: &str| ProcessChange::Ended {
        how: how.to_owned(),
        asked_for: true,
    };
    assert_eq!(
        changes,
        [
            ProcessChange::Started,
            ProcessChange::Stopped { asked_for: true },
            ProcessChange::Continued,
            ProcessChange::Stopped { asked_for: true },
            ended("signal 9"),
            ProcessChange::Started,
            ended("signal 15")
        ]
    );
    let replay = journal::read(&dir.path().join("undo.journal")).unwrap();
    assert_eq!(replay.outstanding, [], "every start is undone");
}

#[tokio::test]
async fn unrequested_exit_is_flagged() {
    let (_dir, backend, spec) = with_node("echo").await;
    let mut events = backend.process_events();
    let started = backend.start(&spec).await.unwrap();
    let pid = nix::unistd::Pid::from_raw(i32::try_from(started.pid).unwrap());
    nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGKILL).unwrap();
    assert_eq!(events.recv().await.unwrap().change, ProcessChange::Started);
    let event = with_timeout(events.recv()).await.unwrap();
    assert_eq!(
        event.change,
        ProcessChange::Ended {
            how: "signal 9".into(),
            asked_for: false
        }
    );
}

#[tokio::test]
async fn multi_node_kill_is_all_or_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let backend = backend(dir.path(), "r3").await;
    let ports = ports(&backend, 2).await;
    for (name, port) in ["n1", "n2"].iter().zip(&ports) {
        backend.start(&node(name, "echo", *port, dir.path())).await.unwrap();
    }
    let error = backend
        .signal(&names(&["n1", "n9"]), NodeSignal::Kill)
        .await
        .unwrap_err();
    assert_matches!(error, BackendError::UnknownNode(name) if name == "n9");
    let both = backend.signal(&names(&["n1", "n2"]), NodeSignal::Kill).await.unwrap();
    assert_eq!(both[0].sent, both[1].sent);
}

#[tokio::test]
async fn failed_start_leaves_no_process() {
    let dir = tempfile::tempdir().unwrap();
    let backend = backend(dir.path(), "r4").await;
    let error = backend.start(&node("n1", "exit", 0, dir.path())).await.unwrap_err();
    let BackendError::NotReady { why, log, .. } = &error else {
        panic!("{error}")
    };
    assert!(why.contains("exit 3") && log.contains("no such luck"), "{error}");

    let mut silent = node("n2", "silent", 0, dir.path());
    silent.start_timeout = std::time::Duration::from_millis(300);
    let error = backend.start(&silent).await.unwrap_err();
    assert!(
        error.to_string().contains("within 300ms; raise `start_timeout`"),
        "{error}"
    );
    assert_eq!(procfs::marked(backend.run()), []);

    let mut missing = node("n3", "echo", 0, dir.path());
    missing.program = "/no/such/program".into();
    let error = backend.start(&missing).await.unwrap_err();
    assert!(error.to_string().contains("/no/such/program"), "{error}");
    let replay = journal::read(&dir.path().join("undo.journal")).unwrap();
    assert_eq!(replay.outstanding, []);
}

#[tokio::test]
async fn tcp_readiness_waits_for_port() {
    let (_dir, backend, mut spec) = with_node("echo").await;
    spec.ready = crate::Ready::Tcp(spec.listens[0]);
    backend.start(&spec).await.unwrap();
    let link = backend
        .network()
        .unwrap()
        .open_link(LinkId::clients("all", "n1"), spec.listens[0])
        .await
        .unwrap();
    let mut client = TcpStream::connect(link).await.unwrap();
    client.write_all(b"hello").await.unwrap();
    let mut bytes = [0; 5];
    with_timeout(client.read_exact(&mut bytes)).await.unwrap();
    assert_eq!(&bytes, b"hello");
    backend.signal(&names(&["n1"]), NodeSignal::Kill).await.unwrap();
    let after = with_timeout(client.read(&mut bytes)).await;
    assert_matches!(after, Ok(0) | Err(_), "the kill closes the connection through the link");
}

#[tokio::test]
async fn teardown_kills_node_that_ignores_sigterm() {
    let (_dir, backend, mut spec) = with_node("stubborn").await;
    spec.stop.tear_down_timeout = std::time::Duration::from_millis(100);
    let started = backend.start(&spec).await.unwrap();
    let report = backend.tear_down().await.unwrap();
    assert_eq!((report.killed, report.left), (names(&["n1"]), vec![]));
    assert!(ProcessId::of(started.pid).is_none());
    assert_eq!(
        backend.tear_down().await.unwrap(),
        Default::default(),
        "teardown is idempotent"
    );
}

/// Starts a node through a shell wrapper. Returns the shell's pid and the wrapped program's process.
async fn wrapped(backend: &ProcessBackend, work_dir: &Path, role: &str, script: &str) -> (u32, ProcessId) {
    let port = ports(backend, 1).await[0];
    let mut spec = node("n1", role, port, work_dir);
    let program = std::mem::replace(&mut spec.program, "/bin/sh".into());
    let mut args = vec!["-c".to_owned(), script.to_owned(), program.display().to_string()];
    args.append(&mut spec.args);
    spec.args = args;
    let started = backend.start(&spec).await.unwrap();
    let line = started.line.unwrap();
    let program = line.strip_prefix("ready ").unwrap().parse().unwrap();
    assert_ne!(program, started.pid, "the shell must remain as the parent");
    (started.pid, ProcessId::of(program).unwrap())
}

#[tokio::test]
async fn freeze_stops_wrapped_program() {
    let dir = tempfile::tempdir().unwrap();
    let backend = backend(dir.path(), "r9").await;
    let (_, program) = wrapped(&backend, dir.path(), "echo", r#""$0" "$@"; true"#).await;
    let n1 = names(&["n1"]);
    backend.signal(&n1, NodeSignal::Stop).await.unwrap();
    let states = procfs::thread_states(program.pid);
    assert!(
        !states.is_empty() && states.chars().all(|state| state == 'T'),
        "{states}"
    );
    backend.signal(&n1, NodeSignal::Cont).await.unwrap();
    assert!(!procfs::thread_states(program.pid).contains('T'));
    backend.signal(&n1, NodeSignal::Kill).await.unwrap();
    wait_for_exit(program).await;
}

#[tokio::test]
async fn teardown_kills_program_that_outlives_wrapper() {
    let dir = tempfile::tempdir().unwrap();
    let backend = backend(dir.path(), "r10").await;
    let script = r#"trap 'exit 0' TERM; "$0" "$@" & while :; do wait; done"#;
    let (wrapper, program) = wrapped(&backend, dir.path(), "stubborn", script).await;
    let report = backend.tear_down().await.unwrap();
    assert_eq!((report.killed, report.left), (names(&["n1"]), vec![]));
    assert!(ProcessId::of(wrapper).is_none() && !program.is_alive());
}

#[tokio::test]
async fn dropping_backend_kills_nodes() {
    let (_dir, backend, spec) = with_node("echo").await;
    let started = backend.start(&spec).await.unwrap();
    let process = ProcessId::of(started.pid).unwrap();
    drop(backend);
    wait_for_exit(process).await;
}

/// Starts a harness in a child process. Returns it and its nodes' processes, the second of which is frozen.
async fn harness_to_kill(work_dir: &Path) -> (tokio::process::Child, Vec<ProcessId>) {
    let spec = node("harness", "harness", 0, work_dir);
    let mut child = tokio::process::Command::new(&spec.program)
        .args(&spec.args)
        .envs(&spec.env)
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut output = tokio::io::BufReader::new(child.stdout.take().unwrap());
    let mut line = String::new();
    with_timeout(async {
        while !line.starts_with("ready") {
            line.clear();
            let count = tokio::io::AsyncBufReadExt::read_line(&mut output, &mut line)
                .await
                .unwrap();
            assert!(count > 0, "the harness exited early");
        }
    })
    .await;
    let pids = line.split_whitespace().skip(1).map(|pid| pid.parse().unwrap());
    let nodes = pids.map(|pid| ProcessId::of(pid).expect("runs")).collect();
    (child, nodes)
}

#[tokio::test]
async fn killed_harness_kills_nodes_and_sweep_cleans_up() {
    let dir = tempfile::tempdir().unwrap();
    let (mut child, nodes) = harness_to_kill(dir.path()).await;
    let state = StateDir::at(&dir.path().join("state"));
    let run = state.pointers().unwrap()[0].run.clone();
    let clock = RunClock::start();
    let swept = sweep(&state, clock).await.unwrap();
    assert!(
        swept[0].owned && swept[0].killed.is_empty(),
        "a sweep must not touch a live run"
    );
    assert!(nodes.iter().all(|node| node.is_alive()));

    // A process that survives the harness: it has the marker but no parent-death signal.
    let orphan = marked_child(&run);
    // Two processes that must be left alone: one without a marker and one from another run.
    let (foreign, other) = (marked_child(""), marked_child("other-run"));
    child.kill().await.unwrap();
    for node in &nodes {
        wait_for_exit(*node).await;
    }
    let with_disk = disk::available().is_ok();
    assert_eq!(disk::mounted_by(&run).unwrap().len(), usize::from(with_disk));
    let swept = sweep(&state, clock).await.unwrap();
    assert_eq!(swept.len(), 1);
    assert_eq!(swept[0].run, run);
    assert_eq!(swept[0].killed, [orphan.id()]);
    assert!(swept[0].left.is_empty());
    assert!(swept[0].undone.iter().any(|text| text.contains("n2")), "{swept:?}");
    assert_eq!(swept[0].undone.iter().any(|text| text.contains("unmounted")), with_disk);
    assert!(disk::mounted_by(&run).unwrap().is_empty());
    assert_eq!(sweep(&state, clock).await.unwrap(), [], "nothing is left to sweep");
    for mut process in [foreign, other] {
        assert!(
            process.try_wait().unwrap().is_none(),
            "unrelated processes must survive"
        );
        process.kill().unwrap();
        process.wait().unwrap();
    }
    let mut orphan = orphan;
    orphan.wait().unwrap();
}

fn marked_child(run: &str) -> std::process::Child {
    let mut command = std::process::Command::new("sleep");
    command.arg(TIMEOUT.as_secs().to_string()).env_remove(procfs::MARKER);
    if !run.is_empty() {
        command.env(procfs::MARKER, run);
    }
    command.spawn().unwrap()
}
