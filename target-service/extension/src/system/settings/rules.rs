//! Validates the settings of the messaging service.

use std::collections::BTreeSet;

use firedrill::scenario::{Findings, Name, SystemEntry, Systems};
use firedrill_core::base::{HumanDuration, did_you_mean};

use super::{
    entry::{MessagingEntry, Protection, SHARDS, messaging_systems},
    injected_bugs::{InjectedBugs, STATUS_PAGE_BUG, injected_bugs},
    spec::RELEASES,
};

/// Maximum nodes, including spares.
const NODES_MAX: u32 = 15;
/// Maximum gateways per zone.
pub(super) const GATEWAYS_MAX: u32 = 8;
/// Maximum registry members and queued messages per gateway.
const REGISTRY_MEMBERS_MAX: u32 = 64;
const REGISTRY_QUEUE_MAX: u32 = 1_000_000;
/// Maximum for `admit_over`.
const ADMIT_OVER_MAX: HumanDuration = HumanDuration::from_secs(3600);
/// Maximum replicas per shard.
const REPLICAS_MAX: u32 = 7;
/// Maximum latency between zones.
const LATENCY_MS_MAX: u64 = 2000;
/// Maximum shards per system.
pub(super) const SHARDS_MAX: u32 = 64;

pub(super) fn validate(
    system: &MessagingEntry,
    common: &SystemEntry,
    systems: &Systems<'_>,
    path: &str,
    findings: &mut Findings<'_>,
) {
    let nodes = u32::try_from(common.nodes.count()).unwrap_or(u32::MAX);
    let all = nodes.saturating_add(common.spares.unwrap_or(0));
    findings.check(all <= NODES_MAX, &format!("{path}.nodes"), || {
        format!("{all} nodes and spares are too many for the chat service; use up to {NODES_MAX}")
    });
    let replicas_max = nodes.clamp(1, REPLICAS_MAX);
    check_count(system.replicas, replicas_max, &format!("{path}.replicas"), findings);
    check_count(system.shards, SHARDS_MAX, &format!("{path}.shards"), findings);
    let bugs = system.inject_bug.iter().flat_map(InjectedBugs::names);
    for bug in bugs.clone() {
        let known = injected_bugs().into_iter().map(|(name, _)| name);
        findings.check(
            known.clone().any(|name| name == bug.as_str()),
            &format!("{path}.inject_bug"),
            || {
                format!(
                    "there is no injected bug `{bug}`; {}",
                    did_you_mean(bug.as_str(), known)
                )
            },
        );
    }
    gateways(system, path, findings);
    cohorts(system, path, findings);
    let stale = system.stale_reader == Some(true);
    findings.check(
        !stale || system.gateways.is_none(),
        &format!("{path}.stale_reader"),
        || "clients behind gateways do not use a shard map; remove `stale_reader` or `gateways`".to_owned(),
    );
    latencies(system, common, path, findings);
    let has_status_page_bug = bugs.clone().any(|bug| bug.as_str() == STATUS_PAGE_BUG);
    findings.check(
        !has_status_page_bug || system.status_page.is_some(),
        &format!("{path}.inject_bug"),
        || format!("the injected bug `{STATUS_PAGE_BUG}` requires a status page; add `status_page: {{}}`"),
    );
    if let Some(timeout) = system.election_timeout {
        findings.check(
            (50..=60_000).contains(&timeout.as_millis()),
            &format!("{path}.election_timeout"),
            || format!("`{timeout}` is out of range; use 50ms to 60s"),
        );
    }
    if let Some(interval) = system.batch_interval {
        let max = system.election_timeout.map_or(300, |it| it.as_millis()) / 30;
        findings.check(
            interval.as_millis() <= max.min(1000),
            &format!("{path}.batch_interval"),
            || format!("`{interval}` is too long; use at most a 30th of `election_timeout`, and at most 1s"),
        );
    }
    if let Some(percent) = system.message_fault_percent {
        findings.check(percent <= 100, &format!("{path}.message_fault_percent"), || {
            format!("`{percent}` is out of range; use 0 to 100")
        });
    }
    if let Some(release) = &common.release {
        findings.check(RELEASES.contains(&release.as_str()), &format!("{path}.release"), || {
            format!(
                "there is no release `{release}`; {}",
                did_you_mean(release, RELEASES.iter().copied())
            )
        });
    }
    overload(system, common, path, findings);
    discovery(systems, system, path, findings);
    if common.project.is_some() {
        attached(system, common, path, findings);
    }
}

