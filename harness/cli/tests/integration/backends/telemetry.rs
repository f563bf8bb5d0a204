//! Tests what a collector receives from the command, and that a bad collector changes nothing else.

use std::{
    assert_matches,
    collections::BTreeSet,
    convert::Infallible,
    net::SocketAddr,
    process::{Command, Output},
    sync::{Arc, Mutex},
    time::Duration,
};

use fake_opentelemetry_collector::{ExportedLog, ExportedMetric, ExportedSpan, FakeCollectorServer};
use firedrill::history::{
    FILE_NAME, Recorder, RecorderLimits,
    synthetic::{Effect, OutageSpec, Script},
};
use http_body_util::BodyExt as _;
use hyper::{Request, body::Incoming, http::request::Parts};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{RootCertStore, ServerConfig, pki_types::PrivateKeyDer, server::WebPkiClientVerifier},
};

use super::{
    cli::{Run, Scenario},
    rig::with_timeout,
};
use crate::common::{Bench, assert_output, small, text};

const ENDPOINT: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";
const KILL: &str = "  - at: 1s\n    kill: leader\n    heal_after: 1s";
const CALLER_TRACE: &str = "0123456789abcdef0123456789abcdef";
const CALLER_SPAN: &str = "00000000000000ab";

/// Runs `command` to its end, and returns what `collector` received meanwhile.
async fn collect(
    command: Command,
    collector: &mut FakeCollectorServer,
) -> (Output, Vec<ExportedSpan>, Vec<ExportedMetric>, Vec<ExportedLog>) {
    let mut command = tokio::process::Command::from(command);
    let run = tokio::spawn(command.kill_on_drop(true).output());
    let (mut spans, mut metrics, mut logs) = (Vec::new(), Vec::new(), Vec::new());
    let drain = async {
        // The collector's queues are small and block the exporters unless drained.
        loop {
            let (ended, before) = (run.is_finished(), spans.len());
            spans.extend(collector.exported_spans(1, Duration::from_millis(100)).await);
            metrics.extend(collector.exported_metrics(0, Duration::ZERO).await);
            logs.extend(collector.exported_logs(0, Duration::ZERO).await);
            if ended && spans.len() == before {
                break;
            }
        }
    };
    with_timeout(drain).await;
    (run.await.unwrap().unwrap(), spans, metrics, logs)
}

/// Returns the ids of the spans that the harness made.
fn harness_spans(spans: &[ExportedSpan]) -> BTreeSet<(&str, &str)> {
    let is_own = |span: &&ExportedSpan| {
        let marks = ["firedrill.outcome", "firedrill.session"];
        span.name.starts_with("firedrill.") || marks.iter().any(|it| span.attributes.contains_key(*it))
    };
    let own = spans.iter().filter(is_own);
    own.map(|span| (span.trace_id.as_str(), span.span_id.as_str()))
        .collect()
}

