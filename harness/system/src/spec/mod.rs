//! Fully resolved system specs, as stored in a plan.

mod admin;
mod guarantee;

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use firedrill_backend::{ContainerTemplate, NodeSpec, PodSelector};
use firedrill_core::{base::StopSignal, history::Guarantee};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::Value;

pub use self::{
    admin::{AdminSpec, INITIAL_RELEASE, Operations, Release, Role},
    guarantee::GuaranteeEntry,
};
use crate::{clients::TlsSpec, driver::Credentials};

/// One system of a plan.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SystemSpec {
    /// Its name within the run.
    pub name: String,
    /// Its kind and kind-specific settings.
    pub kind: SystemKind,
    /// How its nodes are started and stopped.
    #[serde(default, skip_serializing_if = "Lifecycle::is_default")]
    pub lifecycle: Lifecycle,
    /// The running Compose project whose services are its nodes. The harness starts no nodes in this case.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
}

/// Start and stop settings for all nodes of a system. `None` keeps the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Lifecycle {
    /// Time from a start until the node must be ready.
    pub start_timeout_ms: Option<u64>,
    /// Time from the stop signal until the node must have exited.
    pub stop_timeout_ms: Option<u64>,
    /// The signal for graceful shutdown.
    pub stop_signal: Option<StopSignal>,
}

impl Lifecycle {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Returns `node` with these settings.
    #[must_use]
    pub fn apply(self, mut node: NodeSpec) -> NodeSpec {
        node.start_timeout = self.start_timeout_ms.map_or(node.start_timeout, Duration::from_millis);
        node.stop.timeout = self.stop_timeout_ms.map_or(node.stop.timeout, Duration::from_millis);
        node.stop.signal = self.stop_signal;
        node
    }
}

/// The kinds of systems.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(clippy::large_enum_variant, reason = "a plan has at most a few systems")]
pub enum SystemKind {
    /// An external system.
    Command(CommandSpec),
    /// A kind that another crate registers.
    #[serde(untagged)]
    Registered(RegisteredSpec),
}

impl SystemKind {
    /// Returns the settings of a registered kind, or `None` if they are not a `T`.
    #[must_use]
    pub fn settings<T: DeserializeOwned>(&self) -> Option<T> {
        match self {
            Self::Registered(spec) => T::deserialize(&spec.settings).ok(),
            Self::Command(_) => None,
        }
    }
}

/// A system of a kind that another crate registers. It serializes as `{ kind: settings }`, like the built-in kind.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "BTreeMap<String, Value>", into = "BTreeMap<String, Value>")]
pub struct RegisteredSpec {
    /// The kind's name.
    pub kind: String,
    /// Its resolved settings.
    pub settings: Value,
}

impl TryFrom<BTreeMap<String, Value>> for RegisteredSpec {
    type Error = &'static str;

    fn try_from(mut map: BTreeMap<String, Value>) -> Result<Self, Self::Error> {
        match map.pop_first() {
            Some((kind, settings)) if map.is_empty() && kind != "command" => Ok(Self { kind, settings }),
            _ => Err("expected one registered kind of system"),
        }
    }
}

impl From<RegisteredSpec> for BTreeMap<String, Value> {
    fn from(spec: RegisteredSpec) -> Self {
        [(spec.kind, spec.settings)].into()
    }
}

/// An external system.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CommandSpec {
    /// The zone of each node, by node name.
    pub nodes: BTreeMap<String, String>,
    /// Program and arguments, with `{placeholders}`. If empty, the image's default command runs.
    pub command: Vec<String>,
    /// The container image for the nodes, which contains the program.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// The command that installs the program, shown if it is missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub install: Option<String>,
    /// Further programs that the nodes' scripts need.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub requires: Vec<String>,
    /// The settings of the nodes' containers, if a test supplies them.
    #[serde(skip)]
    pub template: Option<ContainerTemplate>,
    /// Bind mounts: host paths, with `{placeholders}`, keyed by the path in the container.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub volumes: BTreeMap<String, String>,
    /// Fixed ports that the program listens on, by port name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub listens: BTreeMap<String, u16>,
    /// For nodes that are existing containers, the port of each that receives load. The harness starts no nodes in this
    /// case.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub attach: BTreeMap<String, u16>,
    /// The existing pods that are the nodes. `attach` then has their port for every node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pods: Option<PodSelector>,
    /// The number of generator pods that share the load with the controller.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generators: Option<u16>,
    /// The ids of existing containers by node, if a test supplies them. Others are found by the node's name.
    #[serde(skip)]
    pub container_ids: BTreeMap<String, String>,
    /// The Compose file that defines those containers, relative to the working directory. It is brought up for the run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compose: Option<PathBuf>,
    /// Resources outside the run that nodes may use and change.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub use_existing: Vec<String>,
    /// Environment variables, with `{placeholders}`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    /// Names of the ports that each node listens on; `client` receives the load.
    pub ports: Vec<String>,
    /// Template for `{peers}`, expanded once per node and joined with commas. Empty if unused.
    pub peers: String,
    /// The readiness check: `tcp:PORT`, `http:PATH` or `grpc:SERVICE`.
    pub ready: String,
    /// The kind of emulated disk that each node gets, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<DiskKind>,
    /// How long data stays dirty on it without an fsync, if not for the default time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub writeback_ms: Option<u64>,
    /// Set if the client port uses TLS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsSpec>,
    /// The name of the client that sends the load. Empty if a test provides its own.
    pub client: String,
    /// The program that sends the load instead of a built-in client.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub driver: Option<DriverSpec>,
    /// How the process backend separates the nodes. `None` uses namespaces where the host allows them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub isolation: Option<Isolation>,
    /// TCP services outside the system that nodes in namespaces can reach, as `host:port`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub egress: Vec<String>,
    /// Roles, hooks, releases, spares and an operator's commands.
    #[serde(default, skip_serializing_if = "AdminSpec::is_empty")]
    pub admin: AdminSpec,
}

/// A driver, and what its system is checked against.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DriverSpec {
    /// Program and arguments.
    pub command: Vec<String>,
    /// What the system guarantees.
    pub guarantee: Guarantee,
    /// The network that it is on.
    #[serde(default)]
    pub network: DriverNetwork,
    /// The account that it logs in with.
    pub credentials: Option<Credentials>,
    /// The number of shards, if the system is sharded.
    pub shards: Option<u32>,
}

/// The network that a driver is on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DriverNetwork {
    /// That of the host. The driver reaches each node's `client` port through a relay.
    #[default]
    Host,
    /// That of the nodes, so the addresses and names that they announce work. Needs namespaces.
    Nodes,
}

/// How the process backend separates the nodes of an external system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Isolation {
    /// Each node has its own namespaces, IP address and host name. Network faults act on packets.
    Namespaces,
    /// Nodes share the host's network. Network faults act on TCP connections to `{address:...}`.
    Proxy,
}

/// The kinds of emulated disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DiskKind {
    /// A power loss discards unsynced writes.
    Volatile,
    /// fsync succeeds but does nothing, so a power loss discards all writes.
    IgnoreFsync,
}
