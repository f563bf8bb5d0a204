//! Node tests for every backend: start, freeze, resume, kill, restart and resource limits.

use std::assert_matches;

use firedrill::{
    backend::{BackendError, Capability, NodeLimits, NodeSignal},
    history::ProcessChange,
};
use nix::sys::signal::Signal;

use super::{
    cli::signal,
    rig::{Rig, next_exit, with_timeout},
};

/// Low limits that still let a node start.
pub(super) const LOW_LIMITS: NodeLimits = NodeLimits {
    cpu_percent: Some(20),
    memory_bytes: Some(256 << 20),
};

fn assert_resource_attributes(pid: u32) {
    let environment = std::fs::read_to_string(format!("/proc/{pid}/environ")).unwrap();
    let mut variables = environment.split('\0');
    let attributes = variables.find_map(|it| it.strip_prefix("OTEL_RESOURCE_ATTRIBUTES="));
    let attributes: Vec<&str> = attributes.unwrap().split(',').collect();
    assert_matches!(attributes[..],
            ["firedrill.system=mine", "service.instance.id=n1", run, "firedrill.scenario=test"]
                if run.starts_with("firedrill.run.id="));
}

pub(super) async fn node_starts_freezes_resumes_dies_and_restarts(backend: &str) {
    let rig = Rig::on(backend).await;
    let (backend, n1) = (&rig.backend, ["n1".to_owned()]);
    let mut events = backend.process_events();
    let mut spec = rig.node("n1", "relay").await;
    for (name, value) in [
        ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://collector:4317"),
        ("OTEL_SDK_DISABLED", "false"),
        ("OTEL_RESOURCE_ATTRIBUTES", "firedrill.system=mine"),
    ] {
        spec.env.insert(name.to_owned(), value.to_owned());
    }
    let started = backend.start(&spec).await.unwrap();
    assert_resource_attributes(started.pid);
    assert_eq!(started.line.as_deref(), Some("ready"));
    assert!(started.ready >= started.at);
    assert_eq!(Vec::from_iter(backend.running()), n1);
    let twice = backend.start(&spec).await;
    assert_matches!(twice, Err(BackendError::AlreadyRunning(_)));

    for _ in 0..2 {
        // Freezing is idempotent.
        let frozen = rig.signal("n1", NodeSignal::Stop).await;
        assert!(frozen.effective >= frozen.sent, "{frozen:?}");
    }
    rig.signal("n1", NodeSignal::Cont).await;
    rig.signal("n1", NodeSignal::Stop).await;
    // A frozen node can be killed.
    let dead = rig.signal("n1", NodeSignal::Kill).await.text;
    assert!(dead.contains("signal 9") && dead.contains("refuses"), "{dead}");
    let gone = backend.signal(&n1, NodeSignal::Kill).await;
    let is_gone = matches!(&gone, Err(BackendError::NotRunning { how, .. }) if how == "signal 9");
    assert!(is_gone, "{gone:?}");

    // It restarts at the same addresses.
    rig.start(&spec).await;
    let connected = with_timeout(tokio::net::TcpStream::connect(spec.listens[0])).await;
    connected.unwrap();
    let report = backend.tear_down().await.unwrap();
    assert_eq!((report.stopped, report.left), (n1.to_vec(), vec![]));
    assert_matches!(backend.start(&spec).await, Err(BackendError::Closed));

    let changes = std::iter::from_fn(|| events.try_recv().ok()).map(|event| match event.change {
        ProcessChange::Started => "started",
        ProcessChange::Stopped { .. } => "stopped",
        ProcessChange::Continued => "continued",
        ProcessChange::Ended { asked_for: true, .. } => "ended",
        ProcessChange::Ended { .. } => "crashed",
    });
    let mut changes = Vec::from_iter(changes);
    changes.dedup();
    let expected = "started stopped continued stopped ended started ended";
    assert_eq!(changes.join(" "), expected);
}