pub(super) async fn run_joins_the_callers_trace_and_export_repeats_its_spans() {
    let mut collector = FakeCollectorServer::start().await.unwrap();
    let bench = Bench::new();
    // At this rate, some operation is certain to be sampled and to meet the fault.
    // The kill of a leader alone may cause no outage, and then there are no stages.
    let scenario = small(&KILL.replace("leader", "all")).replace("20/s", "60/s");
    let mut command = bench.command(&scenario, &[]);
    command.env(ENDPOINT, collector.endpoint());
    command.env("TRACEPARENT", format!("00-{CALLER_TRACE}-{CALLER_SPAN}-01"));
    let (output, spans, metrics, logs) = collect(command, &mut collector).await;
    let Run {
        bench,
        text: printed,
        json,
    } = Run::of(bench, &output, 0, &[]);
    assert!(!printed.contains("telemetry"), "{printed}");
    assert_eq!(json["trace_id"], CALLER_TRACE);

    let (run, operations): (Vec<_>, Vec<_>) = spans.iter().partition(|span| span.trace_id == CALLER_TRACE);
    let named = |name: &str| run.iter().find(|span| span.name == name).expect(name);
    assert_eq!(named("firedrill.run small").parent_span_id, CALLER_SPAN);
    assert_eq!(
        named("firedrill.fault kill").parent_span_id,
        named("firedrill.run small").span_id
    );
    assert!(run.iter().all(|span| span.name.starts_with("firedrill.")), "{run:#?}");
    let attempts = operations.iter().filter(|span| span.name == "send attempt");
    let attempts: BTreeSet<_> = attempts.map(|span| &span.span_id).collect();
    let is_served = |span: &&ExportedSpan| span.kind == "SPAN_KIND_SERVER" && attempts.contains(&span.parent_span_id);
    assert!(
        operations.iter().any(is_served),
        "no node's span is the child of an attempt"
    );
    let fault = &named("firedrill.fault kill").span_id;
    assert!(
        run.iter()
            .any(|span| span.name.starts_with("firedrill.stage ") && span.parent_span_id == *fault)
    );
    assert!(logs.iter().all(|log| log.trace_id == CALLER_TRACE), "{logs:#?}");
    assert!(logs.iter().any(|log| log.span_id == *fault), "{logs:#?}");
    assert!(
        operations
            .iter()
            .flat_map(|span| &span.links)
            .any(|link| link.span_id == *fault)
    );

    let exported = metrics.iter().flat_map(|it| &it.metrics);
    let exported: BTreeSet<_> = exported.map(|it| (it.name.as_str(), it.unit.as_str())).collect();
    let nodes = target_service::node::METRICS.iter().map(|it| (it.name, it.unit));
    let harness = firedrill::telemetry::METRICS.iter().map(|it| (it.name, it.unit));
    // This run has no migration or violation, and whether an attempt fails is chance.
    let is_certain =
        |(name, _): &(&str, &str)| !["migration", "violations", "errors"].iter().any(|it| name.contains(it));
    let expected: BTreeSet<_> = nodes
        .chain(harness)
        .chain([("rpc.server.call.duration", "s")])
        .filter(is_certain)
        .collect();
    assert_eq!(
        exported.into_iter().filter(is_certain).collect::<BTreeSet<_>>(),
        expected
    );

    let mut command = bench.firedrill(&["export", "out"]);
    command.env(ENDPOINT, collector.endpoint());
    let (output, again, ..) = collect(command, &mut collector).await;
    assert!(output.status.success(), "{}", text(&output));
    assert_eq!(harness_spans(&again).len(), again.len());
    assert_eq!(harness_spans(&again), harness_spans(&spans));

    let file = bench.path("out").join(FILE_NAME);
    let bytes = std::fs::read(&file).unwrap();
    std::fs::write(&file, &bytes[..bytes.len() - 1]).unwrap();
    let mut command = bench.firedrill(&["export", "out"]);
    command.env(ENDPOINT, collector.endpoint());
    assert_output(&collect(command, &mut collector).await.0, 5, &["truncated"]);
}

pub(super) async fn traces_of_encrypted_messages_hold_no_plaintext() {
    let mut collector = FakeCollectorServer::start().await.unwrap();
    let bench = Bench::new();
    let load = "load:\n  - { encrypted: { users: 2, devices: 2 }, rate: 20/s }\n";
    let mut command = bench.command(&small(KILL).replace("load:\n", load), &[]);
    command.env(ENDPOINT, collector.endpoint());
    let (output, spans, metrics, _) = collect(command, &mut collector).await;
    Run::of(bench, &output, 0, &[]);
    let names = BTreeSet::from_iter(spans.iter().map(|span| &*span.name));
    assert!(names.contains("encrypted attempt"), "{names:?}");
    assert!(!format!("{spans:?}{metrics:?}").contains("firedrill-canary"));
}

pub(super) fn bad_collector_costs_one_warning_and_not_the_verdict() {
    // The kernel accepts connections to it, and nothing ever answers.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap();
    for (endpoint, cause) in [
        (format!("https://{address}"), "collector"),
        (address.to_string(), "expected a URL"),
    ] {
        let bench = Bench::new();
        let mut command = bench.command(&Scenario::new(serde_json::json!([])).to_string(), &[]);
        let text = Run::of(bench, &command.env(ENDPOINT, endpoint).output().unwrap(), 0, &[]).text;
        let warnings = Vec::from_iter(text.lines().filter(|line| line.contains("warning: telemetry")));
        assert_matches!(warnings[..], [line] if line.contains(cause), "{text}");
    }
}

/// Returns a directory whose `out` holds a run with an outage.
fn finished_run() -> Bench {
    let bench = Bench::new();
    let script = Script {
        outages: vec![OutageSpec::ms(5000, 6000, Effect::Refuse)],
        ..Script::default()
    };
    std::fs::create_dir(bench.path("out")).unwrap();
    let file = bench.path("out").join(FILE_NAME);
    let recorder = Recorder::create(&file, script.header(), RecorderLimits::default()).unwrap();
    script.events().into_iter().for_each(|event| recorder.record(event));
    recorder.finish().unwrap();
    bench
}

