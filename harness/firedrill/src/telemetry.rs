//! Exports a run to OpenTelemetry when the standard `OTEL_*` variables are set. The export never affects the run.
//!
//! Spans come from [`SpanTracker`] and are sent as they end. They bypass the tracer because their ids and times come
//! from the history. The gRPC exporter is used because the asynchronous HTTP exporter panics outside a runtime.

use std::{
    env,
    time::{Duration, SystemTime},
};

use firedrill_core::history::{Event, Header, SpanRecord, SpanTracker, Subscription, TraceIds};
use opentelemetry::{
    InstrumentationScope, KeyValue,
    metrics::{Gauge, MeterProvider as _},
    trace::{Event as OtelEvent, SpanContext, SpanId, SpanKind, Status, TraceFlags, TraceId, TraceState},
};
use opentelemetry_otlp::{ExporterBuildError, MetricExporter, SpanExporter, WithExportConfig as _};
use opentelemetry_sdk::{
    Resource,
    metrics::SdkMeterProvider,
    trace::{SpanData, SpanEvents, SpanExporter as _, SpanLinks},
};
use tokio::sync::{mpsc, watch};

/// Capacity of the export queue. Further spans are dropped and counted.
const QUEUE_MAX: usize = 1024;
/// How long to wait for the exporter at the end of a run.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns whether the environment enables the export.
#[must_use]
pub fn is_enabled() -> bool {
    let set = |name: &str| env::var(name).is_ok_and(|value| !value.trim().is_empty());
    let disabled = env::var("OTEL_SDK_DISABLED").is_ok_and(|value| value.eq_ignore_ascii_case("true"));
    !disabled && (set("OTEL_EXPORTER_OTLP_ENDPOINT") || set("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"))
}

