//! The settings of a system of kind `command`, as a scenario writes them and a run uses them.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

use firedrill_backend::{ContainerTemplate, PodSelector};
use firedrill_core::base::{HumanDuration, Name, StopSignal, Template};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    admin::{INITIAL_RELEASE, Operations, Release, Role},
    guarantee::GuaranteeEntry,
};
use crate::{
    clients::{ClientKind, TlsSpec},
    driver::Credentials,
};

const RESTART_DELAY: Duration = Duration::from_secs(1);

/// An external system: any command, started once per node.
///
/// A scenario sets the fields that have a schema, and their doc comments are the reference for its keys. The planner
/// sets `nodes`, `spares` and `release`, fills `attach` for `pods`, and makes paths relative to the working directory.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct CommandSpec {
    /// The zone of each node, by node name. Includes the spares.
    #[schemars(skip)]
    pub nodes: BTreeMap<String, String>,
    /// The nodes that start only when a step adds them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    #[schemars(skip)]
    pub spares: BTreeSet<String>,
    /// The release on which the nodes first start. `None` is [`INITIAL_RELEASE`].
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub release: Option<String>,
    /// The settings of the nodes' containers, if a test supplies them.
    #[serde(skip)]
    pub template: Option<ContainerTemplate>,
    /// The ids of existing containers by node, if a test supplies them. Others are found by the node's name.
    #[serde(skip)]
    pub container_ids: BTreeMap<String, String>,
    /// command: the program and its arguments. Placeholders: `{name}`, `{index}` (starting at 1), `{zone}`, `{ip}`,
    /// `{dir}` (the node's directory), `{disk}` (its disk), `{listen:client}` (the address to listen on), `{port:client}`
    /// (that address's port), `{address:client}` (the address that others connect to) and `{peers}`. A prefix selects
    /// another node, as in `{n1.address:client}` or `{leader.ip}`, or a system in `depends_on`, as in `{db.n1.host}` or
    /// `{db.addresses:client}`. docs/applications.md lists those, with `{host}` and `{ipv6}`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Option<Vec<String>>")]
    pub command: Vec<String>,
    /// command: the image to use when nodes run as containers. The program is then looked up in the image instead of on
    /// the host. Without `command`, the image's default command runs. Defaults to plain Debian with the host's program.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// command: the command that installs the program, shown if it is missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub install: Option<String>,
    /// command: further programs that the nodes' scripts need on the host. A run does not start without them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Option<Vec<String>>")]
    pub requires: Vec<String>,
    /// command: with `image`, host files and directories to mount, keyed by container path, such as `{ /data:
    /// "{dir}/data" }`. Placeholders: `{name}`, `{index}`, `{zone}` and `{dir}`. A missing path is created as a
    /// directory. Paths outside the run's directory are read-only unless `use_existing` lists them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "Option<BTreeMap<String, String>>")]
    pub volumes: BTreeMap<String, String>,
    /// command: the fixed ports that the program listens on, by name, such as `{ client: 6379 }`. Needs namespaces or
    /// containers, where each node has its own IP address.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "Option<BTreeMap<String, u16>>")]
    pub listens: BTreeMap<String, u16>,
    /// command: attaches to running containers instead of starting `command`. Maps each node that receives load to its
    /// port, such as `{ web: 8080 }`. A node's name is its Compose service name or container name, with dashes for
    /// underscores.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "Option<BTreeMap<String, u16>>")]
    pub attach: BTreeMap<String, u16>,
    /// command: attaches to existing Kubernetes pods instead of starting `command`, for `--backend kubernetes`. They
    /// become the `nodes` in the order of their names. `spares` stand for the pods that `scale` adds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pods: Option<PodSelector>,
    /// command: the number of generator pods, from 1 to 64, that share the load's rate equally with the controller, for
    /// `--backend kubernetes`. With a `driver`, they hold all the sessions instead. Defaults to none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub generators: Option<u16>,
    /// command: a Compose file to start instead of `command`, relative to the scenario file. It runs under its own
    /// project name and is removed after the run. `attach` lists the services that receive load, and their ports.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compose: Option<String>,
    /// command: with `compose` and instead of `nodes`, the services that are the nodes, with dashes for underscores.
    /// List the replicas of a service as `NAME-1`, `NAME-2` and so on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub services: Option<Vec<Name>>,
    /// command: resources outside the run that nodes may use and change: volumes, networks and containers by their Docker
    /// names, and host paths as written in the compose file or in `volumes`. Write `volume:NAME`, `network:NAME` or
    /// `container:NAME` if two of them share a name. The run never removes them. Defaults to none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Option<Vec<String>>")]
    pub use_existing: Vec<String>,
    /// command: environment variables, with the same placeholders as `command`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "Option<BTreeMap<String, String>>")]
    pub env: BTreeMap<String, String>,
    /// command: groups of nodes with their own `command`, `env` or `init`, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "Option<BTreeMap<String, Role>>")]
    pub roles: BTreeMap<String, Role>,
    /// command: runs on each node before its first start, and again after its data was erased. It has the node's
    /// placeholders, environment and network, and must succeed within `start_timeout`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Option<Vec<String>>")]
    pub init: Vec<String>,
    /// command: like `init`, but runs once, on the first node, when all nodes are ready.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Option<Vec<String>>")]
    pub setup: Vec<String>,
    /// command: the releases that `release`, `upgrade` and `rollback` can name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "Option<BTreeMap<String, Release>>")]
    pub releases: BTreeMap<String, Release>,
    /// command: the commands behind `transfer_leader`, `add_nodes`, `remove_nodes` and `replace_node`.
    #[serde(skip_serializing_if = "Operations::is_empty")]
    #[schemars(with = "Option<Operations>")]
    pub operations: Operations,
    /// command: names of the ports that each node listens on. `client` receives the load. Defaults to `[client]`. A worker
    /// has none: it is ready by `log` or `command`, and has neither `client` nor `driver`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Option<Vec<Name>>")]
    pub ports: Vec<Name>,
    /// command: the nodes at which the load and other systems enter, such as a proxy in front of the others. Defaults to all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Option<Vec<String>>")]
    pub entry_nodes: Vec<String>,
    /// command: what happens when a node exits by itself. Defaults to `never`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restart: Option<Restart>,
    /// command: with `restart: on_exit`, the time from an exit to the next start. Defaults to 1s.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restart_delay: Option<HumanDuration>,
    /// command: the template for each node's entry in `{peers}`. Entries are joined with commas. Placeholders:
    /// `{name}`, `{index}`, `{zone}`, `{ip}` and `{address:peer}`.
    #[serde(skip_serializing_if = "String::is_empty")]
    #[schemars(with = "Option<String>")]
    pub peers: String,
    /// command: gives each node a disk, mounted at `{disk}`, that can simulate power loss. Requires FUSE.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk: Option<DiskKind>,
    /// command: with `disk: volatile`, how long a file stays dirty before it is written back without an fsync. Defaults
    /// to 30s, as in Linux.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub writeback: Option<HumanDuration>,
    /// command: how the process backend separates the nodes. Defaults to namespaces where the host allows them, and
    /// otherwise to proxies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub isolation: Option<Isolation>,
    /// command: TCP services outside the system that nodes in namespaces may reach, such as `["localhost:5432"]`. OTLP
    /// collectors need not be listed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Option<Vec<String>>")]
    pub egress: Vec<String>,
    /// command: the readiness probe. Required.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ready: Option<Ready>,
    /// command: the signal for graceful shutdown. Defaults to the container's own stop signal, or SIGTERM.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stop_signal: Option<StopSignal>,
    /// command: the client port uses TLS, for the load and for `ready.http`. Needs the client `http` or `websocket`, or a `driver`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsSpec>,
    /// command: the built-in client that sends the load. A system with a load needs this or `driver`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<ClientKind>,
    /// command: instead of `client`, the program and arguments of a driver, such as `[firedrill-driver, nats]`. It runs
    /// on the host. See docs/drivers.md.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub driver: Option<Vec<String>>,
    /// command: with `driver`, the network that it is on. Defaults to `host`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub driver_network: Option<DriverNetwork>,
    /// command: with `driver`, the account that it logs in with.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub credentials: Option<Credentials>,
    /// command: with `driver`, the number of replica groups, from 1 to 16, over which keys and inboxes are spread. Each
    /// gets a probe, and can be named in `leader_of`. Defaults to one without a number.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shards: Option<u32>,
    /// command: with `driver`, what acknowledged writes are checked against: `exactly_once`, `at_least_once`,
    /// `at_most_once` or `best_effort`, and optionally `ordered` or `sender_ordered`. Defaults to `[exactly_once, ordered]`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub guarantee: Option<Vec<GuaranteeEntry>>,
}

