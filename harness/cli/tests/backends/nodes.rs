//! Node tests for every backend: start, freeze, resume, kill, restart and resource limits.

use firedrill::{
    backend::{BackendError, Capability, NodeLimits, NodeSignal},
    history::{ProcessChange, ProcessEvent},
};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use tokio::sync::broadcast::Receiver;

use super::{Bench, with_timeout};

/// Low limits that still let a node start.
const LOW_LIMITS: NodeLimits = NodeLimits {
    cpu_percent: Some(20),
    memory_bytes: Some(256 << 20),
};

pub(super) async fn exporting_node_gets_resource_attributes(bench: &Bench) {
    let mut spec = bench.node("n1", "relay").await;
    let variables = [
        ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://collector:4317"),
        ("OTEL_SDK_DISABLED", "false"),
        ("OTEL_RESOURCE_ATTRIBUTES", "firedrill.system=mine"),
    ];
    spec.env
        .extend(variables.map(|(name, value)| (name.to_owned(), value.to_owned())));
    let started = bench.backend.start(&spec).await.unwrap();
    let environment = std::fs::read(format!("/proc/{}/environ", started.pid)).unwrap();
    let environment = String::from_utf8_lossy(&environment);
    let mut variables = environment.split('\0');
    let attributes = variables.find_map(|it| it.strip_prefix("OTEL_RESOURCE_ATTRIBUTES="));
    let attributes: Vec<&str> = attributes.unwrap().split(',').collect();
    assert!(
        matches!(
            attributes[..],
            ["firedrill.system=mine", "service.instance.id=n1", run, "firedrill.scenario=test"]
                if run.starts_with("firedrill.run.id=")
        ),
        "{attributes:?}"
    );
}

pub(super) async fn node_starts_freezes_resumes_dies_and_restarts(bench: &Bench) {
    let backend = &bench.backend;
    let mut events = backend.process_events();
    let spec = bench.node("n1", "relay").await;
    let n1 = ["n1".to_owned()];
    let started = backend.start(&spec).await.unwrap();
    assert_eq!(started.line.as_deref(), Some("ready"));
    assert!(started.ready >= started.at);
    assert_eq!(backend.running().into_iter().collect::<Vec<_>>(), n1);
    let twice = backend.start(&spec).await;
    assert!(matches!(twice, Err(BackendError::AlreadyRunning(_))));

    for _ in 0..2 {
        // Freezing is idempotent.
        let frozen = backend.signal(&n1, NodeSignal::Stop).await.unwrap().remove(0);
        assert!(frozen.effective >= frozen.sent, "{frozen:?}");
    }
    backend.signal(&n1, NodeSignal::Cont).await.unwrap();
    backend.signal(&n1, NodeSignal::Stop).await.unwrap();
    // A frozen node can be killed.
    let dead = backend.signal(&n1, NodeSignal::Kill).await.unwrap().remove(0);
    for part in ["signal 9", "refuses"] {
        assert!(dead.text.contains(part), "{dead:?}");
    }
    let gone = backend.signal(&n1, NodeSignal::Kill).await;
    assert!(
        matches!(&gone, Err(BackendError::NotRunning { how, .. }) if how == "signal 9"),
        "{gone:?}"
    );

    // It restarts at the same addresses.
    backend.start(&spec).await.unwrap();
    with_timeout(tokio::net::TcpStream::connect(spec.listens[0]))
        .await
        .unwrap();
    let report = backend.tear_down().await.unwrap();
    assert_eq!((report.stopped, report.left), (n1.to_vec(), vec![]));
    assert!(matches!(backend.start(&spec).await, Err(BackendError::Closed)));

    let (mut observed, mut all_requested) = (Vec::new(), true);
    while let Ok(event) = events.try_recv() {
        observed.push(match event.change {
            ProcessChange::Started => "started",
            ProcessChange::Stopped { .. } => "stopped",
            ProcessChange::Continued => "continued",
            ProcessChange::Ended { asked_for, .. } => {
                all_requested &= asked_for;
                "ended"
            }
        });
    }
    assert!(all_requested, "every exit was requested");
    observed.dedup();
    let expected = [
        "started",
        "stopped",
        "continued",
        "stopped",
        "ended",
        "started",
        "ended",
    ];
    assert_eq!(observed, expected);
}

pub(super) async fn early_exit_reports_status_and_log(bench: &Bench) {
    let early = bench.node("n1", "early").await;
    let error = bench.backend.start(&early).await.unwrap_err();
    let BackendError::NotReady { why, log, .. } = &error else {
        panic!("{error}")
    };
    assert!(why.contains("exit 3") && log.contains("no such luck"), "{error}");
    assert!(bench.backend.running().is_empty());

    let mut absent = bench.node("n2", "relay").await;
    absent.program = "/no/such/program".into();
    let error = bench.backend.start(&absent).await.unwrap_err();
    assert!(error.to_string().contains("/no/such/program"), "{error}");
}

