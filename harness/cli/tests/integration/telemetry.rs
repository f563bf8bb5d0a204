//! Tests the traces and metrics that an OpenTelemetry collector receives from a run.

#[cfg(feature = "messaging")]
use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use fake_opentelemetry_collector::FakeCollectorServer;
use firedrill::{
    base::Nanos,
    history::{
        Event, FaultChange, Header, Phase, TraceIds,
        build::{self, phase},
    },
    telemetry::RunExporter,
};

#[tokio::test(flavor = "multi_thread")]
async fn one_trace_with_a_span_for_each_phase_and_fault() {
    let mut collector = FakeCollectorServer::start().await.expect("a port on loopback is free");
    let header = Header {
        started: "2026-01-01T00:00:00Z".to_owned(),
        ..Header::new(serde_json::json!({"scenario": "leader-kill", "seed": 42, "backend": "process"}))
    };
    let mut mirror = RunExporter::start(&header, SystemTime::UNIX_EPOCH, Some(&collector.endpoint()))
        .expect("the endpoint is a URL");
    for event in events() {
        mirror.on_event(&event);
    }
    let dropped = mirror.finish(Nanos::from_millis(90), "pass").await;
    assert_eq!(dropped, 0);

    let spans = collector.exported_spans(4, Duration::from_secs(20)).await;
    let ids = TraceIds::of(&header);
    let names: Vec<&str> = spans.iter().map(|span| span.name.as_str()).collect();
    assert_eq!(
        names,
        [
            "firedrill.phase steady",
            "firedrill.fault kill",
            "firedrill.phase disturb",
            "firedrill.run"
        ]
    );
    for span in &spans {
        assert_eq!(span.trace_id, format!("{:032x}", ids.trace));
    }
    let root = format!("{:016x}", ids.root);
    assert!(spans[..3].iter().all(|span| span.parent_span_id == root), "{spans:#?}");
    assert_eq!(spans[3].span_id, root);
    let fault = &spans[1];
    assert!(
        fault.attributes["firedrill.fault.targets"].contains("n2"),
        "{:?}",
        fault.attributes
    );
    let steps: Vec<&str> = fault.events.iter().map(|event| event.name.as_str()).collect();
    assert_eq!(steps, ["requested", "installed", "healed"]);
}

fn events() -> Vec<Event> {
    let fault = |ms, change| Event::Fault(build::fault(Nanos::from_millis(ms), "1-kill", "n2", change));
    vec![
        phase(0, Phase::Steady),
        phase(10, Phase::Disturb),
        fault(20, FaultChange::Requested),
        fault(22, build::installed(Nanos::from_millis(21))),
        fault(40, build::healed(Nanos::from_millis(39))),
    ]
}