impl CommandSpec {
    /// Returns the names of the ports that each node listens on: `ports`, or else those of `listens`, or else `client`.
    #[must_use]
    pub fn port_names(&self) -> Vec<String> {
        if !self.ports.is_empty() {
            self.ports.iter().map(ToString::to_string).collect()
        } else if !self.listens.is_empty() {
            self.listens.keys().cloned().collect()
        } else {
            vec!["client".to_owned()]
        }
    }

    /// Returns whether the nodes listen on no port.
    #[must_use]
    pub fn is_worker(&self) -> bool {
        let has_port =
            !self.ports.is_empty() || !self.listens.is_empty() || self.client.is_some() || self.driver.is_some();
        let names_port = |name: &String| ["port", "listen", "address"].contains(&name.as_str());
        !has_port
            && matches!(self.ready, Some(Ready::Log(_) | Ready::Command(_)))
            && !self.placeholders().iter().any(names_port)
    }

    /// Returns whether the nodes are containers or pods that are configured outside the scenario.
    #[must_use]
    pub fn is_attached(&self) -> bool {
        !self.attach.is_empty() || self.compose.is_some()
    }

    /// Returns whether the load and other systems may use `node`.
    #[must_use]
    pub fn is_entry(&self, node: &str) -> bool {
        self.entry_nodes.is_empty() || self.entry_nodes.iter().any(|it| it == node)
    }