/// Rejects the settings that configure nodes or links, because running nodes would ignore them.
fn attached(system: &MessagingEntry, common: &SystemEntry, path: &str, findings: &mut Findings<'_>) {
    let given = serde_json::to_value(system).unwrap_or_default();
    let own = given.as_object().into_iter().flat_map(serde_json::Map::keys);
    let common = [
        common.spares.map(|_| "spares"),
        common.release.as_ref().map(|_| "release"),
    ];
    for key in own.map(String::as_str).chain(common.into_iter().flatten()) {
        let applies = ["shards", "cohorts", "stale_reader"].contains(&key);
        findings.check(applies, &format!("{path}.{key}"), || {
            format!("with `project`, the nodes are configured outside the scenario; remove `{key}`")
        });
    }
}

fn discovery(systems: &Systems<'_>, system: &MessagingEntry, path: &str, findings: &mut Findings<'_>) {
    if let Some(capacity) = system.discovery.as_ref().and_then(|it| it.capacity) {
        let path = format!("{path}.discovery.capacity");
        findings.check(capacity.per_s() >= 1.0, &path, || {
            format!("`capacity: {capacity}` is too low; use at least 1/s")
        });
        if let Some(host) = system.discovery_host() {
            findings.add(
                &path,
                format!("the discovery service belongs to `{host}`; set `capacity` there"),
            );
        }
    }
    let Some(host) = system.discovery_host() else { return };
    let mut hosts = messaging_systems(systems);
    hosts.retain(|(_, it)| it.gateways.is_some() && it.discovery_host().is_none());
    if hosts.iter().all(|(name, _)| *name != host) {
        let remedy = if hosts.is_empty() {
            "add one with `gateways: 1` under `systems`".to_owned()
        } else {
            did_you_mean(host, hosts.iter().map(|(name, _)| *name))
        };
        findings.add(
            &format!("{path}.discovery.hosted_by"),
            format!("`{host}` is not a system with its own discovery service; {remedy}"),
        );
    }
}

/// Validates that each latency is in range and connects two distinct known zones, with each pair listed once.
fn latencies(system: &MessagingEntry, common: &SystemEntry, path: &str, findings: &mut Findings<'_>) {
    let zones: Vec<String> = common.zones.iter().flatten().map(ToString::to_string).collect();
    let known = |zone: &String| zones.contains(zone);
    let mut pairs = BTreeSet::new();
    for (from, to) in system.latency_between_zones.iter().flatten() {
        for (other, latency) in to {
            let path = format!("{path}.latency_between_zones.{from}.{other}");
            findings.check(known(from) && known(other) && from != other, &path, || {
                format!(
                    "`{from}` and `{other}` must be two different zones; the zones are {}",
                    zones.join(", ")
                )
            });
            findings.check(pairs.insert((from.min(other), from.max(other))), &path, || {
                format!("`{from}` and `{other}` are listed twice; the latency is the same in both directions")
            });
            findings.check(latency.as_millis() <= LATENCY_MS_MAX, &path, || {
                format!("`{latency}` is out of range; use at most {LATENCY_MS_MAX}ms")
            });
        }
    }
}

fn gateways(system: &MessagingEntry, path: &str, findings: &mut Findings<'_>) {
    if let Some(gateways) = system.gateways {
        findings.check(
            (1..=GATEWAYS_MAX).contains(&gateways),
            &format!("{path}.gateways"),
            || format!("`gateways: {gateways}` is out of range; use 1 to {GATEWAYS_MAX} per zone"),
        );
        let registry = system.registry.unwrap_or_default();
        for (name, given, max) in [
            ("members", registry.members, REGISTRY_MEMBERS_MAX),
            ("queue", registry.queue, REGISTRY_QUEUE_MAX),
        ] {
            check_count(given, max, &format!("{path}.registry.{name}"), findings);
        }
        if let Some(over) = system.discovery.as_ref().and_then(|it| it.admit_over) {
            findings.check(
                !over.get().is_zero() && over <= ADMIT_OVER_MAX,
                &format!("{path}.discovery.admit_over"),
                || {
                    format!(
                        "`admit_over: {over}` is out of range; use more than 0s and at most {ADMIT_OVER_MAX}, \
                         or remove it to admit all users at once"
                    )
                },
            );
        }
        return;
    }
    for (name, given) in [
        ("discovery", system.discovery.is_some()),
        ("registry", system.registry.is_some()),
        ("status_page", system.status_page.is_some()),
    ] {
        findings.check(!given, &format!("{path}.{name}"), || {
            format!("`{name}` requires gateways, but there are none; add `gateways: 1`")
        });
    }
}

