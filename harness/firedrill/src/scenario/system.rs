//! The `system` section: the keys that all systems have, and the registry of kinds that define the others.
//!
//! `command` is built in. Other crates add kinds with [`register_system!`](crate::register_system).

use std::{
    any::Any,
    borrow::Cow,
    ffi::OsString,
    fmt::Debug,
    path::PathBuf,
    process::ExitCode,
    sync::{Arc, LazyLock, OnceLock},
};

use firedrill_core::{
    base::{HumanDuration, Name, SettingsError, UnknownName, deserialize_text, names_schema, parse_settings},
    history::Class,
    registry::{inventory, merge},
    target::{ExternalNodes, Topology, TopologyNode, group_of},
};
use firedrill_system::{ClientKind, CommandSpec, System, SystemError, SystemSpec};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, de::DeserializeOwned};
use serde_json::{Map, Value};

use super::{
    fault_model::FaultModel,
    findings::Findings,
    nodes::{NODES_MAX, Nodes},
};

/// The systems of a scenario, by name.
pub type Systems<'a> = [(&'a str, &'a SystemEntry)];

/// The system under test.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(deny_unknown_fields)]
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
    /// How long a node may take to become ready after each start. Beyond it the run is inconclusive. Defaults to 2m.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_timeout: Option<HumanDuration>,
    /// How long a node may take to exit after the stop signal. Beyond it the run is inconclusive. Defaults to 30s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop_timeout: Option<HumanDuration>,
    /// How long a node gets to exit at the end of the run, before it is killed. Defaults to 5s. On Kubernetes, a pod's own grace
    /// period applies instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tear_down_timeout: Option<HumanDuration>,
    /// The systems that must be ready before this one starts, such as `[db]`. Its commands can use their placeholders, and
    /// their faults may affect all its clients. Defaults to none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub depends_on: Vec<String>,
    /// What this system promises to survive, if that differs from the scenario's `fault_model`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault_model: Option<FaultModel>,
    /// The log lines that end each stage of a recovery, such as `{ election: [became leader] }`. Defaults to none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub milestones: Option<firedrill_core::plan::LogMilestones>,
    /// The keys of its kind.
    #[serde(flatten)]
    own: KindKeys,
}

/// Maximum shards of a system of kind command. Each node is asked for the status of each shard.
pub(super) const SHARDS_MAX: u32 = 16;

/// The keys that all kinds accept.
const COMMON_KEYS: &[&str] = &[
    "kind",
    "nodes",
    "zones",
    "spares",
    "release",
    "project",
    "start_timeout",
    "stop_timeout",
    "tear_down_timeout",
    "depends_on",
    "fault_model",
    "milestones",
];

impl SystemEntry {
    fn kind_settings(&self) -> Option<&KindSettings> {
        let parse = || parse(self.kind, self.own.keys.clone()).ok();
        self.own.parsed.get_or_init(parse).as_ref()
    }

    /// Returns whether the scenario gives `key`, one of the keys of the system's kind, a value. An empty list is a value.
    pub(super) fn sets(&self, key: &str) -> bool {
        self.own.keys.get(key).is_some_and(|value| !value.is_null())
    }

    /// Returns the settings of a system of kind command as they are written, without the fields that the planner sets.
    #[must_use]
    pub fn command(&self) -> Option<&CommandSpec> {
        match self.kind_settings()? {
            KindSettings::Command(command) => Some(command),
            KindSettings::Registered(_) => None,
        }
    }

    /// Returns the settings of a registered kind, or `None` if the kind is built in or its settings are invalid.
    #[must_use]
    pub fn registered_settings(&self) -> Option<&dyn SystemSettings> {
        match self.kind_settings()? {
            KindSettings::Registered(settings) => Some(settings.as_ref()),
            KindSettings::Command(_) => None,
        }
    }

    /// Returns the settings of a registered kind, if they are an `S`.
    #[must_use]
    pub fn settings<S: SystemSettings>(&self) -> Option<&S> {
        (self.registered_settings()? as &dyn Any).downcast_ref()
    }

    /// Returns the built-in client that sends the load, if any.
    pub(crate) fn client(&self) -> Option<ClientKind> {
        self.command()?.client
    }

    /// Returns whether a driver sends the load.
    #[must_use]
    pub fn has_driver(&self) -> bool {
        self.command().is_some_and(|command| command.driver.is_some())
    }

