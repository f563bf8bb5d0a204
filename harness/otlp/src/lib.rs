//! OTLP exporters for the harness and the chat service, configured by the standard `OTEL_*` variables
//! (<https://opentelemetry.io/docs/specs/otel/protocol/exporter/>).
//!
//! `opentelemetry-otlp` reads the endpoint, headers, timeout and compression. This crate adds the choice of transport,
//! the certificate variables, and [`Health`], which lets a caller skip the final flush to a collector that is down.

mod health;
mod settings;
mod transport;

pub use opentelemetry_otlp::{LogExporter, MetricExporter, SpanExporter};
use opentelemetry_otlp::{Protocol, WithExportConfig as _, WithHttpConfig as _, WithTonicConfig as _};

pub use health::{Health, Monitored};
use settings::Settings;
pub use settings::{SetupError, Signal};

/// Builds an exporter of either signal. Their builders have the same methods but no common trait.
macro_rules! exporter {
    ($exporter:ident, $signal:expr, $health:expr) => {{
        let settings = Settings::from_env($signal)?;
        let exporter = match settings.protocol {
            Protocol::Grpc => match transport::grpc_tls(&settings) {
                Some(tls) => $exporter::builder().with_tonic().with_tls_config(tls),
                None => $exporter::builder().with_tonic(),
            }
            .build(),
            protocol => $exporter::builder()
                .with_http()
                .with_protocol(protocol)
                .with_http_client(transport::http_client(&settings)?)
                .build(),
        };
        Ok(Monitored::new(exporter?, $health))
    }};
}

/// Creates a span exporter that reports to `health`. Its connections run on the current tokio runtime, but it can be
/// called from any thread.
///
/// # Errors
/// Fails if a variable is invalid or a certificate file cannot be used.
pub fn span_exporter(health: &Health) -> Result<Monitored<SpanExporter>, SetupError> {
    exporter!(SpanExporter, Signal::Traces, health)
}

/// Like [`span_exporter`], for metrics.
///
/// # Errors
/// Fails if a variable is invalid or a certificate file cannot be used.
pub fn metric_exporter(health: &Health) -> Result<Monitored<MetricExporter>, SetupError> {
    exporter!(MetricExporter, Signal::Metrics, health)
}

/// Creates the exporter of log records that the environment describes.
///
/// # Errors
/// Fails if a setting is invalid.
pub fn log_exporter(health: &Health) -> Result<Monitored<LogExporter>, SetupError> {
    exporter!(LogExporter, Signal::Logs, health)
}
