//! Exports a process's spans and metrics over OTLP, as the standard `OTEL_*` variables say. See
//! target-service/docs/metrics.md.
//!
//! The export never stops or stalls the process: an invalid setting or a collector that is down costs one warning.

use std::{env, sync::mpsc, thread, time::Duration};

use chat_node::SCHEMA_URL;
use chat_state::env::Clock;
use firedrill_otlp::{Health, SetupError, Signal};
use opentelemetry::{KeyValue, global};
use opentelemetry_sdk::{
    Resource,
    metrics::{PeriodicReader, SdkMeterProvider, exporter::PushMetricExporter},
    resource::{EnvResourceDetector, TelemetryResourceDetector},
    trace::{BatchConfigBuilder, BatchSpanProcessor, SdkTracerProvider, SpanExporter},
};

use crate::grpc::{SAMPLER, Sampler};

/// Maximum time that the final flush of both signals adds to a shutdown.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(600);
/// Default of `OTEL_BSP_SCHEDULE_DELAY`. It is short, because a killed process loses its unsent spans.
const SPAN_EXPORT_INTERVAL: Duration = Duration::from_millis(250);
/// Default of `OTEL_METRIC_EXPORT_INTERVAL`.
const METRIC_EXPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between checks of the collector's health.
const HEALTH_INTERVAL: Duration = Duration::from_millis(250);

/// The default resource attributes of a process. The environment overrides them.
#[derive(Debug)]
pub(super) struct Instance {
    pub(super) service: &'static str,
    pub(super) name: String,
    /// Empty if it has none.
    pub(super) zone: String,
}

/// The export of one signal.
struct Export {
    health: Health,
    /// Flushes and stops it. This can block for as long as the exporter's timeout.
    shut_down: Box<dyn FnOnce() + Send>,
}

/// The running exports.
#[derive(Default)]
pub(super) struct Telemetry(Vec<Export>);

impl Telemetry {
    /// Starts the exports that are enabled. Must be called on the runtime that will run them, and before anything
    /// creates its instruments.
    pub(super) fn start(instance: Instance) -> Self {
        let telemetry = Self::try_start(&resource(instance)).unwrap_or_else(|error| {
            tracing::warn!(%error, "running without telemetry export");
            Self::default()
        });
        if !telemetry.0.is_empty() {
            tokio::spawn(warn_when_down(telemetry.0.iter().map(|it| it.health.clone()).collect()));
        }
        telemetry
    }

    fn try_start(resource: &Resource) -> Result<Self, SetupError> {
        let (span_health, metric_health) = (Health::default(), Health::default());
        let spans = Signal::Traces
            .is_enabled()
            .then(|| firedrill_otlp::span_exporter(&span_health));
        let metrics = Signal::Metrics
            .is_enabled()
            .then(|| firedrill_otlp::metric_exporter(&metric_health));
        let (spans, metrics) = (spans.transpose()?, metrics.transpose()?);
        let spans = spans.map(|exporter| export_spans(exporter, resource.clone(), span_health));
        let metrics = metrics.map(|exporter| export_metrics(exporter, resource.clone(), metric_health));
        Ok(Self(spans.into_iter().chain(metrics).collect()))
    }

    /// Flushes the signals whose collector is up, in parallel and for at most [`FLUSH_TIMEOUT`].
    pub(super) fn shutdown(self) {
        // Nothing is sent. The channel closes when the last thread ends.
        let (running, ended) = mpsc::channel::<()>();
        for export in self.0.into_iter().filter(|it| !it.health.is_down()) {
            let running = running.clone();
            // Without a thread, only the last spans and metrics are lost.
            let _ = thread::Builder::new().spawn(move || {
                (export.shut_down)();
                drop(running);
            });
        }
        drop(running);
        let _ = ended.recv_timeout(FLUSH_TIMEOUT);
    }
}

fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.trim().is_empty())
}

fn resource(Instance { service, name, zone }: Instance) -> Resource {
    let defaults = [
        KeyValue::new("service.name", service),
        KeyValue::new("service.instance.id", name),
        KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
    ];
    Resource::builder_empty()
        .with_schema_url(defaults, SCHEMA_URL)
        .with_attributes((!zone.is_empty()).then(|| KeyValue::new("firedrill.zone", zone)))
        .with_detectors(&[
            Box::new(TelemetryResourceDetector),
            Box::new(EnvResourceDetector::new()),
        ])
        .with_attributes(variable("OTEL_SERVICE_NAME").map(|name| KeyValue::new("service.name", name)))
        .build()
}

fn export_spans(exporter: impl SpanExporter + 'static, resource: Resource, health: Health) -> Export {
    let mut batch = BatchConfigBuilder::default();
    if variable("OTEL_BSP_SCHEDULE_DELAY").is_none() {
        batch = batch.with_scheduled_delay(SPAN_EXPORT_INTERVAL);
    }
    let processor = BatchSpanProcessor::builder(exporter).with_batch_config(batch.build());
    let provider = SdkTracerProvider::builder().with_resource(resource);
    let provider = provider.with_span_processor(processor.build()).build();
    global::set_tracer_provider(provider.clone());
    SAMPLER.get_or_init(|| match variable("OTEL_TRACES_SAMPLER") {
        Some(_) => Sampler::Sdk,
        None => Sampler::follow_caller(Clock::system()),
    });
    let shut_down = Box::new(move || drop(provider.shutdown()));
    Export { health, shut_down }
}

fn export_metrics(exporter: impl PushMetricExporter, resource: Resource, health: Health) -> Export {
    let mut reader = PeriodicReader::builder(exporter);
    if variable("OTEL_METRIC_EXPORT_INTERVAL").is_none() {
        reader = reader.with_interval(METRIC_EXPORT_INTERVAL);
    }
    let provider = SdkMeterProvider::builder().with_resource(resource);
    let provider = provider.with_reader(reader.build()).build();
    global::set_meter_provider(provider.clone());
    let shut_down = Box::new(move || drop(provider.shutdown()));
    Export { health, shut_down }
}

/// Logs one warning when the first collector is down.
async fn warn_when_down(collectors: Vec<Health>) {
    let clock = Clock::system();
    loop {
        clock.sleep(HEALTH_INTERVAL).await;
        if let Some(down) = collectors.iter().find(|it| it.is_down()) {
            let error = down.first_error().unwrap_or_else(|| "no response".to_owned());
            return tracing::warn!(error, "telemetry export is failing; check OTEL_EXPORTER_OTLP_ENDPOINT");
        }
    }
}
