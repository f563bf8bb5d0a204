//! The chat service's additions to the reports: metrics of its gateways and its discovery service.

mod discovery;
mod registry;

use firedrill_analysis::{
    register_report_extension,
    verdict::result::{ReportExtension, Section},
    window::History,
};
use serde::Serialize;
use serde_json::json;

struct ChatReport;

register_report_extension!(ChatReport);

impl ReportExtension for ChatReport {
    fn name(&self) -> &'static str {
        "chat"
    }

    fn sections(&self, history: &History) -> Vec<Section> {
        let registry = section("registry", &registry::registry_metrics(history), |it| {
            format!(
                "session registry of {} gateways: {} messages received, {} dropped, peak queue {} of {}",
                it.gateways, it.messages, it.dropped, it.queue_peak, it.queue_max
            )
        });
        let discovery = section("discovery", &discovery::discovery_metrics(history), |it| {
            format!(
                "discovery queries for {}: {:.1}/s in steady state, {:.1}/s at the peak",
                it.system, it.steady_per_s, it.peak_per_s
            )
        });
        registry.into_iter().chain(discovery).collect()
    }
}

/// Returns a section with one line per system, or `None` if no system has metrics.
fn section<T: Serialize>(key: &'static str, systems: &[T], line: impl Fn(&T) -> String) -> Option<Section> {
    (!systems.is_empty()).then(|| Section {
        key,
        json: json!(systems),
        lines: systems.iter().map(line).collect(),
    })
}
