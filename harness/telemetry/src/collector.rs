//! The connection to an OTLP collector. Spans bypass the SDK's tracer, because their ids and times are already fixed.

use std::{
    env,
    time::{Duration, SystemTime},
};

use firedrill_core::{
    base::Nanos,
    history::{Header, TraceContext},
};
use firedrill_otlp::{Health, Monitored, Signal, SpanExporter};
use firedrill_report::trace::{self, Attributes, SCHEMA_URL, Span, Value};
use opentelemetry::{
    InstrumentationScope, KeyValue,
    metrics::{Meter, MeterProvider as _},
    trace::{Event, Link, SpanContext, SpanId, SpanKind, Status, TraceFlags, TraceState},
};
use opentelemetry_sdk::{
    Resource,
    metrics::{PeriodicReader, SdkMeterProvider},
    resource::EnvResourceDetector,
    trace::{SpanData, SpanEvents, SpanExporter as _, SpanLinks},
};
use tokio::sync::oneshot;

use crate::error::ExportError;

/// Maximum number of spans in one request.
pub(crate) const BATCH_MAX: usize = 512;
/// Used unless `OTEL_METRIC_EXPORT_INTERVAL` is set. The SDK's default of a minute would hide most faults.
const METRIC_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) fn resource(header: &Header) -> Resource {
    let version = header.versions.get("firedrill").map_or("", String::as_str);
    let defaults = [("service.name", "firedrill"), ("service.version", version)];
    let attribute = |(name, value): (&'static str, &str)| KeyValue::new(name, value.to_owned());
    let name = env::var("OTEL_SERVICE_NAME").ok().filter(|name| !name.is_empty());
    // Later attributes replace earlier ones.
    Resource::builder_empty()
        .with_schema_url(defaults.map(attribute), SCHEMA_URL)
        .with_detector(Box::new(EnvResourceDetector::new()))
        .with_attributes(name.map(|name| KeyValue::new("service.name", name)))
        .with_attributes(trace::run_attributes(header).map(attribute))
        .build()
}

pub(crate) fn scope() -> InstrumentationScope {
    InstrumentationScope::builder("firedrill")
        .with_version(env!("CARGO_PKG_VERSION"))
        .with_schema_url(SCHEMA_URL)
        .build()
}

/// Sends the spans of one run.
#[derive(Debug)]
pub(crate) struct SpanSender {
    exporter: Monitored<SpanExporter>,
    origin: SystemTime,
}

impl SpanSender {
    /// Returns `None` if the environment does not enable traces.
    pub(crate) fn from_env(header: &Header, origin: SystemTime) -> Result<Option<Self>, ExportError> {
        if !Signal::Traces.is_enabled() {
            return Ok(None);
        }
        let mut exporter = firedrill_otlp::span_exporter(&Health::default())?;
        exporter.set_resource(&resource(header));
        Ok(Some(Self { exporter, origin }))
    }

    pub(crate) async fn send(&self, spans: Vec<Span>) -> Result<(), ExportError> {
        let mut spans = spans.into_iter().map(|span| span_data(span, self.origin)).peekable();
        while spans.peek().is_some() {
            let result = self.exporter.export(spans.by_ref().take(BATCH_MAX).collect()).await;
            result.map_err(|error| ExportError::Rejected("spans", error.to_string()))?;
        }
        Ok(())
    }
}

/// Pushes the metrics of one run at an interval.
#[derive(Debug)]
pub(crate) struct MetricSender {
    provider: SdkMeterProvider,
    health: Health,
}

impl MetricSender {
    /// Returns `None` if the environment does not enable metrics. Unless `periodic`, they are sent only at the end.
    pub(crate) fn from_env(header: &Header, periodic: bool) -> Result<Option<Self>, ExportError> {
        if !Signal::Metrics.is_enabled() {
            return Ok(None);
        }
        let health = Health::default();
        let mut reader = PeriodicReader::builder(firedrill_otlp::metric_exporter(&health)?);
        if !periodic {
            reader = reader.with_interval(Duration::from_secs(86_400));
        } else if env::var("OTEL_METRIC_EXPORT_INTERVAL").unwrap_or_default().is_empty() {
            reader = reader.with_interval(METRIC_INTERVAL);
        }
        let provider = SdkMeterProvider::builder()
            .with_resource(resource(header))
            .with_reader(reader.build())
            .build();
        Ok(Some(Self { provider, health }))
    }

    pub(crate) fn meter(&self) -> Meter {
        self.provider.meter_with_scope(scope())
    }

    pub(crate) fn health(&self) -> Health {
        self.health.clone()
    }

    /// Sends the final values.
    pub(crate) async fn finish(self) -> Result<(), ExportError> {
        let (done, result) = oneshot::channel();
        // The SDK blocks for up to 5 s, whatever timeout it is given. Unlike a blocking task, a thread can be abandoned.
        let flush = move || done.send(self.provider.shutdown().map_err(|error| error.to_string()));
        std::thread::Builder::new().spawn(flush).map_err(ExportError::Thread)?;
        let result = result.await.unwrap_or_else(|error| Err(error.to_string()));
        match self.health.first_error().or(result.err()) {
            Some(error) => Err(ExportError::Rejected("metrics", error)),
            None => Ok(()),
        }
    }
}

fn span_data(span: Span, origin: SystemTime) -> SpanData {
    let wall = |at: Nanos| origin + Duration::from_nanos(at.0);
    let (mut events, mut links) = (SpanEvents::default(), SpanLinks::default());
    let event = |(at, name, entries)| Event::new(name, wall(at), attributes(entries), 0);
    events.events = span.events.into_iter().map(event).collect();
    events.dropped_count = span.events_dropped;
    links.links = span.links.into_iter().map(context).map(Link::with_context).collect();
    SpanData {
        span_context: context(span.context),
        parent_span_id: span.parent.map_or(SpanId::INVALID, SpanId::from),
        parent_span_is_remote: false,
        span_kind: match span.kind {
            trace::SpanKind::Internal => SpanKind::Internal,
            trace::SpanKind::Client => SpanKind::Client,
            trace::SpanKind::Producer => SpanKind::Producer,
            trace::SpanKind::Consumer => SpanKind::Consumer,
        },
        name: span.name.into(),
        start_time: wall(span.start),
        end_time: wall(span.end),
        attributes: attributes(span.attributes),
        dropped_attributes_count: 0,
        events,
        links,
        status: span.error.map_or(Status::Unset, Status::error),
        instrumentation_scope: scope(),
    }
}

fn context(context: TraceContext) -> SpanContext {
    let (trace, span) = (context.trace.into(), context.span.into());
    SpanContext::new(trace, span, TraceFlags::SAMPLED, false, TraceState::default())
}

fn attributes(entries: Attributes) -> Vec<KeyValue> {
    let attribute = |(name, value): (String, Value)| match value {
        Value::Text(text) => KeyValue::new(name, text),
        Value::Integer(number) => KeyValue::new(name, number),
        Value::Float(number) => KeyValue::new(name, number),
        Value::Bool(flag) => KeyValue::new(name, flag),
    };
    entries.into_iter().map(attribute).collect()
}
