//! The `system` section, which describes the system under test.
//!
//! The built-in kinds share one flat struct, which keeps error locations exact. [`FIELDS`] lists the fields that belong
//! to each of them, and the rules enforce it. Any other key belongs to a registered kind.

use std::{borrow::Cow, collections::BTreeMap, fmt};

use firedrill_core::base::{HumanDuration, StopSignal};
use firedrill_system::{Isolation, Operations, Release, Role};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::{
    client_kind::ClientKind,
    guarantee::GuaranteeEntry,
    system_kind::{RegisteredSettings, SystemKind},
    units::Name,
};

/// Maximum nodes per system.
pub const NODES_MAX: usize = 15;

/// The system under test.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(deny_unknown_fields, transform = super::preset::add_to_schema)]
pub struct SystemEntry {
    /// The kind of system. Required unless `preset` is set.
    pub kind: SystemKind,
    /// Number of nodes (named n1, n2, ...), or their names. Required unless `services` is set.
    #[serde(default, skip_serializing_if = "Nodes::is_unspecified")]
    pub nodes: Nodes,
    /// Zone names. Nodes are assigned to them round-robin.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zones: Option<Vec<Name>>,
    /// Number of spare nodes, numbered after the last of `nodes`, which `add_nodes` brings into service. Those of the
    /// messaging service run without replicas until then. Those of a system of kind command are not started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spares: Option<u32>,
    /// The release on which the nodes first start. For kind command, one of `releases`; by default the system's own
    /// command, as release `initial`. For the messaging service, `1`, `2` (the default) or `2-bad`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<String>,
    /// The running Compose project whose services are the nodes, for `--backend existing`. The run touches no container
    /// outside it. A system of kind command also needs `attach`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// command: the program and its arguments. Placeholders: `{name}`, `{index}` (starting at 1), `{zone}`, `{ip}`,
    /// `{dir}` (the node's directory), `{disk}` (its disk), `{listen:client}` (the address to listen on), `{port:client}`
    /// (that address's port), `{address:client}` (the address that others connect to) and `{peers}`. A prefix selects
    /// another node, as in `{n1.address:client}` or `{leader.ip}`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<Vec<String>>,
    /// command: the image to use when nodes run as containers. The program is then looked up in the image instead of on
    /// the host. Without `command`, the image's default command runs. Defaults to plain Debian with the host's program.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// command: the command that installs the program, shown if it is missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub install: Option<String>,
    /// command: with `image`, host files and directories to mount, keyed by container path, such as `{ /data:
    /// "{dir}/data" }`. Placeholders: `{name}`, `{index}`, `{zone}` and `{dir}`. A missing path is created as a
    /// directory. Paths outside the run's directory are read-only unless `use_existing` lists them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volumes: Option<BTreeMap<String, String>>,
    /// command: the fixed ports that the program listens on, by name, such as `{ client: 6379 }`. Needs namespaces or
    /// containers, where each node has its own IP address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listens: Option<BTreeMap<String, u16>>,
    /// command: attaches to running containers instead of starting `command`. Maps each node that receives load to its
    /// port, such as `{ web: 8080 }`. A node's name is its Compose service name or container name, with dashes for
    /// underscores.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attach: Option<BTreeMap<String, u16>>,
    /// command: attaches to existing Kubernetes pods instead of starting `command`, for `--backend kubernetes`. They
    /// become the `nodes` in the order of their names. `spares` stand for the pods that `scale` adds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pods: Option<firedrill_backend::PodSelector>,
    /// command: the number of generator pods, from 1 to 64, that share the load's rate equally with the controller, for
    /// `--backend kubernetes`. Defaults to none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generators: Option<u16>,
    /// command: a Compose file to start instead of `command`, relative to the scenario file. It runs under its own
    /// project name and is removed after the run. `attach` lists the services that receive load, and their ports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compose: Option<String>,
    /// command: with `compose` and instead of `nodes`, the services that are the nodes, with dashes for underscores.
    /// List the replicas of a service as `NAME-1`, `NAME-2` and so on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub services: Option<Vec<Name>>,
    /// command: resources outside the run that nodes may use and change: volumes, networks and containers by their Docker
    /// names, and host paths as written in the compose file or in `volumes`. Write `volume:NAME`, `network:NAME` or
    /// `container:NAME` if two of them share a name. The run never removes them. Defaults to none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub use_existing: Option<Vec<String>>,
    /// command: environment variables, with the same placeholders as `command`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub env: Option<std::collections::BTreeMap<String, String>>,
    /// command: groups of nodes with their own `command`, `env` or `init`, by name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub roles: Option<BTreeMap<String, Role>>,
    /// command: runs on each node before its first start, and again after its data was erased. It has the node's
    /// placeholders, environment and network, and must succeed within `start_timeout`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub init: Option<Vec<String>>,
    /// command: like `init`, but runs once, on the first node, when all nodes are ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub setup: Option<Vec<String>>,
    /// command: the releases that `release`, `upgrade` and `rollback` can name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub releases: Option<BTreeMap<String, Release>>,
    /// command: the commands behind `transfer_leader`, `add_nodes`, `remove_nodes` and `replace_node`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operations: Option<Operations>,
    /// command: names of the ports that each node listens on. `client` receives the load. Defaults to `[client]`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ports: Option<Vec<Name>>,
    /// command: the template for each node's entry in `{peers}`. Entries are joined with commas. Placeholders:
    /// `{name}`, `{index}`, `{zone}`, `{ip}` and `{address:peer}`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peers: Option<String>,
    /// command: gives each node a disk, mounted at `{disk}`, that can simulate power loss. Requires FUSE.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<DiskKind>,
    /// command: how the process backend separates the nodes. Defaults to namespaces where the host allows them, and
    /// otherwise to proxies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub isolation: Option<Isolation>,
    /// command: TCP services outside the system that nodes in namespaces may reach, such as `["localhost:5432"]`. OTLP
    /// collectors need not be listed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub egress: Option<Vec<String>>,
    /// command: the readiness probe.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready: Option<Ready>,
    /// How long a node may take to become ready after each start. Beyond it the run is inconclusive. Defaults to 2m.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_timeout: Option<HumanDuration>,
    /// How long a node may take to exit after the stop signal. Beyond it the run is inconclusive. Defaults to 30s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop_timeout: Option<HumanDuration>,
    /// command: the signal for graceful shutdown. Defaults to the container's own stop signal, or SIGTERM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop_signal: Option<StopSignal>,
    /// command: the client port uses TLS, for the load and for `ready.http`. Needs `client: http`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsEntry>,
    /// command: the built-in client that sends the load. Required unless `driver` is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client: Option<ClientKind>,
    /// command: instead of `client`, the program and arguments of a driver, such as `[firedrill-driver, nats]`. It runs
    /// on the host. See docs/drivers.md.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub driver: Option<Vec<String>>,
    /// command: with `driver`, what acknowledged puts are checked against: `at_least_once` or `exactly_once`, and
    /// optionally `ordered`. Defaults to `[exactly_once, ordered]`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub guarantee: Option<Vec<GuaranteeEntry>>,
    /// scripted: response time when healthy. Defaults to 1ms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service_time: Option<HumanDuration>,
    /// scripted: the outages, in chronological order.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outages: Option<Vec<OutageEntry>>,
    /// The keys of a registered kind. See [`SystemEntry::settings`].
    #[serde(flatten)]
    pub(super) registered: RegisteredSettings,
}