    /// Returns the nodes, from either `services` or `nodes`.
    #[must_use]
    pub fn all_nodes(&self) -> Nodes {
        let services = self.command().and_then(|it| it.services.clone()).map(Nodes::Named);
        services.unwrap_or_else(|| self.nodes.clone())
    }

    /// Returns the topology against which steps are validated.
    #[must_use]
    pub fn topology(&self) -> Topology {
        match self.registered_settings() {
            Some(settings) => settings.topology(self),
            None if self.kind == SystemKind::Command => self.command_topology(),
            // The settings of a registered kind are invalid, which validation reports.
            None => self.topology_of(Nodes::Count(1).names()),
        }
    }

    fn command_topology(&self) -> Topology {
        let spec = CommandSpec {
            release: self.release.clone(),
            ..self.command().cloned().unwrap_or_default()
        };
        let (nodes, spares) = (self.all_nodes().names(), self.spare_names());
        let shards = 0..spec.shards.unwrap_or(0).min(SHARDS_MAX);
        Topology {
            releases: spec.release_names(),
            groups: shards
                .map(|shard| (group_of(shard), nodes.iter().cloned().collect()))
                .collect(),
            external: Some(ExternalNodes {
                spares: spares.iter().cloned().collect(),
                ..ExternalNodes::default()
            }),
            ..self.topology_of([nodes, spares].concat())
        }
    }

    /// Returns the names of the spares. An excessive count, which validation rejects, is capped here.
    #[must_use]
    pub fn spare_names(&self) -> Vec<String> {
        let numbers = self.all_nodes().count().saturating_add(1)..=NODES_MAX;
        let numbers = numbers.zip(0..self.spares.unwrap_or(0));
        numbers.map(|(number, _)| format!("n{number}")).collect()
    }

    /// Returns a topology of the nodes called `names`, assigned to the zones round-robin.
    #[must_use]
    pub fn topology_of(&self, names: Vec<String>) -> Topology {
        let zones = self.zones.as_deref().unwrap_or_default();
        let nodes = names
            .into_iter()
            .zip((0..zones.len().max(1)).cycle())
            .map(|(name, zone)| TopologyNode {
                name,
                zone: zones.get(zone).map(ToString::to_string).unwrap_or_default(),
            })
            .collect();
        Topology {
            nodes,
            ..Topology::default()
        }
    }

    /// Returns the names of the ports that each node listens on. Defaults to `client`.
    #[must_use]
    pub fn port_names(&self) -> Vec<String> {
        match self.command() {
            // Validation reports that `listens: {}` lacks the port `client`.
            Some(own) if self.sets("listens") && own.listens.is_empty() && own.ports.is_empty() => Vec::new(),
            Some(own) => own.port_names(),
            None => CommandSpec::default().port_names(),
        }
    }
}

/// The scenario keys of a registered kind of system, other than those that all kinds have.
///
/// `system` is the section that holds them, and `systems` are all of the scenario's.
pub trait SystemSettings: Any + Debug + Send + Sync {
    /// Reports invalid values. `path` is the path of the section, such as `systems.eu`.
    fn validate(&self, system: &SystemEntry, systems: &Systems<'_>, path: &str, findings: &mut Findings<'_>);

    /// Returns the topology against which steps are validated. It is also called with invalid settings, so it must cap
    /// any counts.
    fn topology(&self, system: &SystemEntry) -> Topology {
        system.topology_of(system.nodes.names())
    }

