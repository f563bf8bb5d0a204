//! Resolves the scenario settings of the messaging service, and describes the result.

use std::collections::BTreeMap;

use firedrill::scenario::{Scenario, SystemEntry};
use serde_json::json;

use super::{
    entry::{MessagingEntry, SHARDS, messaging_systems},
    spec::{CohortSpec, GatewaysSpec, GuestSpec, MessagingSpec, StatusPageSpec, VerificationSpec},
};

/// Default TTLs of cached discovery answers, with and without gateways.
const DISCOVERY_TTL_MS: u64 = 10_000;
const NEGATIVE_TTL_MS: u64 = 5_000;
/// Default backlog that the status page still treats as healthy.
const BACKLOG_THRESHOLD: u64 = 500;

/// Returns the systems that use the discovery service of `host`.
fn guests(scenario: &Scenario, host: &str) -> Vec<GuestSpec> {
    let guest = |(name, system): (&str, &MessagingEntry)| {
        let (ttl_ms, negative_ttl_ms) = ttls_ms(system);
        (system.discovery_host() == Some(host)).then(|| GuestSpec {
            name: name.to_owned(),
            ttl_ms,
            negative_ttl_ms,
        })
    };
    messaging_systems(scenario).into_iter().filter_map(guest).collect()
}

/// Returns the discovery TTL and the negative TTL.
fn ttls_ms(system: &MessagingEntry) -> (u64, u64) {
    let discovery = system.discovery.clone().unwrap_or_default();
    (
        discovery.ttl.map_or(DISCOVERY_TTL_MS, |ttl| ttl.as_millis()),
        discovery.negative_ttl.map_or(NEGATIVE_TTL_MS, |ttl| ttl.as_millis()),
    )
}

fn gateways(system: &MessagingEntry, per_zone: u32, guests: Vec<GuestSpec>) -> GatewaysSpec {
    let discovery = system.discovery.clone().unwrap_or_default();
    let registry = system.registry.unwrap_or_default();
    let (ttl_ms, negative_ttl_ms) = ttls_ms(system);
    GatewaysSpec {
        per_zone,
        ttl_ms,
        negative_ttl_ms,
        health_rule: discovery.health_rule.unwrap_or_default().as_str().to_owned(),
        registry: registry.mode.unwrap_or_default().as_str().to_owned(),
        registry_members: registry.members,
        registry_queue: registry.queue,
        admit_over_ms: discovery
            .admit_over
            .map_or(0, firedrill_core::base::HumanDuration::as_millis),
        answers_per_s: discovery.capacity.map(|capacity| truncate_rate(capacity.per_s())),
        hosted_by: discovery.hosted_by,
        guests,
    }
}

fn latencies(system: &MessagingEntry) -> BTreeMap<String, BTreeMap<String, u64>> {
    let each = system.latency_between_zones.iter().flatten();
    each.map(|(from, to)| {
        let to = to.iter().map(|(zone, latency)| (zone.clone(), latency.as_millis()));
        (from.clone(), to.collect())
    })
    .collect()
}

