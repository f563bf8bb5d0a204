//! TOML configuration of the edge processes. All fields except names and addresses have defaults.

use std::{collections::BTreeMap, net::SocketAddr, num::NonZeroU32};

use chat_node::{ConfigError, from_toml, require};
use serde::{Deserialize, Serialize};

use crate::{
    discovery::HealthRule,
    registry::{MemberId, Mode},
};

/// Maximum number of device streams on a gateway. Further ones are refused.
pub(super) const SESSIONS_MAX: usize = 100_000;
/// Maximum value of any duration setting, in milliseconds (one day).
const MS_MAX: u64 = 24 * 3600 * 1000;

/// Checks that each duration setting is in range.
fn check_durations(settings: &[(&str, u64)]) -> Result<(), ConfigError> {
    for (key, ms) in settings {
        require((1..=MS_MAX).contains(ms), key, ms, "between 1 ms and one day")?;
    }
    Ok(())
}

/// Session registry settings of one gateway.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RegistryConfig {
    /// How members synchronise their copies.
    pub mode: Mode,
    /// Number of members per gateway.
    pub members: u32,
    /// Capacity of the inbound message queue.
    pub queue: usize,
    /// Interval between a member's gossip rounds.
    pub round_ms: u64,
}

impl Default for RegistryConfig {
    fn default() -> Self {
        Self {
            mode: Mode::default(),
            members: 4,
            queue: 4096,
            round_ms: 50,
        }
    }
}

/// Configuration of a gateway.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GatewayConfig {
    /// The name under which the gateway registers with the discovery service.
    pub name: String,
    /// Its zone.
    #[serde(default)]
    pub zone: String,
    /// Listen address for clients.
    pub client_listen: SocketAddr,
    /// Listen address for other gateways and for status queries.
    pub peer_listen: SocketAddr,
    /// Address of the discovery service (`host:port`). Without it, the gateway does not register.
    #[serde(default)]
    pub directory: Option<String>,
    /// The service's name, if it is a guest of the discovery service.
    #[serde(default)]
    pub service: String,
    /// What to do with the registration when the store is unreachable.
    #[serde(default)]
    pub health_rule: HealthRule,
    /// Duration of the registration's lease.
    #[serde(default = "lease_ms")]
    pub lease_ms: u64,
    /// Interval between store probes, and the timeout of each.
    #[serde(default = "probe_ms")]
    pub probe_ms: u64,
    /// Period over which users are readmitted after a store outage. 0 admits all at once.
    #[serde(default)]
    pub admit_over_ms: u64,
    /// Idle timeout of a stream from a node. Nodes send a heartbeat every second.
    #[serde(default = "silence_ms_max")]
    pub silence_ms_max: u64,
    /// The nodes' client addresses by id, as reached over the peer plane.
    pub nodes: BTreeMap<u64, String>,
    /// The peer address of every gateway by name, including this one. All gateways must list the same names.
    #[serde(default)]
    pub gateways: BTreeMap<String, String>,
    /// The session registry.
    #[serde(default)]
    pub registry: RegistryConfig,
    /// Random seed.
    #[serde(default)]
    pub seed: u64,
}

const fn lease_ms() -> u64 {
    10_000
}
const fn probe_ms() -> u64 {
    500
}
const fn silence_ms_max() -> u64 {
    4_000
}

impl GatewayConfig {
    fn check(&self) -> Result<(), ConfigError> {
        check_durations(&[
            ("lease_ms", self.lease_ms),
            ("probe_ms", self.probe_ms),
            ("silence_ms_max", self.silence_ms_max),
            ("registry.round_ms", self.registry.round_ms),
            ("admit_over_ms", self.admit_over_ms.max(1)),
        ])?;
        let (name, RegistryConfig { members, queue, .. }) = (&self.name, self.registry.clone());
        require(!name.is_empty(), "name", "empty", "every gateway needs a unique name")?;
        require(!self.nodes.is_empty(), "nodes", "empty", "list at least one node")?;
        let is_listed = self.gateways.is_empty() || self.gateways.contains_key(name);
        require(
            is_listed,
            "gateways",
            "incomplete",
            &format!("it does not contain {name}"),
        )?;
        require(
            (1..=64).contains(&members),
            "registry.members",
            members,
            "between 1 and 64",
        )?;
        require(queue > 0, "registry.queue", 0, "at least 1")
    }

    /// Parses and validates TOML text.
    ///
    /// # Errors
    /// Describes the syntax error or the invalid setting.
    pub fn parse(text: &str) -> Result<Self, ConfigError> {
        let config: Self = from_toml(text)?;
        config.check().map(|()| config)
    }

    /// Returns the registry member ids of the gateway at `index` in name order.
    pub(super) fn members_of(&self, index: usize) -> Vec<MemberId> {
        let first = u32::try_from(index)
            .unwrap_or(u32::MAX)
            .saturating_mul(self.registry.members);
        (first..first.saturating_add(self.registry.members)).collect()
    }

    /// Returns the sorted names of all gateways, or only this one if `gateways` is empty.
    pub(super) fn gateway_names(&self) -> Vec<String> {
        if self.gateways.is_empty() {
            return vec![self.name.clone()];
        }
        self.gateways.keys().cloned().collect()
    }
}