    /// Returns the resolved settings to store in the plan for the system called `name`.
    ///
    /// # Errors
    /// Fails if they cannot be serialized.
    fn plan(&self, name: &str, system: &SystemEntry, systems: &Systems<'_>) -> serde_json::Result<Value>;

    /// Returns whether the system can use the running containers of a `project` instead of starting nodes.
    fn can_attach(&self) -> bool {
        false
    }

    /// Returns whether the system uses the keys `spares` and `release`.
    fn has_spares_and_releases(&self) -> bool {
        false
    }

    /// Returns whether the system must start after those that depend on no other.
    fn depends_on_other_system(&self) -> bool {
        false
    }

    /// Returns whether the system reports what `metric` is computed from. Asked only about `detect`, `failover`,
    /// `replica_catch_up`, `sessions_back` and `all_clear`.
    fn reports(&self, _metric: &str) -> bool {
        false
    }

    /// Returns whether a consumer receives what a `put` load writes, so that the class `deliver` exists. The plan must
    /// then hold the system's [`Guarantee`](firedrill_core::plan::Guarantee) at `driver.guarantee`.
    fn has_consumer(&self) -> bool {
        false
    }

    /// Returns the names of the client cohorts that budgets can select.
    fn cohorts(&self) -> Vec<String> {
        Vec::new()
    }
}

/// Runs a node if the program's arguments ask for one, and otherwise returns `None`.
pub type NodeMain = fn(&[OsString]) -> Option<ExitCode>;

/// Creates a system from its plan and the run's seed, without allocating or starting anything. The path overrides the
/// executable that runs its nodes.
pub type BuildSystem = fn(&SystemSpec, u64, Option<PathBuf>) -> Result<Box<dyn System>, SystemError>;

/// A kind of system that another crate provides.
#[derive(Clone, Copy, Debug)]
pub struct SystemInfo {
    /// The value of `kind` in scenarios.
    pub name: &'static str,
    /// One-line description.
    pub description: &'static str,
    /// The classes of the loads that it can run.
    pub loads: &'static [Class],
    /// Creates the system.
    pub build: BuildSystem,
    /// Describes a planned system in one line.
    pub describe: fn(&SystemSpec) -> String,
    /// Set if the nodes run in the harness's own executable. See [`run_node`](crate::run_node).
    pub node_main: Option<NodeMain>,
}

/// Makes a kind of system available to scenarios: `register_system!(MySettings, SystemInfo { .. });`.
///
/// The first argument implements [`SystemSettings`], `Deserialize` and `JsonSchema`.
#[macro_export]
macro_rules! register_system {
    ($settings:ty, $info:expr) => {
        $crate::registry::inventory::submit!($crate::scenario::RegisteredSystem::of::<$settings>($info));
    };
}

#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct RegisteredSystem {
    info: SystemInfo,
    parse: fn(&Value) -> Result<Arc<dyn SystemSettings>, SettingsError>,
    schema: fn(&mut SchemaGenerator) -> Schema,
}

inventory::collect!(RegisteredSystem);

impl RegisteredSystem {
    #[must_use]
    pub const fn of<S: SystemSettings + DeserializeOwned + JsonSchema>(info: SystemInfo) -> Self {
        Self {
            info,
            parse: |value| Ok(Arc::new(parse_settings::<S>(value)?)),
            schema: S::json_schema,
        }
    }
}

/// The kind of system under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct SystemKind(&'static str);

#[expect(non_upper_case_globals, reason = "used like the variants of an enum")]
impl SystemKind {
    /// An external system: any command, started once per node.
    pub const Command: Self = Self("command");
}

impl SystemKind {
    /// Returns all kinds.
    #[must_use]
    pub fn all() -> &'static [Self] {
        static ALL: LazyLock<Vec<SystemKind>> = LazyLock::new(|| {
            let registered = inventory::iter::<RegisteredSystem>.into_iter();
            let registered = registered.map(|system| SystemKind(system.info.name));
            merge("kind of system", [SystemKind::Command], registered, |kind| kind.0)
        });
        &ALL
    }

    /// Returns the name used in scenario files.
    #[must_use]
    pub const fn name(self) -> &'static str {
        self.0
    }

    /// Returns a one-line description.
    #[must_use]
    pub fn description(self) -> &'static str {
        match self.info() {
            Some(info) => info.description,
            None => "an external system: any command, started once per node",
        }
    }

    /// Returns what another crate registered for this kind, or `None` if it is built in.
    #[must_use]
    pub fn info(self) -> Option<&'static SystemInfo> {
        self.registered().map(|system| &system.info)
    }

    /// Returns the keys that only this kind accepts.
    #[must_use]
    pub fn keys(self) -> Vec<String> {
        let properties = self.properties(&mut SchemaGenerator::default());
        properties.into_iter().map(|(key, _)| key).collect()
    }

    /// Returns the schema of each of those keys.
    fn properties(self, generator: &mut SchemaGenerator) -> Map<String, Value> {
        let schema = match self.registered() {
            Some(system) => (system.schema)(generator),
            None => CommandSpec::json_schema(generator),
        };
        let properties = schema.get("properties").and_then(Value::as_object);
        properties.cloned().unwrap_or_default()
    }

    fn registered(self) -> Option<&'static RegisteredSystem> {
        inventory::iter::<RegisteredSystem>
            .into_iter()
            .find(|system| system.info.name == self.0)
    }
}

