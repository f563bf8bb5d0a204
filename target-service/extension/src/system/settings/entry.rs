//! The keys of a `system` section of kind `messaging`.

use std::collections::BTreeMap;

use firedrill::scenario::{Name, Systems};
use firedrill_core::base::{HumanDuration, Rate};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use target_service::discovery::HealthRule;

use super::injected_bugs::InjectedBugs;

/// Default number of shards.
pub const SHARDS: u32 = 4;

/// The settings of the messaging service in a scenario.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MessagingEntry {
    /// messaging: one-way latency between zones, the same in both directions: `{ a: { b: 20ms, c: 60ms }, b: { c: 50ms
    /// } }`. Defaults to none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub latency_between_zones: Option<BTreeMap<String, BTreeMap<String, HumanDuration>>>,
    /// messaging: number of shards. Each is a separate consensus group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shards: Option<u32>,
    /// messaging: replicas per shard. Defaults to the number of nodes if there are at most five, and to three
    /// otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u32>,
    /// messaging: system-wide login rate limit, split equally between the nodes. Each node allows a burst of 50 ms
    /// worth of logins, and at least two.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub login_limit: Option<Rate>,
    /// messaging: how the login limit ramps up after each node starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub login_ramp: Option<LoginRampEntry>,
    /// messaging: capacity of each node, in sends per second. Excess requests are queued or rejected. Defaults to
    /// unlimited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capacity: Option<Rate>,
    /// messaging: overrides the per-node capacity in some zones: `{ europe: 60/s }`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capacity_by_zone: Option<BTreeMap<String, Rate>>,
    /// messaging: places the leaders of each user's account and conversation shards in the user's zone, and keeps
    /// conversations within a zone. Leaders that move later are not moved back. Defaults to false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone_affinity: Option<bool>,
    /// messaging: overload protections to disable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disable_protections: Option<Vec<Protection>>,
    /// messaging: minimum election timeout. Each node waits between one and two times this value, and a leader sends
    /// six heartbeats in it. Defaults to 300ms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub election_timeout: Option<HumanDuration>,
    /// messaging: minimum time between two rounds of a node's event loop (group commit). It saves log syncs and packets
    /// under load, and adds up to this much latency at each hop. At most a 30th of `election_timeout`. Defaults to 0s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub batch_interval: Option<HumanDuration>,
    /// messaging: whether a shard switches irreversibly to protocol version 2 once all its nodes support it. Defaults
    /// to true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finalize: Option<bool>,
    /// messaging: gateways per zone. If set, clients connect through gateways, which they look up in the discovery
    /// service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gateways: Option<u32>,
    /// messaging: client versions by name: `{ latest: { share_percent: 65, protocol: 2 }, ... }`. Users are distributed
    /// over cohorts and zones. By default, all clients use the newest protocol.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cohorts: Option<BTreeMap<String, CohortEntry>>,
    /// messaging: adds a reader that fetches the shard map once and never refreshes it. Its reads must be rejected, or
    /// served by a node that has the data. Defaults to false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stale_reader: Option<bool>,
    /// messaging: requires a verification code, delivered by an external provider, for each sign-up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verification: Option<VerificationEntry>,
    /// messaging: runs a status page in a separate process. Requires gateways.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status_page: Option<StatusPageEntry>,
    /// messaging: gateway discovery settings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub discovery: Option<DiscoveryEntry>,
    /// messaging: the gateways' session registry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub registry: Option<RegistryEntry>,
    /// messaging: percentage of the messages between nodes that are dropped, duplicated or reordered, throughout the
    /// run. Defaults to 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(max = 100))]
    pub message_fault_percent: Option<u32>,
    /// messaging: keeps only a few log entries, so that checkpoints and snapshots happen within seconds. Defaults to
    /// false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub small_log: Option<bool>,
    /// messaging: one or more bugs to inject, to show that the checks detect them. Defaults to none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inject_bug: Option<InjectedBugs>,
}

impl MessagingEntry {
    /// Returns whether `protection` is on.
    pub(in crate::system) fn has(&self, protection: Protection) -> bool {
        !self.disable_protections.iter().flatten().any(|it| *it == protection)
    }