/// The OTLP exporter could not be set up.
#[derive(Debug, thiserror::Error)]
#[error("set up the OTLP exporter from the OTEL_* variables: {0}")]
pub struct ExporterError(#[source] ExporterBuildError);

/// Exports the spans and metrics of one run.
#[derive(Debug)]
pub struct RunExporter {
    tracker: SpanTracker,
    ids: TraceIds,
    origin: SystemTime,
    queue: mpsc::Sender<SpanData>,
    exporter: tokio::task::JoinHandle<()>,
    faults_active: Gauge<u64>,
    metrics: SdkMeterProvider,
    dropped: u64,
}

impl RunExporter {
    /// Starts an exporter if the environment enables one. `origin` is the wall-clock start of the run. Must be called
    /// on a tokio runtime.
    ///
    /// # Errors
    /// Fails if the `OTEL_*` variables are invalid.
    pub fn from_env(header: &Header, origin: SystemTime) -> Result<Option<Self>, ExporterError> {
        if is_enabled() {
            Self::start(header, origin, None).map(Some)
        } else {
            Ok(None)
        }
    }

    /// Starts an exporter to `collector` (such as `http://127.0.0.1:4317`), which defaults to the endpoint in the
    /// environment.
    ///
    /// # Errors
    /// Fails if the OTLP exporter cannot be built.
    pub fn start(header: &Header, origin: SystemTime, collector: Option<&str>) -> Result<Self, ExporterError> {
        let resource = Resource::builder().with_service_name(service_name()).build();
        let (mut spans, mut metrics) = (
            SpanExporter::builder().with_tonic(),
            MetricExporter::builder().with_tonic(),
        );
        if let Some(collector) = collector {
            spans = spans.with_endpoint(collector);
            metrics = metrics.with_endpoint(collector);
        }
        let mut spans = spans.build().map_err(ExporterError)?;
        spans.set_resource(&resource);
        let metrics = metrics.build().map_err(ExporterError)?;
        let metrics = SdkMeterProvider::builder()
            .with_periodic_exporter(metrics)
            .with_resource(resource)
            .build();
        let faults_active = metrics
            .meter("firedrill")
            .u64_gauge("firedrill.faults.active")
            .with_description("Number of faults currently in effect")
            .build();
        let (queue, inbox) = mpsc::channel(QUEUE_MAX);
        let tracker = SpanTracker::new(header);
        Ok(Self {
            ids: tracker.ids(),
            tracker,
            origin,
            queue,
            exporter: tokio::spawn(export(spans, inbox)),
            faults_active,
            metrics,
            dropped: 0,
        })
    }

    /// Processes the next history event. Never blocks.
    pub fn on_event(&mut self, event: &Event) {
        let ended = self.tracker.on_event(event);
        if matches!(event, Event::Fault(_)) {
            self.faults_active.record(self.tracker.faults_active() as u64, &[]);
        }
        self.send(ended);
    }

    /// Ends the trace with the run's verdict and flushes it, with a timeout. Returns the number of dropped spans.
    pub async fn finish(mut self, at: firedrill_core::base::Nanos, verdict: &str) -> u64 {
        let ended = self.tracker.finish(at, verdict);
        self.send(ended);
        drop(self.queue);
        if tokio::time::timeout(FLUSH_TIMEOUT, self.exporter).await.is_err() {
            tracing::warn!("timed out after {FLUSH_TIMEOUT:?} sending the run's last spans to the OTLP collector");
        }
        let metrics = self.metrics;
        // The SDK's flush blocks the thread.
        let flushed = tokio::task::spawn_blocking(move || metrics.shutdown_with_timeout(FLUSH_TIMEOUT)).await;
        if !matches!(flushed, Ok(Ok(()))) {
            tracing::warn!("failed to send the run's last metrics to the OTLP collector");
        }
        self.dropped
    }

    fn send(&mut self, ended: Vec<SpanRecord>) {
        for record in ended {
            if self.queue.try_send(span_data(self.ids, self.origin, record)).is_err() {
                self.dropped += 1;
            }
        }
    }
}

pub(crate) type MirrorTask = (tokio::task::JoinHandle<RunExporter>, watch::Sender<bool>);

/// Exports the history to a collector as it is recorded. Export errors never affect the run.
pub(crate) fn mirror(header: &Header, origin: SystemTime, mut history: Subscription) -> Option<MirrorTask> {
    let mut mirror = RunExporter::from_env(header, origin)
        .inspect_err(|error| tracing::warn!("{error}; continuing without telemetry export"))
        .ok()??;
    let (stop, mut stopped) = watch::channel(false);
    let task = tokio::spawn(async move {
        loop {
            tokio::select! {
                biased;
                events = history.next() => match events {
                    Some(events) => events.iter().for_each(|event| mirror.on_event(event)),
                    None => return mirror,
                },
                _ = stopped.wait_for(|stopped| *stopped) => return mirror,
            }
        }
    });
    Some((task, stop))
}

pub(crate) async fn finish_mirror((task, stop): MirrorTask, at: firedrill_core::base::Nanos, verdict: &str) {
    stop.send_replace(true);
    if let Ok(mirror) = task.await {
        let dropped = mirror.finish(at, verdict).await;
        if dropped > 0 {
            tracing::warn!("{dropped} spans were not exported: the collector was too slow");
        }
    }
}

fn service_name() -> String {
    env::var("OTEL_SERVICE_NAME").unwrap_or_else(|_| "firedrill".to_owned())
}

async fn export(exporter: SpanExporter, mut inbox: mpsc::Receiver<SpanData>) {
    let mut batch = Vec::new();
    while inbox.recv_many(&mut batch, 64).await > 0 {
        if let Err(error) = exporter.export(std::mem::take(&mut batch)).await {
            tracing::warn!(%error, "failed to export spans; they are still written to the run's trace.otlp.json");
        }
    }
}

fn span_data(ids: TraceIds, origin: SystemTime, record: SpanRecord) -> SpanData {
    let wall = |at: firedrill_core::base::Nanos| origin + Duration::from_nanos(at.0);
    let attributes = |map: std::collections::BTreeMap<String, String>| -> Vec<KeyValue> {
        map.into_iter().map(|(key, value)| KeyValue::new(key, value)).collect()
    };
    let mut events = SpanEvents::default();
    events.events = record
        .events
        .into_iter()
        .map(|event| OtelEvent::new(event.name, wall(event.at), attributes(event.attributes), 0))
        .collect();
    SpanData {
        span_context: SpanContext::new(
            TraceId::from(ids.trace),
            SpanId::from(record.id),
            TraceFlags::SAMPLED,
            false,
            TraceState::default(),
        ),
        parent_span_id: SpanId::from(record.parent),
        parent_span_is_remote: false,
        span_kind: SpanKind::Internal,
        name: record.name.into(),
        start_time: wall(record.start),
        end_time: wall(record.end),
        attributes: attributes(record.attributes),
        dropped_attributes_count: 0,
        events,
        links: SpanLinks::default(),
        status: record.error.map_or(Status::Ok, Status::error),
        instrumentation_scope: InstrumentationScope::builder("firedrill")
            .with_version(env!("CARGO_PKG_VERSION"))
            .build(),
    }
}
