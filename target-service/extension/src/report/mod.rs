//! The chat service's additions to the reports: metrics of its gateways and its discovery service.

mod discovery;
mod registry;

use firedrill_core::history::History;
use firedrill_report::{ReportExtension, Section, register_report_extension};
use serde::Serialize;
use serde_json::{Value, json};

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

    /// Systems affect each other if they share a discovery service, or if users of `from` spill over to `to`.
    fn can_affect(&self, history: &History, from: &str, to: &str) -> bool {
        let plan = &history.header.plan;
        let mut loads = list(&plan["loads"]).filter(|load| load["system"] == to);
        discovery_host(plan, from) == discovery_host(plan, to)
            || loads.any(|load| load["life"]["sign_up"]["refugees"]["of"] == from)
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

/// Returns the system whose discovery service lists the gateways of `system`.
fn discovery_host<'a>(plan: &'a Value, system: &'a str) -> &'a str {
    list(&plan["systems"])
        .find(|it| it["name"] == system)
        .and_then(|it| it["kind"]["messaging"]["settings"]["discovery"]["hosted_by"].as_str())
        .unwrap_or(system)
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use firedrill_core::history::Header;

    use super::*;

    #[test]
    fn shared_discovery_and_spillover_connect_systems() {
        let plan = json!({
            "systems": [
                {"name": "host"},
                {"name": "guest", "kind": {"messaging": {"settings": {"discovery": {"hosted_by": "host"}}}}},
                {"name": "rival"},
            ],
            "loads": [{"system": "rival", "life": {"sign_up": {"refugees": {"of": "guest"}}}}],
        });
        let header = Header {
            plan,
            ..Header::default()
        };
        let history = History::new(header, Vec::new());
        let affects = |from, to| ChatReport.can_affect(&history, from, to);
        assert!(affects("host", "guest") && affects("guest", "host") && affects("guest", "rival"));
        assert!(!affects("rival", "guest") && !affects("host", "rival"));
    }
}
