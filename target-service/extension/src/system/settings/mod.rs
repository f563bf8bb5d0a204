//! The settings of the messaging service: scenario keys, their validation, and their resolved form in a plan.

mod entry;
mod injected_bugs;
mod rules;
mod spec;

use std::collections::BTreeSet;

pub use entry::{
    CohortEntry, DiscoveryEntry, LoginRampEntry, MessagingEntry, Protection, RegistryEntry, RegistryMode, SHARDS,
    StatusPageEntry, VerificationEntry,
};
use firedrill::scenario::{Findings, SystemEntry, SystemSettings, Systems};
use firedrill_core::target::{NodeName, Topology, TopologyNode, group_of};
pub use injected_bugs::{InjectedBugs, injected_bugs};
pub use spec::{MessagingSpec, RELEASES};
pub(super) use spec::{protocol_and_build, whole_rate};

/// Maximum size of the placement group, which consists of the first initial members.
const PLACEMENT_MEMBERS_MAX: usize = 5;

impl SystemSettings for MessagingEntry {
    fn validate(&self, system: &SystemEntry, systems: &Systems<'_>, path: &str, findings: &mut Findings<'_>) {
        rules::validate(self, system, systems, path, findings);
    }

    fn topology(&self, system: &SystemEntry) -> Topology {
        let mut names = system.nodes.names();
        let placement_members = placement_members_of(&names);
        names.extend(system.spare_names());
        let zones: Vec<String> = system.zones.iter().flatten().map(ToString::to_string).collect();
        let gateways = gateway_names(&zones, self.gateways.unwrap_or(0).min(rules::GATEWAYS_MAX)).into_iter();
        Topology {
            groups: (0..self.shards.unwrap_or(SHARDS).min(rules::SHARDS_MAX))
                .map(|shard| (group_of(shard), names.iter().cloned().collect()))
                .collect(),
            gateways: gateways.map(|(name, zone)| TopologyNode { name, zone }).collect(),
            placement_members,
            releases: RELEASES.iter().map(|&release| release.to_owned()).collect(),
            ..system.topology_of(names)
        }
    }

    fn plan(&self, name: &str, system: &SystemEntry, systems: &Systems<'_>) -> serde_json::Result<serde_json::Value> {
        serde_json::to_value(MessagingSpec::new(self, system, name, systems))
    }

    fn has_spares_and_releases(&self) -> bool {
        true
    }

    fn can_attach(&self) -> bool {
        true
    }

    fn depends_on_other_system(&self) -> bool {
        self.discovery_host().is_some()
    }

    fn reports(&self, metric: &str) -> bool {
        metric != "all_clear" || self.status_page.is_some()
    }

    fn cohorts(&self) -> Vec<String> {
        self.cohorts.iter().flatten().map(|(name, _)| name.clone()).collect()
    }
}

/// Returns the members of the placement group, given the system's initial members.
pub(super) fn placement_members_of(initial_members: &[NodeName]) -> BTreeSet<NodeName> {
    initial_members.iter().take(PLACEMENT_MEMBERS_MAX).cloned().collect()
}

/// Returns the name and zone of each gateway in order, with `per_zone` gateways per zone.
pub(super) fn gateway_names(zones: &[String], per_zone: u32) -> Vec<(NodeName, String)> {
    let each = |prefix: String, zone: &str| {
        let zone = zone.to_owned();
        (1..=per_zone).map(move |number| (format!("{prefix}{number}"), zone.clone()))
    };
    if zones.is_empty() {
        return each("gw-".to_owned(), "").collect();
    }
    let zones = zones.iter();
    zones.flat_map(|zone| each(format!("gw-{zone}-"), zone)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placement_group_is_first_five_nodes() {
        let members = |count| placement_members_of(&(1..=count).map(|i: u32| format!("n{i}")).collect::<Vec<_>>());
        assert_eq!(members(3).len(), 3);
        let seven = members(7);
        assert!(seven.len() == 5 && seven.contains("n5"), "{seven:?}");
    }

    #[test]
    fn gateway_names_include_zone() {
        let names = |zones: &[&str]| -> Vec<String> {
            let zones: Vec<String> = zones.iter().map(ToString::to_string).collect();
            let named = gateway_names(&zones, 2).into_iter();
            named.map(|(name, zone)| format!("{name} in {zone}")).collect()
        };
        assert_eq!(names(&[]), ["gw-1 in ", "gw-2 in "]);
        assert_eq!(
            names(&["a", "b"]),
            ["gw-a-1 in a", "gw-a-2 in a", "gw-b-1 in b", "gw-b-2 in b"]
        );
    }
}