fn cohorts(system: &MessagingEntry, path: &str, findings: &mut Findings<'_>) {
    let Some(cohorts) = &system.cohorts else { return };
    let path = format!("{path}.cohorts");
    let sum: u64 = cohorts.values().map(|cohort| u64::from(cohort.share_percent)).sum();
    findings.check(sum == 100, &path, || {
        format!("the cohort shares add up to {sum}%; make them add up to 100")
    });
    findings.check(system.gateways.is_none(), &path, || {
        "gateways hide their clients' protocol version; remove `cohorts` or `gateways`".to_owned()
    });
    for (name, cohort) in cohorts {
        let path = format!("{path}.{name}");
        findings.check(name.parse::<Name>().is_ok(), &path, || {
            format!("`{name}` is not a valid name; use lower-case letters, digits and dashes, starting with a letter")
        });
        findings.check(cohort.share_percent > 0, &format!("{path}.share_percent"), || {
            "`share_percent: 0` gives the cohort no users; remove the cohort".to_owned()
        });
        findings.check((1..=2).contains(&cohort.protocol), &format!("{path}.protocol"), || {
            format!("there is no protocol version {}; use 1 or 2", cohort.protocol)
        });
    }
}

/// Validates the capacity, zone affinity and login ramp settings.
fn overload(system: &MessagingEntry, common: &SystemEntry, path: &str, findings: &mut Findings<'_>) {
    let zones: Vec<&str> = common.zones.iter().flatten().map(Name::as_str).collect();
    let by_zone = system.capacity_by_zone.iter().flatten();
    let by_zone = by_zone.map(|(zone, capacity)| (format!("{path}.capacity_by_zone.{zone}"), Some(zone), capacity));
    let all = system.capacity.iter();
    let all = all.map(|capacity| (format!("{path}.capacity"), None, capacity));
    for (path, zone, capacity) in all.chain(by_zone) {
        let is_integer = capacity.per_s() >= 1.0 && capacity.per_s().fract() == 0.0;
        findings.check(is_integer, &path, || {
            format!("`{capacity}` is invalid; use a whole number of sends per second, at least 1/s")
        });
        if let Some(zone) = zone.filter(|zone| !zones.contains(&zone.as_str())) {
            let hint = did_you_mean(zone, zones.iter().copied());
            findings.add(&path, format!("there is no zone `{zone}`; {hint}"));
        }
    }
    if system.zone_affinity == Some(true) {
        let shards = usize::try_from(system.shards.unwrap_or(SHARDS)).unwrap_or(usize::MAX);
        let room = !zones.is_empty() && zones.len() <= shards.min(common.nodes.count());
        findings.check(room, &format!("{path}.zone_affinity"), || {
            format!(
                "`zone_affinity` cannot cover {} zones with {} nodes and {shards} shards; use at least one \
                 zone, and at least as many nodes and shards as zones",
                zones.len(),
                common.nodes.count()
            )
        });
    }
    if let Some(limit) = system.login_limit {
        let disabled = system.disable_protections.as_deref().unwrap_or_default();
        findings.check(
            !disabled.contains(&Protection::LoginLimit),
            &format!("{path}.login_limit"),
            || {
                format!(
                    "`login_limit: {limit}` has no effect, because `disable_protections` lists it; remove one of them"
                )
            },
        );
    }
    if let Some(ramp) = &system.login_ramp {
        let path = format!("{path}.login_ramp");
        let limit = system.login_limit.map(|limit| limit.per_s());
        findings.check(limit.is_some(), &path, || {
            "`login_ramp` requires a limit; add `login_limit: ...`".to_owned()
        });
        findings.check(
            limit.is_none_or(|limit| ramp.from.per_s() <= limit),
            &format!("{path}.from"),
            || format!("`from: {}` is above `login_limit`; use at most that rate", ramp.from),
        );
        findings.check(!ramp.over.get().is_zero(), &format!("{path}.over"), || {
            "`over: 0s` is not a ramp; use a longer duration, or remove `login_ramp`".to_owned()
        });
    }
}

/// Checks that the number at `path`, if it is given, is from 1 to `max`.
fn check_count(given: Option<u32>, max: u32, path: &str, findings: &mut Findings<'_>) {
    let (given, key) = (given.unwrap_or(1), path.rsplit('.').next().unwrap_or(path));
    findings.check((1..=max).contains(&given), path, || {
        format!("`{key}: {given}` is out of range; use 1 to {max}")
    });
}