/// Configuration of the discovery service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DiscoveryConfig {
    /// Listen address for gateways and clients.
    pub listen: SocketAddr,
    /// TTL of a non-empty answer.
    #[serde(default = "ttl_ms")]
    pub ttl_ms: u64,
    /// TTL of an empty answer.
    #[serde(default = "negative_ttl_ms")]
    pub negative_ttl_ms: u64,
    /// Queries answered per second, over all services. Unlimited by default.
    #[serde(default)]
    pub answers_per_second: Option<NonZeroU32>,
    /// Additional services that share this discovery service, by name.
    #[serde(default)]
    pub guests: BTreeMap<String, GuestConfig>,
}

/// Settings of a guest service in the discovery service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GuestConfig {
    /// TTL of a non-empty answer.
    #[serde(default = "ttl_ms")]
    pub ttl_ms: u64,
    /// TTL of an empty answer.
    #[serde(default = "negative_ttl_ms")]
    pub negative_ttl_ms: u64,
}

const fn ttl_ms() -> u64 {
    10_000
}
const fn negative_ttl_ms() -> u64 {
    5_000
}

impl DiscoveryConfig {
    fn check(&self) -> Result<(), ConfigError> {
        for (name, guest) in &self.guests {
            require(!name.is_empty(), "a guest's name", "empty", "give it a name")?;
            check_durations(&[
                (&format!("guests.{name}.ttl_ms"), guest.ttl_ms),
                (&format!("guests.{name}.negative_ttl_ms"), guest.negative_ttl_ms),
            ])?;
        }
        check_durations(&[("ttl_ms", self.ttl_ms), ("negative_ttl_ms", self.negative_ttl_ms)])
    }

    /// Parses and validates TOML text.
    ///
    /// # Errors
    /// Describes the syntax error or the invalid setting.
    pub fn parse(text: &str) -> Result<Self, ConfigError> {
        let config: Self = from_toml(text)?;
        config.check().map(|()| config)
    }
}

/// Configuration of the status page.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PageConfig {
    /// Listen address for status queries.
    pub listen: SocketAddr,
    /// The nodes' client addresses by id, which the page polls directly.
    pub nodes: BTreeMap<u64, String>,
    /// The gateways' peer addresses by name, which the page polls directly.
    #[serde(default)]
    pub gateways: BTreeMap<String, String>,
    /// Address of the discovery service, to probe through gateways as users do. Without it, probes go directly to the
    /// nodes.
    #[serde(default)]
    pub directory: Option<String>,
    /// The service's name, if it is a guest of the discovery service.
    #[serde(default)]
    pub service: String,
    /// Number of shards. Each one is probed.
    pub shards: u32,
    /// Interval between polling rounds, and the timeout of each request.
    #[serde(default = "ask_ms")]
    pub ask_ms: u64,
    /// How long an observation stays valid.
    #[serde(default = "fresh_ms")]
    pub fresh_ms: u64,
    /// How long the service must be healthy before the page reports an all-clear.
    #[serde(default = "hold_ms")]
    pub hold_ms: u64,
    /// Largest backlog that still counts as healthy.
    #[serde(default = "backlog_threshold")]
    pub backlog_threshold: u64,
    /// Directory in which the page persists its session baseline. Without it, a page that starts during an outage takes
    /// the current session count as the baseline.
    #[serde(default)]
    pub data_dir: Option<std::path::PathBuf>,
    /// Injected bug. With `false-all-clear`, the page reports an all-clear as soon as every process answers.
    #[serde(default)]
    pub inject_bug: Option<String>,
}

/// Name of the status page's injected bug, which reports an all-clear as soon as every process answers.
pub const PAGE_INJECTED_BUG: &str = "false-all-clear";

const fn ask_ms() -> u64 {
    500
}
const fn fresh_ms() -> u64 {
    3_000
}
const fn hold_ms() -> u64 {
    2_000
}
const fn backlog_threshold() -> u64 {
    50
}

impl PageConfig {
    fn check(&self) -> Result<(), ConfigError> {
        check_durations(&[
            ("ask_ms", self.ask_ms),
            ("fresh_ms", self.fresh_ms),
            ("hold_ms", self.hold_ms),
        ])?;
        let remedy = "more than twice ask_ms, so that observations outlast a round";
        require(self.fresh_ms > 2 * self.ask_ms, "fresh_ms", self.fresh_ms, remedy)?;
        let bug = self.inject_bug.as_deref().unwrap_or(PAGE_INJECTED_BUG);
        let remedy = format!("the status page supports only {PAGE_INJECTED_BUG}");
        require(bug == PAGE_INJECTED_BUG, "inject_bug", bug, &remedy)?;
        require(!self.nodes.is_empty(), "nodes", "empty", "list at least one node")?;
        require(self.shards > 0, "shards", 0, "at least 1")
    }

    /// Parses and validates TOML text.
    ///
    /// # Errors
    /// Describes the syntax error or the invalid setting.
    pub fn parse(text: &str) -> Result<Self, ConfigError> {
        let config: Self = from_toml(text)?;
        config.check().map(|()| config)
    }
}
