//! Exports a run as OpenTelemetry traces and metrics, and serves the metrics to Prometheus. See docs/telemetry.md.
//!
//! Everything here is derived from the history, so it cannot affect a run. [`LiveExport`] follows a run on its own
//! thread, and [`export`] sends a finished one. Both choose the same spans.

mod collector;
mod endpoint;
mod error;
mod export;
mod logs;
mod metrics;
mod operations;

pub use endpoint::MetricsEndpoint;
pub use error::ExportError;
pub use export::{LiveExport, export};
pub use metrics::{ClientState, METRICS, Metric};