/// Resolves the settings of the system called `name`.
pub(super) fn spec(system: &MessagingEntry, common: &SystemEntry, name: &str, scenario: &Scenario) -> MessagingSpec {
    let mut settings = BTreeMap::new();
    if let Some(timeout) = system.election_timeout {
        let min = timeout.as_millis();
        let timing = json!({
            "tick_ms": (min / 30).clamp(1, 1000),
            "heartbeat_ms": min / 6,
            "election_ms_min": min,
            "election_ms_max": min * 2,
        });
        settings.insert("timing".to_owned(), timing);
    }
    if let Some(capacity) = system.capacity {
        settings.insert("capacity.per_second".to_owned(), truncate_rate(capacity.per_s()).into());
    }
    if let Some(ramp) = &system.login_ramp {
        let nodes = u32::try_from(common.nodes.count()).unwrap_or(u32::MAX);
        let from = truncate_rate((ramp.from.per_s() / f64::from(nodes.max(1))).ceil());
        let ramp = json!({ "from_per_second": from, "over_ms": ramp.over.as_millis() });
        settings.insert("login_ramp".to_owned(), ramp);
    }
    if let Some(release) = &common.release {
        settings.insert("release".to_owned(), release.clone().into());
    }
    if let Some(finalize) = system.finalize {
        settings.insert("versions.finalize".to_owned(), finalize.into());
    }
    for protection in system.disable_protections.iter().flatten() {
        settings.insert(format!("protections.{}", protection.name()), false.into());
    }
    MessagingSpec {
        nodes: u32::try_from(common.nodes.count()).unwrap_or(u32::MAX),
        zones: common.zones.iter().flatten().map(ToString::to_string).collect(),
        shards: system.shards.unwrap_or(SHARDS),
        login_per_s: system.login_limit.map(|rate| rate.per_s()),
        inject_bug: system.inject_bug.as_ref().map(ToString::to_string),
        gateways: system
            .gateways
            .map(|per_zone| gateways(system, per_zone, guests(scenario, name))),
        latency_ms: latencies(system),
        capacity_by_zone: system
            .capacity_by_zone
            .iter()
            .flatten()
            .map(|(zone, capacity)| (zone.clone(), truncate_rate(capacity.per_s())))
            .collect(),
        zone_affinity: system.zone_affinity.unwrap_or(false),
        cohorts: system
            .cohorts
            .iter()
            .flatten()
            .map(|(name, cohort)| CohortSpec {
                name: name.clone(),
                share_percent: cohort.share_percent,
                protocol: cohort.protocol,
            })
            .collect(),
        replicas: system.replicas,
        spares: common.spares.unwrap_or(0),
        status_page: system.status_page.as_ref().map(|page| StatusPageSpec {
            backlog_threshold: page.backlog_threshold.unwrap_or(BACKLOG_THRESHOLD),
        }),
        verification: system.verification.as_ref().map(|it| VerificationSpec {
            delay_ms: it.delay.map_or(0, firedrill_core::base::HumanDuration::as_millis),
        }),
        stale_reader: system.stale_reader.unwrap_or(false),
        settings,
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a rate is positive, and the cast saturates"
)]
const fn truncate_rate(rate: f64) -> u32 {
    rate as u32
}

/// Describes the system in one line.
pub(in crate::system) fn describe(spec: &MessagingSpec) -> String {
    let mut text = format!("messaging, {} nodes, {} shards", spec.nodes, spec.shards);
    if spec.spares > 0 {
        text += &format!(", {} spares", spec.spares);
    }
    if !spec.zones.is_empty() {
        text += &format!(", zones {}", spec.zones.join(" "));
    }
    for (from, to) in &spec.latency_ms {
        for (other, ms) in to {
            text += &format!(", {ms} ms from {from} to {other}");
        }
    }
    for (zone, capacity) in &spec.capacity_by_zone {
        text += &format!(", {capacity} sends/s per node in {zone}");
    }
    if spec.zone_affinity {
        text += ", zone affinity";
    }
    for cohort in &spec.cohorts {
        let (share, name, protocol) = (cohort.share_percent, &cohort.name, cohort.protocol);
        text += &format!(", {share} % {name} (protocol {protocol})");
    }
    if let Some(limit) = spec.login_per_s {
        text += &format!(", at most {limit} log-ins/s");
    }
    if spec.status_page.is_some() {
        text += ", a status page";
    }
    if let Some(verification) = &spec.verification {
        text += &format!(", sign-up verification ({} ms code delay)", verification.delay_ms);
    }
    if let Some(gateways) = &spec.gateways {
        text += &format!(
            ", {} gateways per zone (TTL {} ms, negative TTL {} ms, health rule {}, registry {})",
            gateways.per_zone, gateways.ttl_ms, gateways.negative_ttl_ms, gateways.health_rule, gateways.registry
        );
        if let Some(members) = gateways.registry_members {
            text += &format!(", {members} registry members per gateway");
        }
        if let Some(queue) = gateways.registry_queue {
            text += &format!(", registry queue of {queue} messages");
        }
        if gateways.admit_over_ms > 0 {
            let ms = gateways.admit_over_ms;
            text += &format!(", users readmitted over {ms} ms after an outage");
        }
    }
    if let Some(inject_bug) = &spec.inject_bug {
        text += &format!(", INJECTED BUG {inject_bug}");
    }
    text
}
