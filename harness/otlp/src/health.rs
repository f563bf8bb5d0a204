//! Tracks whether exports succeed. The SDK only logs their errors.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use opentelemetry_sdk::{
    Resource,
    error::OTelSdkResult,
    logs::{LogBatch, LogExporter},
    metrics::{Temporality, data::ResourceMetrics, exporter::PushMetricExporter},
    trace::{SpanData, SpanExporter},
};

/// An export that takes longer marks the collector as down.
const SLOW_EXPORT: Duration = Duration::from_secs(2);

/// The state of one exporter's collector. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Health(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    exporting_since: Option<Instant>,
    last_failed: bool,
    first_error: Option<String>,
}

impl Health {
    /// Returns whether the last export failed, or the current one has taken over two seconds.
    #[must_use]
    pub fn is_down(&self) -> bool {
        let state = self.state();
        state.last_failed || state.exporting_since.is_some_and(|since| since.elapsed() > SLOW_EXPORT)
    }

    /// Returns the error of the first export that failed, after its retries.
    #[must_use]
    pub fn first_error(&self) -> Option<String> {
        self.state().first_error.clone()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    #[expect(clippy::disallowed_methods, reason = "a collector always runs in real time")]
    async fn observe(&self, export: impl Future<Output = OTelSdkResult>) -> OTelSdkResult {
        self.state().exporting_since = Some(Instant::now());
        let result = export.await;
        let mut state = self.state();
        state.exporting_since = None;
        state.last_failed = result.is_err();
        if let Err(error) = &result {
            state.first_error.get_or_insert_with(|| error.to_string());
        }
        result
    }
}

/// An exporter that reports its results to a [`Health`].
#[derive(Debug)]
pub struct Monitored<E> {
    exporter: E,
    health: Health,
}

impl<E> Monitored<E> {
    pub(crate) fn new(exporter: E, health: &Health) -> Self {
        Self {
            exporter,
            health: health.clone(),
        }
    }
}

impl<E: SpanExporter> SpanExporter for Monitored<E> {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        self.health.observe(self.exporter.export(batch)).await
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.exporter.shutdown_with_timeout(timeout)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.exporter.set_resource(resource);
    }
}

impl<E: LogExporter> LogExporter for Monitored<E> {
    async fn export(&self, batch: LogBatch<'_>) -> OTelSdkResult {
        self.health.observe(self.exporter.export(batch)).await
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.exporter.set_resource(resource);
    }
}

impl<E: PushMetricExporter> PushMetricExporter for Monitored<E> {
    async fn export(&self, metrics: &ResourceMetrics) -> OTelSdkResult {
        self.health.observe(self.exporter.export(metrics)).await
    }

    fn force_flush(&self) -> OTelSdkResult {
        self.exporter.force_flush()
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.exporter.shutdown_with_timeout(timeout)
    }

    fn temporality(&self) -> Temporality {
        self.exporter.temporality()
    }
}
