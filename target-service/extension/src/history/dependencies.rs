//! Which chat systems of one run can affect each other.

use firedrill_core::plan::RecordedPlan;
use firedrill_system::SystemSpec;
use firedrill_workload::LoadSpec;
use serde::Deserialize as _;

use crate::{system::MessagingSpec, workload::spillover_of};

/// Returns whether `to` is a chat system that shares no discovery service with `from`, and takes none of its users.
pub(super) fn is_independent(plan: &RecordedPlan, from: &str, to: &str) -> bool {
    let loads = plan.loads.iter().filter(|load| load.system == to);
    let mut loads = loads.filter_map(|load| LoadSpec::deserialize(&load.spec).ok());
    discovery_host(plan, to).is_some_and(|host| discovery_host(plan, from) != Some(host))
        && !loads.any(|load| spillover_of(&load).is_some_and(|it| it.of == from))
}

/// Returns the system whose discovery service lists the gateways of `system`, or `None` if it is not a chat system.
fn discovery_host(plan: &RecordedPlan, system: &str) -> Option<String> {
    let recorded = plan
        .systems
        .iter()
        .find(|it| it.name == system && it.kind == "messaging")?;
    let spec: MessagingSpec = SystemSpec::deserialize(&recorded.spec).ok()?.kind.settings()?;
    let host = spec.settings.discovery.and_then(|it| it.hosted_by);
    Some(host.unwrap_or_else(|| system.to_owned()))
}

#[cfg(test)]
mod tests {
    use firedrill::{plan, scenario};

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
        let affects = |from, to| !is_independent(&plan, from, to);
        assert!(affects("host", "guest") && affects("guest", "host") && affects("guest", "rival"));
        assert!(!affects("rival", "guest") && !affects("host", "rival"));
    }
}
