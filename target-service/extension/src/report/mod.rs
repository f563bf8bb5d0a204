//! The chat service's additions to the reports: metrics of its gateways and its discovery service.

mod discovery;
mod registry;

use firedrill_core::{history::History, plan::RecordedPlan};
use firedrill_report::{ReportExtension, Section, register_report_extension};
use firedrill_system::SystemSpec;
use firedrill_workload::LoadSpec;
use serde::{Deserialize as _, Serialize};
use serde_json::json;

use crate::{system::MessagingSpec, workload::spillover_of};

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
        let plan = history.plan();
        let loads = plan.loads.iter().filter(|load| load.system == to);
        let mut loads = loads.filter_map(|load| LoadSpec::deserialize(&load.spec).ok());
        discovery_host(plan, from) == discovery_host(plan, to)
            || loads.any(|load| spillover_of(&load).is_some_and(|it| it.of == from))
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
fn discovery_host(plan: &RecordedPlan, system: &str) -> String {
    let host = || {
        let recorded = plan.systems.iter().find(|it| it.name == system)?;
        let spec: MessagingSpec = SystemSpec::deserialize(&recorded.spec).ok()?.kind.settings()?;
        spec.settings.discovery?.hosted_by
    };
    host().unwrap_or_else(|| system.to_owned())
}

#[cfg(test)]
mod tests {
    use firedrill::{plan, scenario};
    use firedrill_core::history::Header;

    use super::*;

    const SCENARIO: &str = "
version: 2
name: x
description: Three systems.
systems:
  host: { kind: messaging, nodes: 1, gateways: 1 }
  guest: { kind: messaging, nodes: 1, gateways: 1, discovery: { hosted_by: host } }
  rival: { kind: messaging, nodes: 1 }
load:
  - { system: guest, send: { users: 2 }, rate: 1/s }
  - { system: rival, send: { users: 2 }, rate: 1/s }
  - { system: rival, sign_up: { spillover: { of: guest, after: 1s } }, rate: 1/s }
";

    #[test]
    fn shared_discovery_and_spillover_connect_systems() {
        let loaded = scenario::read("x.yaml", SCENARIO).unwrap_or_else(|error| panic!("{error}"));
        let plan = plan::record(&plan::plan(&loaded, None, "process").unwrap()).unwrap();
        let history = History::new(Header::new(plan), Vec::new());
        let affects = |from, to| ChatReport.can_affect(&history, from, to);
        assert!(affects("host", "guest") && affects("guest", "host") && affects("guest", "rival"));
        assert!(!affects("rival", "guest") && !affects("host", "rival"));
    }
}