async fn next_exit(events: &mut Receiver<ProcessEvent>) -> (String, bool) {
    loop {
        if let ProcessChange::Ended { how, asked_for } = with_timeout(events.recv()).await.unwrap().change {
            return (how, asked_for);
        }
    }
}

pub(super) async fn unrequested_exit_is_flagged(bench: &Bench) {
    let mut events = bench.backend.process_events();
    let spec = bench.node("n1", "relay").await;
    let started = bench.backend.start(&spec).await.unwrap();
    let pid = Pid::from_raw(i32::try_from(started.pid).unwrap());
    kill(pid, Signal::SIGKILL).unwrap();
    assert_eq!(next_exit(&mut events).await, ("signal 9".to_owned(), false));

    bench.backend.start(&spec).await.unwrap();
    bench
        .backend
        .signal(&["n1".to_owned()], NodeSignal::Term)
        .await
        .unwrap();
    assert_eq!(next_exit(&mut events).await, ("signal 15".to_owned(), true));
}

pub(super) async fn multi_node_kill_is_all_or_nothing(bench: &Bench) {
    let names = ["n1", "n2", "n3"].map(str::to_owned);
    for name in &names {
        let spec = bench.node(name, "relay").await;
        bench.backend.start(&spec).await.unwrap();
    }
    let with_unknown = ["n1", "n9"].map(str::to_owned);
    let error = bench.backend.signal(&with_unknown, NodeSignal::Kill).await.unwrap_err();
    assert!(matches!(error, BackendError::UnknownNode(name) if name == "n9"));
    assert_eq!(bench.backend.running().len(), 3);

    let all = bench.backend.signal(&names, NodeSignal::PowerLoss).await.unwrap();
    let sent: Vec<_> = all
        .iter()
        .map(|observed| (observed.node.as_str(), observed.sent))
        .collect();
    assert_eq!(sent, names.each_ref().map(|name| (name.as_str(), all[0].sent)));
    assert!(bench.backend.running().is_empty());
}

pub(super) async fn teardown_kills_node_that_ignores_sigterm(bench: &Bench) {
    let spec = bench.node("n1", "stubborn").await;
    bench.backend.start(&spec).await.unwrap();
    let report = bench.backend.tear_down().await.unwrap();
    assert_eq!((report.killed, report.left), (vec!["n1".to_owned()], vec![]));
    assert!(bench.backend.running().is_empty());
}

pub(super) async fn teardown_stops_starting_node(bench: &Bench) {
    let spec = bench.node("n1", "relay").await;
    let backend = &bench.backend;
    let (started, report) = tokio::join!(backend.start(&spec), backend.tear_down());
    assert_eq!(report.unwrap().left, Vec::<String>::new());
    assert!(started.is_err(), "{started:?}");
    assert!(backend.running().is_empty());
}

pub(super) async fn limits_are_enforced_or_rejected(bench: &Bench) {
    let backend = &bench.backend;
    let spec = bench.node("n1", "relay").await;
    backend.start(&spec).await.unwrap();
    let declared = firedrill::backend::find(backend.name()).unwrap().capabilities;
    assert_eq!(
        declared.contains(&Capability::LIMITS),
        backend.resource_limits().is_ok()
    );
    let limited = match backend.resource_limits() {
        Ok(limits) => limits.limit("n1", LOW_LIMITS).await.unwrap().text,
        Err(refused) => return assert!(refused.to_string().contains(backend.name()), "{refused}"),
    };
    assert!(limited.contains("20% of a CPU and 256 MiB"), "{limited}");
    // The limits persist across a restart.
    backend.signal(&["n1".to_owned()], NodeSignal::Kill).await.unwrap();
    backend.start(&spec).await.unwrap();
    assert_eq!(
        backend
            .resource_limits()
            .unwrap()
            .limit("n1", LOW_LIMITS)
            .await
            .unwrap()
            .text,
        limited
    );
    let free = backend
        .resource_limits()
        .unwrap()
        .limit("n1", NodeLimits::default())
        .await
        .unwrap()
        .text;
    assert!(free.contains("unlimited memory"), "{free}");
}

pub(super) async fn limit_set_during_start_takes_effect(bench: &Bench) {
    let backend = &bench.backend;
    let spec = bench.node("n1", "relay").await;
    // The start is polled first, so it is waiting for its container when the limit changes.
    let (started, changed) =
        tokio::join!(biased; backend.start(&spec), backend.resource_limits().unwrap().limit("n1", LOW_LIMITS));
    started.unwrap();
    let changed = changed.unwrap().text;
    assert!(changed.contains("it is still starting"), "{changed}");
    // Repeating the limit changes nothing and only verifies it in the cgroup.
    backend
        .resource_limits()
        .unwrap()
        .limit("n1", LOW_LIMITS)
        .await
        .unwrap();
}
