//! A node's telemetry: [`logs`] on standard error, and spans and metrics over OTLP. The export is enabled by
//! `OTEL_EXPORTER_OTLP_ENDPOINT`, or separately by `OTEL_EXPORTER_OTLP_TRACES_ENDPOINT` and
//! `OTEL_EXPORTER_OTLP_METRICS_ENDPOINT`. target-service/docs/metrics.md lists the metrics.
//!
//! Spans are bounded in three ways: a [`CallSampler`] limits the rate unless `OTEL_TRACES_SAMPLER` is set, the SDK's
//! queue drops spans beyond 2048 (`OTEL_BSP_MAX_QUEUE_SIZE`), and shutdown waits at most two seconds. Skipped and
//! dropped spans are counted and logged.

use std::{env, time::Duration};

use chat_node::NodeConfig;
use chat_state::env::Clock;
use opentelemetry::{KeyValue, trace::TracerProvider as _};
use opentelemetry_otlp::{MetricExporter, SpanExporter};
use opentelemetry_sdk::{
    Resource,
    metrics::{PeriodicReader, SdkMeterProvider},
    propagation::TraceContextPropagator,
    trace::{BatchConfigBuilder, BatchSpanProcessor, SdkTracerProvider},
};
use tracing_subscriber::{layer::SubscriberExt as _, util::SubscriberInitExt as _};

use super::{logs, sampler::CallSampler, setup::SetupError};

/// Timeout of the final flush on shutdown.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// Default span batching delay, overridden by `OTEL_BSP_SCHEDULE_DELAY`. Shorter than the SDK's five seconds, because a
/// killed node loses its unsent spans.
const SPAN_EXPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Default metric export interval, overridden by `OTEL_METRIC_EXPORT_INTERVAL`.
const METRIC_EXPORT_INTERVAL: Duration = Duration::from_secs(5);

/// The process's telemetry providers, active until [`Telemetry::shutdown`].
#[derive(Debug)]
pub(super) struct Telemetry {
    spans: Option<SdkTracerProvider>,
    metrics: Option<SdkMeterProvider>,
    sampler: Option<CallSampler>,
}

/// Returns whether a signal is enabled, given the names of its `endpoint` and `exporter` variables.
fn is_enabled(endpoint: &str, exporter: &str) -> bool {
    let is = |name: &str, value: &str| env::var(name).is_ok_and(|it| it.trim().eq_ignore_ascii_case(value));
    let set = |name: &str| env::var(name).is_ok_and(|value| !value.trim().is_empty());
    let off = is("OTEL_SDK_DISABLED", "true") || is(exporter, "none");
    !off && (set("OTEL_EXPORTER_OTLP_ENDPOINT") || set(endpoint))
}

fn wants_spans() -> bool {
    is_enabled("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "OTEL_TRACES_EXPORTER")
}

fn wants_metrics() -> bool {
    is_enabled("OTEL_EXPORTER_OTLP_METRICS_ENDPOINT", "OTEL_METRICS_EXPORTER")
}

impl Telemetry {
    /// Starts logging, and the span and metric exports if enabled. Must be called on the runtime that will run the
    /// export, and before the node is created, because it acquires its instruments then.
    ///
    /// # Errors
    /// Fails if the environment variables are invalid.
    pub(super) fn start(config: &NodeConfig) -> Result<Self, SetupError> {
        let sampler =
            (wants_spans() && env::var_os("OTEL_TRACES_SAMPLER").is_none()).then(|| CallSampler::new(Clock::system()));
        let spans = match wants_spans() {
            true => Some(provider(config, sampler.clone())?),
            false => None,
        };
        let metrics = match wants_metrics() {
            true => Some(meters(config)?),
            false => None,
        };
        if let Some(metrics) = &metrics {
            opentelemetry::global::set_meter_provider(metrics.clone());
        }
        let logs = logs::layer()?;
        let exported = spans
            .as_ref()
            .map(|provider| tracing_opentelemetry::layer().with_tracer(provider.tracer("target-service")));
        if spans.is_some() {
            opentelemetry::global::set_text_map_propagator(TraceContextPropagator::new());
        }
        // If an embedding program has already installed a subscriber, that one is used.
        let _ = tracing_subscriber::registry()
            .with(logs::filter())
            .with(logs)
            .with(exported)
            .try_init();
        Ok(Self {
            spans,
            metrics,
            sampler,
        })
    }

    /// Flushes the remaining spans and metrics, with a timeout.
    pub(super) fn shutdown(self) {
        if let Some(left_out) = self.sampler.map(|sampler| sampler.left_out())
            && left_out > 0
        {
            tracing::info!(left_out, "calls skipped by the trace sampler");
        }
        if let Some(spans) = self.spans
            && let Err(error) = spans.shutdown_with_timeout(FLUSH_TIMEOUT)
        {
            tracing::warn!(%error, "the last spans were not exported");
        }
        if let Some(metrics) = self.metrics
            && let Err(error) = metrics.shutdown_with_timeout(FLUSH_TIMEOUT)
        {
            tracing::warn!(%error, "the last metrics were not exported");
        }
    }
}

fn resource(config: &NodeConfig) -> Resource {
    let mut resource = Resource::builder().with_attributes([
        KeyValue::new("service.instance.id", config.node.to_string()),
        KeyValue::new("firedrill.zone", config.zone.clone()),
    ]);
    if env::var_os("OTEL_SERVICE_NAME").is_none() {
        resource = resource.with_service_name("target-service");
    }
    resource.build()
}

fn meters(config: &NodeConfig) -> Result<SdkMeterProvider, SetupError> {
    let exporter = MetricExporter::builder().with_tonic().build()?;
    let mut reader = PeriodicReader::builder(exporter);
    if env::var_os("OTEL_METRIC_EXPORT_INTERVAL").is_none() {
        reader = reader.with_interval(METRIC_EXPORT_INTERVAL);
    }
    let provider = SdkMeterProvider::builder().with_resource(resource(config));
    Ok(provider.with_reader(reader.build()).build())
}

fn provider(config: &NodeConfig, sampler: Option<CallSampler>) -> Result<SdkTracerProvider, SetupError> {
    let exporter = SpanExporter::builder().with_tonic().build()?;
    let mut batch = BatchConfigBuilder::default();
    if env::var_os("OTEL_BSP_SCHEDULE_DELAY").is_none() {
        batch = batch.with_scheduled_delay(SPAN_EXPORT_INTERVAL);
    }
    let processor = BatchSpanProcessor::builder(exporter).with_batch_config(batch.build());
    let mut provider = SdkTracerProvider::builder()
        .with_resource(resource(config))
        .with_span_processor(processor.build());
    if let Some(sampler) = sampler {
        provider = provider.with_sampler(sampler);
    }
    Ok(provider.build())
}