pub(super) async fn exits_are_reported_with_their_cause(backend: &str) {
    let rig = Rig::on(backend).await;
    let mut events = rig.backend.process_events();
    let mut spec = rig.node("n1", "relay").await;
    signal(rig.start(&spec).await, Signal::SIGKILL);
    assert_eq!(next_exit(&mut events).await, ("signal 9".to_owned(), false));

    rig.start(&spec).await;
    rig.signal("n1", NodeSignal::Term).await;
    assert_eq!(next_exit(&mut events).await, ("signal 15".to_owned(), true));

    let error = rig.backend.start(&rig.node("n2", "early").await).await.unwrap_err();
    let BackendError::NotReady { why, log, .. } = &error else {
        panic!("{error}")
    };
    assert!(why.contains("exit 3") && log.contains("no such luck"), "{error}");
    assert!(rig.backend.running().is_empty());

    spec.program = "/no/such/program".into();
    let error = rig.backend.start(&spec).await.unwrap_err();
    assert!(error.to_string().contains("/no/such/program"), "{error}");
}

pub(super) async fn multi_node_kill_is_all_or_nothing(backend: &str) {
    let (rig, names) = (Rig::on(backend).await, ["n1", "n2"].map(str::to_owned));
    for name in &names {
        rig.relay(name).await;
    }
    let with_unknown = ["n1", "n9"].map(str::to_owned);
    let error = rig.backend.signal(&with_unknown, NodeSignal::Kill).await.unwrap_err();
    assert_matches!(error, BackendError::UnknownNode(name) if name == "n9");
    assert_eq!(rig.backend.running().len(), 2);

    let all = rig.backend.signal(&names, NodeSignal::PowerLoss).await.unwrap();
    let sent = Vec::from_iter(all.iter().map(|it| (it.node.as_str(), it.sent)));
    assert_eq!(sent, [("n1", all[0].sent), ("n2", all[0].sent)]);
    assert!(rig.backend.running().is_empty());
}

pub(super) async fn teardown_kills_node_that_ignores_sigterm(backend: &str) {
    let rig = Rig::on(backend).await;
    rig.start(&rig.node("n1", "stubborn").await).await;
    let report = rig.backend.tear_down().await.unwrap();
    assert_eq!((report.killed, report.left), (vec!["n1".to_owned()], vec![]));
    assert!(rig.backend.running().is_empty());
}

pub(super) async fn teardown_stops_starting_node(backend: &str) {
    let rig = Rig::on(backend).await;
    let spec = rig.node("n1", "relay").await;
    let (started, report) = tokio::join!(rig.backend.start(&spec), rig.backend.tear_down());
    assert_eq!(report.unwrap().left, [""; 0]);
    assert!(started.is_err(), "{started:?}");
    assert!(rig.backend.running().is_empty());
}

pub(super) async fn limits_are_enforced_or_rejected(backend: &str) {
    let rig = Rig::on(backend).await;
    let declared = firedrill::backend::find(backend).unwrap().capabilities;
    let refusal = rig.backend.resource_limits().err();
    assert_eq!(declared.contains(&Capability::LIMITS), refusal.is_none());
    if let Some(refusal) = refusal {
        return assert!(refusal.to_string().contains(backend), "{refusal}");
    }
    let spec = rig.relay("n1").await;
    let limited = rig.limit("n1", LOW_LIMITS).await;
    assert!(limited.contains("20% of a CPU and 256 MiB"), "{limited}");
    // The limits persist across a restart.
    rig.signal("n1", NodeSignal::Kill).await;
    rig.start(&spec).await;
    assert_eq!(rig.limit("n1", LOW_LIMITS).await, limited);
    let free = rig.limit("n1", NodeLimits::default()).await;
    assert!(free.contains("unlimited memory"), "{free}");
}

#[cfg(feature = "docker")]
pub(super) async fn limit_set_during_start_takes_effect() {
    let rig = Rig::on("docker").await;
    let spec = rig.node("n1", "relay").await;
    // The start is polled first, so it is waiting for its container when the limit changes.
    let (_, changed) = tokio::join!(biased; rig.start(&spec), rig.limit("n1", LOW_LIMITS));
    assert!(changed.contains("it is still starting"), "{changed}");
    // Repeating the limit changes nothing and only verifies it in the cgroup.
    rig.limit("n1", LOW_LIMITS).await;
}