    /// Returns the time from a node's own exit to its next start, or `None` if it stays down.
    #[must_use]
    pub fn restarts_after(&self) -> Option<Duration> {
        let delay = self.restart_delay.map_or(RESTART_DELAY, HumanDuration::get);
        (self.restart == Some(Restart::OnExit)).then_some(delay)
    }

    /// Returns the command that tells whether a node is ready, which is empty if there is none.
    #[must_use]
    pub fn ready_command(&self) -> &[String] {
        match &self.ready {
            Some(Ready::Command(command)) => command,
            _ => &[],
        }
    }

    /// Returns the name of each placeholder in its commands and variables.
    #[must_use]
    pub fn placeholders(&self) -> BTreeSet<String> {
        let variants = self.variants(&Vec::from_iter(self.operations.commands().map(|it| it.1)));
        let texts = variants.iter().flat_map(|it| it.command.iter().chain(it.env.values()));
        let templates = Vec::from_iter(texts.chain([&self.peers]).filter_map(|it| Template::parse(it).ok()));
        templates
            .iter()
            .flat_map(Template::fields)
            .map(|it| it.name.clone())
            .collect()
    }

    /// Returns the release on which the nodes first start.
    #[must_use]
    pub fn first_release(&self) -> &str {
        self.release.as_deref().unwrap_or(INITIAL_RELEASE)
    }

    /// Returns the names of all releases, including the first.
    #[must_use]
    pub fn release_names(&self) -> Vec<String> {
        let names = self.releases.keys().map(String::as_str).chain([self.first_release()]);
        BTreeSet::from_iter(names).into_iter().map(str::to_owned).collect()
    }

    fn role_of(&self, node: &str) -> Option<&Role> {
        self.roles.values().find(|role| role.nodes.iter().any(|it| it == node))
    }

    /// Returns the `init` command of `node`, which is empty if it has none.
    #[must_use]
    pub fn init_of(&self, node: &str) -> &[String] {
        self.role_of(node).and_then(|it| it.init.as_ref()).unwrap_or(&self.init)
    }

    /// Returns whether a node that reports the version `reported`, which may be empty, can be running `release`.
    pub(crate) fn accepts_version(&self, release: &str, reported: &str) -> bool {
        let (number, reported) = (release.trim_start_matches('v'), reported.trim_start_matches('v'));
        let is_version = number.contains('.') && number.split('.').all(|part| part.parse::<u32>().is_ok());
        let implied = (is_version && !reported.is_empty()).then_some(number);
        let stated = self.releases.get(release).and_then(|it| it.version.as_deref());
        stated.or(implied).is_none_or(|version| {
            let rest = reported.strip_prefix(version.trim_start_matches('v'));
            rest.is_some_and(|rest| !rest.starts_with(|c: char| c.is_ascii_digit()))
        })
    }

