//! The resolved settings of the messaging service, as stored in a plan.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The releases that a node can run. `2-bad` is release 2 with a defect.
pub const RELEASES: &[&str] = &["1", "2", "2-bad"];

/// The messaging service.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MessagingSpec {
    /// Number of nodes.
    pub nodes: u32,
    /// Zones, assigned to the nodes round-robin; may be empty.
    pub zones: Vec<String>,
    /// Number of shards.
    pub shards: u32,
    /// Login rate limit per second for the whole service, divided among the nodes. `None` means unlimited.
    pub login_per_s: Option<f64>,
    /// Names of injected bugs, separated by `+`.
    #[serde(rename = "plant")]
    pub inject_bug: Option<String>,
    /// Gateway settings, if clients connect through gateways.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gateways: Option<GatewaysSpec>,
    /// One-way latency in milliseconds between pairs of zones, applied in both directions.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub latency_ms: BTreeMap<String, BTreeMap<String, u64>>,
    /// Client cohorts by protocol version. If empty, all clients use the newest version.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cohorts: Vec<CohortSpec>,
    /// Replication factor. `None` uses the nodes' default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u32>,
    /// Number of additional nodes that stay empty until replicas are moved to them.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub spares: u32,
    /// Status page settings, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status_page: Option<StatusPageSpec>,
    /// Sign-up verification settings, if sign-ups are verified.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verification: Option<VerificationSpec>,
    /// Whether to add a reader that never refreshes its shard map.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stale_reader: bool,
    /// Per-zone overrides of node capacity, in sends per second.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub capacity_by_zone: BTreeMap<String, u32>,
    /// Whether each zone's clients have their accounts and conversations on shards led from that zone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "home_in_zone")]
    pub zone_affinity: bool,
    /// Additional node settings, keyed as in the node configuration.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<String, serde_json::Value>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde requires this signature")]
const fn is_zero(number: &u32) -> bool {
    *number == 0
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde requires this signature")]
const fn is_none(ms: &u64) -> bool {
    *ms == 0
}

/// A cohort of clients with the same protocol version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CohortSpec {
    /// Its name.
    pub name: String,
    /// Its percentage of all users.
    pub share_percent: u32,
    /// The highest protocol version that its clients support.
    pub protocol: u32,
}

/// The status page of a messaging service with gateways.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StatusPageSpec {
    /// Largest number of undelivered entries that the page still treats as healthy.
    #[serde(rename = "backlog_calm")]
    pub backlog_threshold: u64,
}

/// Sign-up verification with a code that an external provider sends to the phone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VerificationSpec {
    /// Time to deliver a code.
    pub delay_ms: u64,
}

/// The gateways of a messaging service and their discovery service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GatewaysSpec {
    /// Number of gateways in each zone.
    pub per_zone: u32,
    /// How long clients may cache a discovery response.
    pub ttl_ms: u64,
    /// How long clients may cache an empty response.
    pub negative_ttl_ms: u64,
    /// Whether a gateway withdraws its endpoint when it cannot reach the store: `on`, `off` or `fail_static`.
    pub health_rule: String,
    /// How gateways synchronise their session registries: `digests` or `naive`.
    pub registry: String,
    /// Registry members per gateway. `None` uses the gateway's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub registry_members: Option<u32>,
    /// Capacity of each gateway's queue of incoming registry messages. `None` uses the gateway's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub registry_queue: Option<u32>,
    /// Period over which gateways readmit users after a store outage; 0 admits all at once.
    #[serde(default, skip_serializing_if = "is_none")]
    pub admit_over_ms: u64,
    /// Lookups per second that the discovery service answers. `None` means unlimited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answers_per_s: Option<u32>,
    /// The system whose discovery service these gateways register with. `None` means this system's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hosted_by: Option<String>,
    /// Other systems whose gateways register with this system's discovery service.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub guests: Vec<GuestSpec>,
}

/// A system that uses another system's discovery service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GuestSpec {
    /// Its name.
    pub name: String,
    /// How long its clients may cache a response.
    pub ttl_ms: u64,
    /// How long its clients may cache an empty response.
    pub negative_ttl_ms: u64,
}
