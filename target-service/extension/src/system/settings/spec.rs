//! The messaging service as stored in a plan.

use std::{collections::BTreeMap, fmt};

use firedrill::scenario::{SystemEntry, Systems};
use firedrill_core::base::Rate;
use firedrill_system::SystemError;
use serde::{Deserialize, Serialize};
use target_service::node::Build;

use super::entry::{DiscoveryEntry, MessagingEntry, SHARDS, messaging_systems};

/// The releases that a node can run. `2-bad` is release 2 with a defect.
pub const RELEASES: &[&str] = &["1", "2", "2-bad"];

/// The messaging service: its own settings, and what it needs from the rest of the scenario.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MessagingSpec {
    /// Number of nodes.
    pub nodes: u32,
    /// Number of additional nodes that stay empty until replicas are moved to them.
    pub spares: u32,
    /// Zones, assigned to the nodes round-robin; may be empty.
    pub zones: Vec<String>,
    /// The release that the nodes start with. `None` is the newest.
    pub release: Option<String>,
    /// The other systems that use this system's discovery service, by name.
    pub guests: BTreeMap<String, DiscoveryEntry>,
    /// The settings as written in the scenario.
    pub settings: MessagingEntry,
    /// Leaves unsynced writes in the kernel's page cache, as in production, so that a kill does not lose them. For
    /// benchmarks.
    #[serde(skip)]
    pub uses_page_cache: bool,
}

impl MessagingSpec {
    /// Resolves the system called `name`.
    pub(super) fn new(settings: &MessagingEntry, common: &SystemEntry, name: &str, systems: &Systems<'_>) -> Self {
        let guests = messaging_systems(systems)
            .into_iter()
            .filter(|(_, it)| it.discovery_host() == Some(name));
        Self {
            nodes: u32::try_from(common.nodes.count()).unwrap_or(u32::MAX),
            spares: common.spares.unwrap_or(0),
            zones: common.zones.iter().flatten().map(ToString::to_string).collect(),
            release: common.release.clone(),
            guests: guests
                .filter_map(|(name, it)| Some((name.to_owned(), it.discovery.clone()?)))
                .collect(),
            settings: settings.clone(),
            uses_page_cache: false,
        }
    }

    pub(in crate::system) fn shards(&self) -> u32 {
        self.settings.shards.unwrap_or(SHARDS)
    }

    pub(in crate::system) fn discovery(&self) -> DiscoveryEntry {
        self.settings.discovery.clone().unwrap_or_default()
    }

    pub(in crate::system) fn has_zone_affinity(&self) -> bool {
        self.settings.zone_affinity == Some(true)
    }
}

/// Describes the system in one line.
impl fmt::Display for MessagingSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let settings = &self.settings;
        write!(f, "messaging, {} nodes, {} shards", self.nodes, self.shards())?;
        if self.spares > 0 {
            write!(f, ", {} spares", self.spares)?;
        }
        if !self.zones.is_empty() {
            write!(f, ", zones {}", self.zones.join(" "))?;
        }
        for (from, to) in settings.latency_between_zones.iter().flatten() {
            for (other, latency) in to {
                write!(f, ", {} ms from {from} to {other}", latency.as_millis())?;
            }
        }
        for (zone, capacity) in settings.capacity_by_zone.iter().flatten() {
            write!(f, ", {} sends/s per node in {zone}", capacity.per_s())?;
        }
        if self.has_zone_affinity() {
            write!(f, ", zone affinity")?;
        }
        for (name, cohort) in settings.cohorts.iter().flatten() {
            write!(f, ", {} % {name} (protocol {})", cohort.share_percent, cohort.protocol)?;
        }
        if let Some(limit) = settings.login_limit {
            write!(f, ", at most {} log-ins/s", limit.per_s())?;
        }
        if settings.status_page.is_some() {
            write!(f, ", a status page")?;
        }
        if let Some(verification) = &settings.verification {
            write!(f, ", sign-up verification ({} ms code delay)", verification.delay_ms())?;
        }
        if let Some(per_zone) = settings.gateways {
            let (discovery, registry) = (self.discovery(), settings.registry.unwrap_or_default());
            let ((ttl, negative), rule) = (discovery.ttls_ms(), discovery.health_rule.unwrap_or_default().as_str());
            let mode = registry.mode.unwrap_or_default().as_str();
            write!(
                f,
                ", {per_zone} gateways per zone (TTL {ttl} ms, negative TTL {negative} ms, health rule {rule}, registry {mode})"
            )?;
            if let Some(members) = registry.members {
                write!(f, ", {members} registry members per gateway")?;
            }
            if let Some(queue) = registry.queue {
                write!(f, ", registry queue of {queue} messages")?;
            }
            if let Some(over) = discovery.admit_over {
                write!(f, ", users readmitted over {} ms after an outage", over.as_millis())?;
            }
        }
        if let Some(percent) = settings.message_fault_percent {
            write!(f, ", faults in {percent} % of peer messages")?;
        }
        settings
            .inject_bug
            .iter()
            .try_for_each(|bugs| write!(f, ", INJECTED BUG {bugs}"))
    }
}

/// Returns a rate per second, rounded down.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a rate is positive, and the cast saturates"
)]
pub(in crate::system) const fn whole_rate(rate: &Rate) -> u32 {
    rate.per_s() as u32
}

/// Returns a release's configuration values: the highest protocol version and the build.
pub(in crate::system) fn protocol_and_build(release: &str) -> Result<(u32, Build), SystemError> {
    match release {
        "1" => Ok((1, Build::Good)),
        "2" => Ok((2, Build::Good)),
        "2-bad" => Ok((2, Build::SecondBad)),
        other => Err(SystemError::Invalid(format!(
            "unknown release {other} of the messaging service"
        ))),
    }
}