impl std::str::FromStr for SystemKind {
    type Err = UnknownName;

    fn from_str(name: &str) -> Result<Self, UnknownName> {
        UnknownName::find(name, Self::all().iter().map(|kind| kind.0)).map(Self)
    }
}

impl<'de> Deserialize<'de> for SystemKind {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserialize_text(deserializer, "a name")
    }
}

impl JsonSchema for SystemKind {
    fn schema_name() -> Cow<'static, str> {
        "SystemKind".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let kinds = Self::all().iter().map(|kind| (kind.name(), kind.description()));
        names_schema("The kind of system under test.", kinds)
    }
}

/// The parsed keys of one kind of system.
#[derive(Clone, Debug)]
enum KindSettings {
    Command(Box<CommandSpec>),
    Registered(Arc<dyn SystemSettings>),
}

/// The keys of a `system` section that are specific to its kind.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(transparent)]
struct KindKeys {
    keys: Map<String, Value>,
    /// Parsed on first use, because that needs the kind.
    #[serde(skip)]
    parsed: OnceLock<Option<KindSettings>>,
}

impl PartialEq for KindKeys {
    fn eq(&self, other: &Self) -> bool {
        self.keys == other.keys
    }
}

impl JsonSchema for KindKeys {
    fn schema_name() -> Cow<'static, str> {
        "KindKeys".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let mut properties = Map::new();
        for (key, mut schema) in SystemKind::all().iter().flat_map(|it| it.properties(generator)) {
            // Kinds can share a key.
            let [earlier, own] = [properties.get(&key), Some(&schema)].map(|it| it?["description"].as_str());
            if let Some((earlier, own)) = earlier.zip(own) {
                schema["description"] = format!("{earlier} {own}").into();
            }
            properties.insert(key, schema);
        }
        json_schema!({ "type": "object", "properties": properties })
    }
}

/// Checks the keys of an untyped `system` section that are specific to its kind. An invalid `kind` is left to the typed
/// parser.
pub(super) fn check_kind_keys(system: &Value) -> Result<(), SettingsError> {
    let Some(mut keys) = system.as_object().cloned() else {
        return Ok(());
    };
    let Some(kind) = system["kind"].as_str().and_then(|kind| kind.parse().ok()) else {
        // A misspelled `kind` key would otherwise be reported as missing.
        let misspelled = keys
            .keys()
            .find(|key| !COMMON_KEYS.contains(&key.as_str()) && owner(key).is_none());
        return match misspelled.filter(|_| !keys.contains_key("kind")) {
            Some(key) => Err(SettingsError::unknown_key(
                key,
                COMMON_KEYS.iter().copied().chain(["preset"]),
            )),
            None => Ok(()),
        };
    };
    keys.retain(|key, _| !COMMON_KEYS.contains(&key.as_str()));
    parse(kind, keys).map(drop)
}

/// Returns the first kind that accepts `key`.
fn owner(key: &str) -> Option<SystemKind> {
    let mut kinds = SystemKind::all().iter().copied();
    kinds.find(|kind| kind.keys().iter().any(|own| own == key))
}

fn parse(kind: SystemKind, mut keys: Map<String, Value>) -> Result<KindSettings, SettingsError> {
    let own = kind.keys();
    if let Some(key) = keys.keys().find(|key| !own.contains(key)) {
        return Err(match owner(key) {
            Some(owner) => SettingsError {
                path: vec![key.clone()],
                in_key: false,
                message: format!("`{key}` is only valid for kind {}, not {}; remove it", owner.0, kind.0),
            },
            None => SettingsError::unknown_key(
                key,
                COMMON_KEYS
                    .iter()
                    .copied()
                    .chain(["preset"])
                    .chain(own.iter().map(String::as_str)),
            ),
        });
    }
    if let Some(system) = kind.registered() {
        return (system.parse)(&keys.into()).map(KindSettings::Registered);
    }
    // `key: null` means the same as leaving the key out.
    keys.retain(|_, value| !value.is_null());
    parse_settings(&keys.into()).map(KindSettings::Command)
}
