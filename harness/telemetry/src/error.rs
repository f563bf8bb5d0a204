//! The error of an export.

use std::{io, time::Duration};

use firedrill_otlp::SetupError;
use firedrill_report::RenderError;

/// How long the end of a run waits for the collector. The chat service's nodes wait up to 0.6 s before that.
pub(crate) const FLUSH_TIMEOUT: Duration = Duration::from_millis(1300);

/// Why telemetry did not reach the collector.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    /// No collector is configured.
    #[error("no collector is configured; set OTEL_EXPORTER_OTLP_ENDPOINT, for example to http://localhost:4317")]
    NoEndpoint,
    /// A setting is invalid.
    #[error(transparent)]
    Setup(#[from] SetupError),
    /// The history's header is invalid.
    #[error(transparent)]
    Header(#[from] RenderError),
    /// A request with this signal failed after its retries.
    #[error("failed to send {0} to the collector ({1})")]
    Rejected(&'static str, String),
    /// The queue overflowed.
    #[error("{0} spans were dropped because the collector was too slow")]
    Dropped(u64),
    /// The last requests were not answered in time.
    #[error("the collector did not answer within {FLUSH_TIMEOUT:?} of the end of the run")]
    TimedOut,
    /// A thread could not be started, or it panicked.
    #[error("the export thread failed: {0}")]
    Thread(#[source] io::Error),
}

impl ExportError {
    /// Returns whether the settings or the input are at fault, and not the collector.
    #[must_use]
    pub const fn is_setup(&self) -> bool {
        matches!(self, Self::NoEndpoint | Self::Setup(_) | Self::Header(_))
    }
}