/// A field that is valid for only one system kind.
pub struct KindSpecificField {
    /// The key in scenario files.
    pub name: &'static str,
    /// The kind that it belongs to.
    pub kind: SystemKind,
    /// Whether that kind requires it.
    pub required: bool,
    /// Returns whether a system sets it.
    pub is_set: fn(&SystemEntry) -> bool,
}

const fn field(
    name: &'static str,
    kind: SystemKind,
    required: bool,
    is_set: fn(&SystemEntry) -> bool,
) -> KindSpecificField {
    KindSpecificField {
        name,
        kind,
        required,
        is_set,
    }
}

/// The keys that all kinds accept.
pub(super) const COMMON_KEYS: &[&str] = &[
    "kind",
    "preset",
    "nodes",
    "zones",
    "spares",
    "release",
    "project",
    "start_timeout",
    "stop_timeout",
];

/// The fields of the built-in kinds. Add a line for each new one.
pub const FIELDS: &[KindSpecificField] = &[
    field("command", SystemKind::Command, false, |s| s.command.is_some()),
    field("attach", SystemKind::Command, false, |s| s.attach.is_some()),
    field("pods", SystemKind::Command, false, |s| s.pods.is_some()),
    field("generators", SystemKind::Command, false, |s| s.generators.is_some()),
    field("compose", SystemKind::Command, false, |s| s.compose.is_some()),
    field("services", SystemKind::Command, false, |s| s.services.is_some()),
    field("use_existing", SystemKind::Command, false, |s| s.use_existing.is_some()),
    field("image", SystemKind::Command, false, |s| s.image.is_some()),
    field("install", SystemKind::Command, false, |s| s.install.is_some()),
    field("volumes", SystemKind::Command, false, |s| s.volumes.is_some()),
    field("listens", SystemKind::Command, false, |s| s.listens.is_some()),
    field("env", SystemKind::Command, false, |s| s.env.is_some()),
    field("roles", SystemKind::Command, false, |s| s.roles.is_some()),
    field("init", SystemKind::Command, false, |s| s.init.is_some()),
    field("setup", SystemKind::Command, false, |s| s.setup.is_some()),
    field("releases", SystemKind::Command, false, |s| s.releases.is_some()),
    field("operations", SystemKind::Command, false, |s| s.operations.is_some()),
    field("ports", SystemKind::Command, false, |s| s.ports.is_some()),
    field("peers", SystemKind::Command, false, |s| s.peers.is_some()),
    field("disk", SystemKind::Command, false, |s| s.disk.is_some()),
    field("isolation", SystemKind::Command, false, |s| s.isolation.is_some()),
    field("egress", SystemKind::Command, false, |s| s.egress.is_some()),
    field("stop_signal", SystemKind::Command, false, |s| s.stop_signal.is_some()),
    field("ready", SystemKind::Command, true, |s| s.ready.is_some()),
    field("tls", SystemKind::Command, false, |s| s.tls.is_some()),
    field("client", SystemKind::Command, true, |s| s.client.is_some()),
    field("driver", SystemKind::Command, false, |s| s.driver.is_some()),
    field("guarantee", SystemKind::Command, false, |s| s.guarantee.is_some()),
    field("service_time", SystemKind::Scripted, false, |s| {
        s.service_time.is_some()
    }),
    field("outages", SystemKind::Scripted, true, |s| s.outages.is_some()),
];