    /// Returns the names of the injected bugs.
    pub(in crate::system) fn bugs(&self) -> impl Iterator<Item = &str> {
        self.inject_bug.iter().flat_map(InjectedBugs::names).map(Name::as_str)
    }

    /// Returns the other system whose discovery service this one uses, if any.
    #[must_use]
    pub fn discovery_host(&self) -> Option<&str> {
        self.discovery.as_ref()?.hosted_by.as_deref()
    }
}

/// Returns the messaging systems of `scenario`, by name.
pub(super) fn messaging_systems<'a>(systems: &Systems<'a>) -> Vec<(&'a str, &'a MessagingEntry)> {
    let systems = systems.iter().copied();
    systems
        .filter_map(|(name, system)| Some((name, system.settings()?)))
        .collect()
}

/// Clients of one version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CohortEntry {
    /// Percentage of users in this cohort. The cohorts must add up to 100.
    #[schemars(range(min = 1, max = 100))]
    pub share_percent: u32,
    /// Highest protocol version that these clients support: 1 or 2.
    #[schemars(range(min = 1, max = 2))]
    pub protocol: u32,
}

/// Gateway discovery settings.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DiscoveryEntry {
    /// How long clients cache an answer. Defaults to 10s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<HumanDuration>,
    /// How long clients cache an empty answer. Defaults to 5s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub negative_ttl: Option<HumanDuration>,
    /// What a gateway does with its registration when it cannot reach the store. Defaults to `fail_static`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health_rule: Option<HealthRule>,
    /// Period over which gateways readmit users after a store outage, each at a different time. By default, all are
    /// readmitted at once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub admit_over: Option<HumanDuration>,
    /// Query capacity of the discovery service, shared by all systems that use it. Defaults to unlimited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capacity: Option<Rate>,
    /// Another system whose discovery service also serves this system's gateways, so that their clients share one
    /// queue. By default, each system has its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hosted_by: Option<String>,
}

impl DiscoveryEntry {
    /// Returns the TTLs of an answer and of an empty answer, in milliseconds.
    pub(in crate::system) fn ttls_ms(&self) -> (u64, u64) {
        (
            self.ttl.map_or(10_000, HumanDuration::as_millis),
            self.negative_ttl.map_or(5_000, HumanDuration::as_millis),
        )
    }
}

/// Status page settings.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StatusPageEntry {
    /// The number of undelivered entries that the status page still treats as healthy. Defaults to 500.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backlog_threshold: Option<u64>,
}

/// How sign-ups are verified.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VerificationEntry {
    /// Delivery time of a verification code. Defaults to 0s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delay: Option<HumanDuration>,
}

impl VerificationEntry {
    pub(in crate::system) fn delay_ms(&self) -> u64 {
        self.delay.map_or(0, HumanDuration::as_millis)
    }
}

/// The registry that maps sessions to gateways. Each gateway hosts some of its members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RegistryEntry {
    /// How members synchronise their copies. Defaults to `digests`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<RegistryMode>,
    /// Members per gateway. Defaults to 4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 64))]
    pub members: Option<u32>,
    /// Capacity of each gateway's inbound queue, in messages. Defaults to 4096.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1_000_000))]
    pub queue: Option<u32>,
}

/// How gateways synchronise the session registry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RegistryMode {
    /// Members compare versions, then exchange only what is missing.
    #[default]
    Digests,
    /// Members send their full state to all others on every reconnect. A member whose queue overflows appears dead and
    /// then reconnects, so a storm outlasts its trigger. Gateways are started one at a time.
    Naive,
}

impl RegistryMode {
    /// Returns the name used in scenario files.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Digests => "digests",
            Self::Naive => "naive",
        }
    }
}

/// How the login limit ramps up.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LoginRampEntry {
    /// Initial system-wide limit.
    pub from: Rate,
    /// Time to reach `login_limit`.
    pub over: HumanDuration,
}

/// An overload protection of the messaging service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Protection {
    /// Requests whose deadline has passed are dropped.
    Deadlines,
    /// Each request class has its own queue, and the lowest priority is shed first.
    Priorities,
    /// Requests that would queue for too long are rejected immediately.
    Admission,
    /// Logins are rate-limited.
    LoginLimit,
    /// Bytes in flight between shards are bounded.
    Fanout,
}