/// Serves each connection to a new loopback port with `serve`.
async fn server<F: Future<Output = ()> + Send + 'static>(
    serve: impl Fn(TcpStream) -> F + Send + 'static,
) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream));
        }
    });
    address
}

/// Starts an OTLP/HTTP collector that keeps the head of each request.
async fn http_collector() -> (SocketAddr, Arc<Mutex<Vec<Parts>>>) {
    let requests = Arc::new(Mutex::new(Vec::new()));
    let kept = Arc::clone(&requests);
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        let (head, body) = request.into_parts();
        kept.lock().unwrap().push(head);
        async move {
            body.collect().await.unwrap();
            Ok::<_, Infallible>(hyper::Response::new(String::new()))
        }
    });
    let serve = move |stream| {
        let io = hyper_util::rt::TokioIo::new(stream);
        let connection = hyper::server::conn::http1::Builder::new().serve_connection(io, service.clone());
        async move { drop(connection.await) }
    };
    (server(serve).await, requests)
}

/// Puts mutual TLS in front of `plain`, and writes server.pem, client.pem and client.key. Returns the URL.
#[expect(deprecated, reason = "ring is the only provider in this build")]
async fn with_tls(plain: SocketAddr, bench: &Bench) -> String {
    let generate = || rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let (own, client) = (generate(), generate());
    bench.write("server.pem", own.cert.pem());
    bench.write("client.pem", client.cert.pem());
    bench.write("client.key", client.signing_key.serialize_pem());
    let mut clients = RootCertStore::empty();
    clients.add(client.cert.der().clone()).unwrap();
    let mut config = ServerConfig::builder()
        .with_client_cert_verifier(WebPkiClientVerifier::builder(clients.into()).build().unwrap())
        .with_single_cert(
            vec![own.cert.der().clone()],
            PrivateKeyDer::Pkcs8(own.signing_key.serialize_der().into()),
        )
        .unwrap();
    config.alpn_protocols = vec![b"h2".into(), b"http/1.1".into()];
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let relay = move |stream| {
        let accepted = acceptor.accept(stream);
        async move {
            if let (Ok(mut client), Ok(mut collector)) = (accepted.await, TcpStream::connect(plain).await) {
                let _ = tokio::io::copy_bidirectional(&mut client, &mut collector).await;
            }
        }
    };
    format!("https://{}", server(relay).await)
}

pub(super) async fn export_uses_each_protocol_with_mutual_tls_and_headers() {
    let bench = finished_run();
    assert_output(&bench.output(&["export", "out"]), 2, &[ENDPOINT]);
    let mut grpc = FakeCollectorServer::start().await.unwrap();
    let (http, requests) = http_collector().await;
    for (protocol, content_type) in [
        ("grpc", None),
        ("http/protobuf", Some("application/x-protobuf")),
        ("http/json", Some("application/json")),
    ] {
        let url = with_tls(content_type.map_or(grpc.address(), |_| http), &bench).await;
        let export = |trusted: &str| {
            let mut command = bench.firedrill(&["export", "out"]);
            for (option, value) in [
                ("ENDPOINT", url.as_str()),
                ("PROTOCOL", protocol),
                ("HEADERS", "x-tenant=drills"),
                ("CERTIFICATE", trusted),
                ("CLIENT_CERTIFICATE", "client.pem"),
                ("CLIENT_KEY", "client.key"),
            ] {
                command.env(format!("OTEL_EXPORTER_OTLP_{option}"), value);
            }
            command
        };
        let (untrusted, spans, ..) = collect(export("client.pem"), &mut grpc).await;
        assert_eq!(untrusted.status.code(), Some(1), "{protocol}: {}", text(&untrusted));
        assert!(spans.is_empty() && requests.lock().unwrap().is_empty(), "{protocol}");

        let (output, spans, ..) = collect(export("server.pem"), &mut grpc).await;
        assert!(output.status.success(), "{protocol}: {}", text(&output));
        let Some(content_type) = content_type else {
            assert!(spans.iter().any(|span| span.name == "firedrill.outage send"));
            continue;
        };
        let requests = std::mem::take(&mut *requests.lock().unwrap());
        let paths: BTreeSet<_> = requests.iter().map(|request| request.uri.path()).collect();
        assert_eq!(Vec::from_iter(paths), ["/v1/metrics", "/v1/traces"]);
        for request in &requests {
            assert_eq!(request.headers["x-tenant"], "drills");
            assert_eq!(request.headers["content-type"], content_type);
        }
    }
}