/// The nodes of a system, as a count or a list of names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Nodes {
    /// This many, named n1, n2, ...
    Count(u32),
    /// Nodes with these names.
    Named(Vec<Name>),
}

impl Default for Nodes {
    fn default() -> Self {
        Self::Count(0)
    }
}

impl Nodes {
    /// Returns whether the nodes were left unspecified.
    #[must_use]
    pub const fn is_unspecified(&self) -> bool {
        matches!(self, Self::Count(0))
    }

    /// Returns the node names. An excessive count, which validation rejects, is capped here.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        match self {
            Self::Count(_) => (1..=self.count().min(NODES_MAX)).map(|i| format!("n{i}")).collect(),
            Self::Named(names) => names.iter().map(ToString::to_string).collect(),
        }
    }

    /// Returns the number of nodes.
    #[must_use]
    pub fn count(&self) -> usize {
        match self {
            Self::Count(count) => usize::try_from(*count).unwrap_or(usize::MAX),
            Self::Named(names) => names.len(),
        }
    }
}

impl Serialize for Nodes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Count(count) => serializer.serialize_u32(*count),
            Self::Named(names) => names.serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for Nodes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct NodesVisitor;
        impl<'de> de::Visitor<'de> for NodesVisitor {
            type Value = Nodes;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a number of nodes such as 3, or a list of their names")
            }
            fn visit_u64<E: de::Error>(self, count: u64) -> Result<Nodes, E> {
                u32::try_from(count)
                    .map(Nodes::Count)
                    .map_err(|_| E::custom(format!("`{count}` is too many nodes")))
            }
            fn visit_i64<E: de::Error>(self, count: i64) -> Result<Nodes, E> {
                let count = u64::try_from(count)
                    .map_err(|_| E::custom(format!("`{count}` is not a valid node count: use 1 or more")))?;
                self.visit_u64(count)
            }
            fn visit_seq<A: de::SeqAccess<'de>>(self, mut names: A) -> Result<Nodes, A::Error> {
                let mut found = Vec::new();
                while let Some(name) = names.next_element()? {
                    found.push(name);
                }
                Ok(Nodes::Named(found))
            }
        }
        deserializer.deserialize_any(NodesVisitor)
    }
}

impl JsonSchema for Nodes {
    fn schema_name() -> Cow<'static, str> {
        "Nodes".into()
    }
    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let name = generator.subschema_for::<Name>();
        json_schema!({
            "description": "Number of nodes (named n1, n2, ...), or their names.",
            "oneOf": [
                { "type": "integer", "minimum": 1 },
                { "type": "array", "items": name, "minItems": 1 },
            ],
        })
    }
}

/// The readiness probe for a node of a command system.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Ready {
    /// The port with this name accepts a connection.
    Tcp(Name),
    /// This path on the client port answers with a 2xx status.
    Http(String),
    /// The gRPC health service on the client port reports this service as serving.
    Grpc(String),
}

/// How the certificate of a client port is verified.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TlsEntry {
    /// A PEM file of trusted certificates, relative to the scenario file. Defaults to the system's trust store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca: Option<String>,
    /// The name that the certificate must be valid for, also sent as SNI and `Host`. Defaults to `localhost`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server_name: Option<String>,
}

/// How a node's simulated disk behaves on power loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DiskKind {
    /// A power loss discards unsynced writes.
    Volatile,
    /// fsync succeeds but does nothing, so a power loss discards all writes.
    IgnoreFsync,
}

/// One outage of a scripted system.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct OutageEntry {
    /// Start time, measured from the first operation.
    pub at: HumanDuration,
    /// Duration of the outage.
    #[serde(rename = "for")]
    pub lasts: HumanDuration,
    /// How the system fails during the outage.
    pub effect: EffectEntry,
}

/// How a scripted system fails during an outage.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum EffectEntry {
    /// Every attempt is rejected immediately.
    Dead,
    /// No attempt gets a response.
    Silent,
    /// This fraction of attempts, from 0 to 1, is rejected.
    Errors(f64),
    /// Response times are multiplied by this factor.
    Slow(f64),
    /// Alternates between dead and healthy, starting with dead.
    Flapping {
        /// Duration of each dead period.
        on: HumanDuration,
        /// Duration of each healthy period.
        off: HumanDuration,
    },
}
