//! The keys of a system of kind `command`.

use std::collections::BTreeMap;

use firedrill_core::base::{HumanDuration, Name, StopSignal};
use firedrill_system::{
    ClientKind, DiskKind, DriverNetwork, GuaranteeEntry, Isolation, Operations, Release, Role, driver::Credentials,
};
use schemars::JsonSchema;
use serde::Deserialize;

/// An external system: any command, started once per node.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CommandEntry {
    /// command: the program and its arguments. Placeholders: `{name}`, `{index}` (starting at 1), `{zone}`, `{ip}`,
    /// `{dir}` (the node's directory), `{disk}` (its disk), `{listen:client}` (the address to listen on), `{port:client}`
    /// (that address's port), `{address:client}` (the address that others connect to) and `{peers}`. A prefix selects
    /// another node, as in `{n1.address:client}` or `{leader.ip}`.
    pub command: Option<Vec<String>>,
    /// command: the image to use when nodes run as containers. The program is then looked up in the image instead of on
    /// the host. Without `command`, the image's default command runs. Defaults to plain Debian with the host's program.
    pub image: Option<String>,
    /// command: the command that installs the program, shown if it is missing.
    pub install: Option<String>,
    /// command: further programs that the nodes' scripts need on the host. A run does not start without them.
    pub requires: Option<Vec<String>>,
    /// command: with `image`, host files and directories to mount, keyed by container path, such as `{ /data:
    /// "{dir}/data" }`. Placeholders: `{name}`, `{index}`, `{zone}` and `{dir}`. A missing path is created as a
    /// directory. Paths outside the run's directory are read-only unless `use_existing` lists them.
    pub volumes: Option<BTreeMap<String, String>>,
    /// command: the fixed ports that the program listens on, by name, such as `{ client: 6379 }`. Needs namespaces or
    /// containers, where each node has its own IP address.
    pub listens: Option<BTreeMap<String, u16>>,
    /// command: attaches to running containers instead of starting `command`. Maps each node that receives load to its
    /// port, such as `{ web: 8080 }`. A node's name is its Compose service name or container name, with dashes for
    /// underscores.
    pub attach: Option<BTreeMap<String, u16>>,
    /// command: attaches to existing Kubernetes pods instead of starting `command`, for `--backend kubernetes`. They
    /// become the `nodes` in the order of their names. `spares` stand for the pods that `scale` adds.
    pub pods: Option<firedrill_backend::PodSelector>,
    /// command: the number of generator pods, from 1 to 64, that share the load's rate equally with the controller, for
    /// `--backend kubernetes`. With a `driver`, they hold all the sessions instead. Defaults to none.
    pub generators: Option<u16>,
    /// command: a Compose file to start instead of `command`, relative to the scenario file. It runs under its own
    /// project name and is removed after the run. `attach` lists the services that receive load, and their ports.
    pub compose: Option<String>,
    /// command: with `compose` and instead of `nodes`, the services that are the nodes, with dashes for underscores.
    /// List the replicas of a service as `NAME-1`, `NAME-2` and so on.
    pub services: Option<Vec<Name>>,
    /// command: resources outside the run that nodes may use and change: volumes, networks and containers by their Docker
    /// names, and host paths as written in the compose file or in `volumes`. Write `volume:NAME`, `network:NAME` or
    /// `container:NAME` if two of them share a name. The run never removes them. Defaults to none.
    pub use_existing: Option<Vec<String>>,
    /// command: environment variables, with the same placeholders as `command`.
    pub env: Option<BTreeMap<String, String>>,
    /// command: groups of nodes with their own `command`, `env` or `init`, by name.
    pub roles: Option<BTreeMap<String, Role>>,
    /// command: runs on each node before its first start, and again after its data was erased. It has the node's
    /// placeholders, environment and network, and must succeed within `start_timeout`.
    pub init: Option<Vec<String>>,
    /// command: like `init`, but runs once, on the first node, when all nodes are ready.
    pub setup: Option<Vec<String>>,
    /// command: the releases that `release`, `upgrade` and `rollback` can name.
    pub releases: Option<BTreeMap<String, Release>>,
    /// command: the commands behind `transfer_leader`, `add_nodes`, `remove_nodes` and `replace_node`.
    pub operations: Option<Operations>,
    /// command: names of the ports that each node listens on. `client` receives the load. Defaults to `[client]`.
    pub ports: Option<Vec<Name>>,
    /// command: the template for each node's entry in `{peers}`. Entries are joined with commas. Placeholders:
    /// `{name}`, `{index}`, `{zone}`, `{ip}` and `{address:peer}`.
    pub peers: Option<String>,
    /// command: gives each node a disk, mounted at `{disk}`, that can simulate power loss. Requires FUSE.
    pub disk: Option<DiskKind>,
    /// command: with `disk: volatile`, how long a file stays dirty before it is written back without an fsync. Defaults
    /// to 30s, as in Linux.
    pub writeback: Option<HumanDuration>,
    /// command: how the process backend separates the nodes. Defaults to namespaces where the host allows them, and
    /// otherwise to proxies.
    pub isolation: Option<Isolation>,
    /// command: TCP services outside the system that nodes in namespaces may reach, such as `["localhost:5432"]`. OTLP
    /// collectors need not be listed.
    pub egress: Option<Vec<String>>,
    /// command: the readiness probe. Required.
    pub ready: Option<Ready>,
    /// command: the signal for graceful shutdown. Defaults to the container's own stop signal, or SIGTERM.
    pub stop_signal: Option<StopSignal>,
    /// command: the client port uses TLS, for the load and for `ready.http`. Needs `client: http` or a `driver`.
    pub tls: Option<TlsEntry>,
    /// command: the built-in client that sends the load. Required unless `driver` is set.
    pub client: Option<ClientKind>,
    /// command: instead of `client`, the program and arguments of a driver, such as `[firedrill-driver, nats]`. It runs
    /// on the host. See docs/drivers.md.
    pub driver: Option<Vec<String>>,
    /// command: with `driver`, the network that it is on. Defaults to `host`.
    pub driver_network: Option<DriverNetwork>,
    /// command: with `driver`, the account that it logs in with.
    pub credentials: Option<Credentials>,
    /// command: with `driver`, the number of replica groups, from 1 to 16, over which keys and inboxes are spread. Each
    /// gets a probe, and can be named in `leader_of`. Defaults to one without a number.
    pub shards: Option<u32>,
    /// command: with `driver`, what acknowledged writes are checked against: `exactly_once`, `at_least_once`,
    /// `at_most_once` or `best_effort`, and optionally `ordered` or `sender_ordered`. Defaults to `[exactly_once, ordered]`.
    pub guarantee: Option<Vec<GuaranteeEntry>>,
}

impl CommandEntry {
    /// Each node is asked for the status of each shard.
    pub(super) const SHARDS_MAX: u32 = 16;
}

/// The readiness probe for a node of a command system.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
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
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TlsEntry {
    /// A PEM file of trusted certificates, relative to the scenario file. Defaults to the system's trust store.
    pub ca: Option<String>,
    /// The name that the certificate must be valid for, also sent as SNI and `Host`. Defaults to `localhost`.
    pub server_name: Option<String>,
}