/// In a real run, the nodes add sampled call spans to the run's trace and export their metrics.
#[cfg(feature = "messaging")]
#[tokio::test(flavor = "multi_thread")]
async fn nodes_export_sampled_spans_and_all_metrics() {
    use crate::common::{Bench, WAIT_TIMEOUT, small};

    let mut collector = FakeCollectorServer::start().await.expect("a port on loopback is free");
    let bench = Bench::new();
    let scenario = bench.scenario(&small("  - at: 1s\n    kill: leader\n    heal_after: 1s"));
    let scenario = scenario.to_str().expect("a temporary path is text");
    let mut command = bench.firedrill(&["run", scenario, "--out", "out"]);
    command
        .env("OTEL_EXPORTER_OTLP_ENDPOINT", collector.endpoint())
        .env("OTEL_METRIC_EXPORT_INTERVAL", "1000")
        .env_remove("OTEL_METRICS_EXPORTER")
        .env_remove("OTEL_TRACES_SAMPLER")
        .env_remove("OTEL_SDK_DISABLED");
    let mut run = tokio::process::Command::from(command)
        .kill_on_drop(true)
        .spawn()
        .expect("the command starts");
    let mut spans = Vec::new();
    let mut metrics = Vec::new();
    let status = tokio::time::timeout(WAIT_TIMEOUT, async {
        loop {
            // The collector's queues are small and block the exporters unless drained.
            spans.extend(collector.exported_spans(1, Duration::from_millis(100)).await);
            metrics.extend(collector.exported_metrics(0, Duration::ZERO).await);
            if let Some(status) = run.try_wait().expect("it is our child") {
                return status;
            }
        }
    });
    let status = status.await.expect("a small run ends");
    spans.extend(collector.exported_spans(1, Duration::from_millis(100)).await);
    let report = bench.run_json();
    assert!(status.success(), "{:#}", report["reasons"]);

    let by_id: BTreeMap<&str, _> = spans.iter().map(|span| (span.span_id.as_str(), span)).collect();
    let root = spans
        .iter()
        .find(|span| span.name == "firedrill.run")
        .expect("the root");
    assert_eq!(root.parent_span_id, "");
    for name in ["firedrill.phase disturb", "firedrill.fault kill"] {
        let span = spans.iter().find(|span| span.name == name).expect(name);
        assert_eq!((&span.trace_id, &span.parent_span_id), (&root.trace_id, &root.span_id));
    }
    let calls: Vec<_> = spans.iter().filter(|span| span.name.starts_with("chat.")).collect();
    for call in &calls {
        assert_eq!(call.kind, "SPAN_KIND_SERVER");
        assert_eq!((&call.trace_id, &call.parent_span_id), (&root.trace_id, &root.span_id));
    }
    assert!(
        calls.iter().any(|call| call.name == "chat.send"),
        "no node exported a send span"
    );
    let steps = spans.iter().filter(|span| span.name == "propose");
    let known = steps.filter_map(|step| by_id.get(step.parent_span_id.as_str()));
    assert!(
        known.clone().count() > 0 && known.clone().all(|call| call.name.starts_with("chat.")),
        "each propose span is a child of its call"
    );
    // The run directory holds the same trace, without the nodes' spans.
    let file = std::fs::read(bench.path("out/trace.otlp.json")).expect("it is written");
    let file: serde_json::Value = serde_json::from_slice(&file).expect("it is JSON");
    let recorded = file["resourceSpans"][0]["scopeSpans"][0]["spans"]
        .as_array()
        .expect("spans");
    let in_file: BTreeMap<&str, &str> = recorded
        .iter()
        .map(|span| {
            (
                span["spanId"].as_str().unwrap_or(""),
                span["name"].as_str().unwrap_or(""),
            )
        })
        .collect();
    let sent = spans.iter().filter(|span| span.name.starts_with("firedrill."));
    let sent: BTreeMap<&str, &str> = sent.map(|span| (span.span_id.as_str(), span.name.as_str())).collect();
    assert_eq!(in_file, sent);
    assert_eq!(recorded[0]["traceId"], root.trace_id.as_str());

    let exported: BTreeMap<&str, &str> = metrics
        .iter()
        .flat_map(|it| &it.metrics)
        .map(|it| (it.name.as_str(), it.unit.as_str()))
        .collect();
    let listed = target_service::node::METRICS.iter().map(|it| (it.name, it.unit));
    let missing: Vec<_> = listed.filter(|(name, unit)| exported.get(name) != Some(unit)).collect();
    assert!(
        missing.is_empty(),
        "not exported with their units: {missing:?} of {exported:?}"
    );
    let unlisted = exported.keys().filter(|name| name.starts_with("chat."));
    assert_eq!(unlisted.count(), target_service::node::METRICS.len(), "{exported:?}");

    // Three nodes plus one restart. Each may export a burst of 20 calls and then 20 per second.
    let seconds = report["duration_ms"].as_f64().expect("a number") / 1000.0;
    let limit = (4.0 + 3.0 * seconds) * 20.0;
    assert!((calls.len() as f64) <= limit, "{} calls in {seconds} s", calls.len());
    assert!(
        calls
            .iter()
            .any(|call| call.attributes.contains_key("firedrill.calls_left_out")),
        "the load exceeds the sampling limit, so omitted calls must be reported"
    );
}