    /// Returns the name and value of each environment variable, also those of roles and releases.
    pub fn variables(&self) -> impl Iterator<Item = (&String, &String)> {
        let of_roles = self.roles.values().flat_map(|it| &it.env);
        self.env
            .iter()
            .chain(of_roles)
            .chain(self.releases.values().flat_map(|it| &it.env))
    }

    /// Returns this spec with the command, environment and image of `node` on `release`.
    #[must_use]
    pub fn of_node(&self, node: &str, release: &str) -> Self {
        let mut spec = self.clone();
        if let Some(role) = self.role_of(node).cloned() {
            spec.command = role.command.unwrap_or(spec.command);
            spec.env.extend(role.env);
        }
        if let Some(release) = self.releases.get(release).cloned() {
            spec.command = release.command.unwrap_or(spec.command);
            if let Some(program) = release.program {
                spec.command.splice(..spec.command.len().min(1), [program]);
            }
            spec.image = release.image.or(spec.image);
            spec.env.extend(release.env);
        }
        spec
    }

    /// Returns a spec for each distinct process that may run on a node: its command on every release, its hooks and
    /// `commands`. Checks that apply to one command use these.
    #[must_use]
    pub fn variants(&self, commands: &[&[String]]) -> Vec<Self> {
        let mut all: Vec<Self> = Vec::new();
        for release in self.release_names() {
            for node in self.nodes.keys() {
                let spec = self.of_node(node, &release);
                let hooks = [self.init_of(node), &self.setup, self.ready_command()];
                let hooks = hooks.iter().chain(commands).filter(|command| !command.is_empty());
                let hooks = hooks.map(|command| Self {
                    command: command.to_vec(),
                    ..spec.clone()
                });
                for variant in [spec.clone()].into_iter().chain(hooks) {
                    if !all.contains(&variant) {
                        all.push(variant);
                    }
                }
            }
        }
        if all.is_empty() { vec![self.clone()] } else { all }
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
    /// The node prints this text after its start.
    Log(String),
    /// This command succeeds on the node. It has the node's placeholders, environment and network.
    Command(Vec<String>),
}

/// What happens when a node exits by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Restart {
    /// It stays down, and the check `node-exit` is violated.
    Never,
    /// It is started again, whatever its exit status, as by a supervisor. The report lists each exit.
    OnExit,
}

impl fmt::Display for Ready {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(port) => write!(f, "tcp:{port}"),
            Self::Http(path) => write!(f, "http:{path}"),
            Self::Grpc(service) => write!(f, "grpc:{service}"),
            Self::Log(text) => write!(f, "log:{text}"),
            Self::Command(command) => write!(f, "command:{}", command.join(" ")),
        }
    }
}

/// The network that a driver is on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DriverNetwork {
    /// That of the host. The driver reaches each node's `client` port through a relay.
    #[default]
    Host,
    /// That of the nodes, so the addresses and names that they announce work. Needs namespaces.
    Nodes,
}

/// How the process backend separates the nodes of an external system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Isolation {
    /// Each node has its own namespaces, IP address and host name. Network faults act on packets.
    Namespaces,
    /// Nodes share the host's network. Network faults act on TCP connections to `{address:...}`.
    Proxy,
}

/// The kinds of emulated disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DiskKind {
    /// A power loss discards unsynced writes.
    Volatile,
    /// fsync succeeds but does nothing, so a power loss discards all writes.
    IgnoreFsync,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reported_version_must_match_whole_components() {
        let stated = Release {
            version: Some("2".to_owned()),
            ..Release::default()
        };
        let spec = CommandSpec {
            releases: [("new".to_owned(), stated)].into(),
            ..CommandSpec::default()
        };
        for (release, reported, accepted) in [
            ("3.5", "3.5.30", true),
            ("3.5", "3.4.23", false),
            ("3.5", "3.50.1", false),
            ("v3.5", "3.4.23", false),
            ("v3.5", "3.5.30", true),
            ("3.5", "v3.5.30", true),
            ("3.5", "", true),
            ("new", "2.1", true),
            ("new", "", false),
            ("bad", "3.4.23", true),
        ] {
            assert_eq!(
                spec.accepts_version(release, reported),
                accepted,
                "{release} {reported}"
            );
        }
    }
}
