//! The registry of system kinds. `command` and `scripted` are built in; other crates add kinds with
//! [`register_system!`](crate::register_system).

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
    base::{SettingsError, deserialize_text, parse_settings},
    history::Class,
    registry::{inventory, merge},
    target::Topology,
};
use firedrill_system::{System, SystemError, SystemSpec};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, de::DeserializeOwned};
use serde_json::{Map, Value};

use super::{
    model::Scenario,
    names::{UnknownName, names_schema},
    rules::Findings,
    system::{COMMON_KEYS, FIELDS, SystemEntry},
};

/// The scenario keys of a registered kind of system, other than those that all kinds have.
///
/// The keys must differ from those of the built-in kinds. `system` is the section that holds them.
pub trait SystemSettings: Any + Debug + Send + Sync {
    /// Reports invalid values. `path` is the path of the section, such as `systems.eu`.
    fn validate(&self, system: &SystemEntry, scenario: &Scenario, path: &str, findings: &mut Findings<'_>);

    /// Returns the topology against which steps are validated. It is also called with invalid settings, so it must cap
    /// any counts.
    fn topology(&self, system: &SystemEntry) -> Topology {
        system.topology_of(system.nodes.names())
    }

    /// Returns the resolved settings to store in the plan for the system called `name`.
    ///
    /// # Errors
    /// Fails if they cannot be serialized.
    fn plan(&self, name: &str, system: &SystemEntry, scenario: &Scenario) -> serde_json::Result<Value>;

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

    /// Returns the schema of each key.
    fn properties(&self, generator: &mut SchemaGenerator) -> Map<String, Value> {
        let schema = (self.schema)(generator);
        let properties = schema.get("properties").and_then(Value::as_object);
        properties.cloned().unwrap_or_default()
    }
}

/// The kind of system under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct SystemKind(&'static str);

#[expect(non_upper_case_globals, reason = "used like the variants of an enum")]
impl SystemKind {
    /// An external system: any command, started once per node.
    pub const Command: Self = Self("command");
    /// A simulated system with scripted outages and no processes, used to calibrate measurements.
    pub const Scripted: Self = Self("scripted");
}

impl SystemKind {
    /// Returns all kinds.
    #[must_use]
    pub fn all() -> &'static [Self] {
        static ALL: LazyLock<Vec<SystemKind>> = LazyLock::new(|| {
            let registered = inventory::iter::<RegisteredSystem>.into_iter();
            let registered = registered.map(|system| SystemKind(system.info.name));
            merge(
                "kind of system",
                [SystemKind::Command, SystemKind::Scripted],
                registered,
                |kind| kind.0,
            )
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
            None if self == Self::Command => "an external system: any command, started once per node",
            None => "a simulated system with scripted outages, used to calibrate measurements",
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
        let built_in = FIELDS.iter().filter(|field| field.kind == self);
        let registered = self
            .registered()
            .map(|it| it.properties(&mut SchemaGenerator::default()));
        let registered = registered.into_iter().flatten().map(|(key, _)| key);
        built_in.map(|field| field.name.to_owned()).chain(registered).collect()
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

/// The keys of a `system` section that no built-in kind has.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct RegisteredSettings {
    keys: Map<String, Value>,
    /// Parsed on first use, because that needs the kind.
    #[serde(skip)]
    parsed: OnceLock<Option<Arc<dyn SystemSettings>>>,
}

impl PartialEq for RegisteredSettings {
    fn eq(&self, other: &Self) -> bool {
        self.keys == other.keys
    }
}

impl JsonSchema for RegisteredSettings {
    fn schema_name() -> Cow<'static, str> {
        "RegisteredSettings".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let registered = SystemKind::all().iter().filter_map(|kind| kind.registered());
        let properties: Map<String, Value> = registered.flat_map(|it| it.properties(generator)).collect();
        json_schema!({ "type": "object", "properties": properties })
    }
}

impl SystemEntry {
    /// Returns the settings of a registered kind, or `None` if the kind is built in or its settings are invalid.
    #[must_use]
    pub fn registered_settings(&self) -> Option<&dyn SystemSettings> {
        let parse = || parse(self.kind, self.registered.keys.clone()).ok().flatten();
        self.registered.parsed.get_or_init(parse).as_deref()
    }

    /// Returns the settings of a registered kind, if they are an `S`.
    #[must_use]
    pub fn settings<S: SystemSettings>(&self) -> Option<&S> {
        (self.registered_settings()? as &dyn Any).downcast_ref()
    }
}

/// Checks the keys of an untyped `system` section that no built-in kind has. An invalid `kind` is left to the typed
/// parser.
pub(super) fn check_registered(system: &Value) -> Result<(), SettingsError> {
    let Some(mut keys) = system.as_object().cloned() else {
        return Ok(());
    };
    let Some(kind) = system["kind"].as_str().and_then(|kind| kind.parse().ok()) else {
        // A misspelled `kind` key would otherwise be reported as missing.
        let misspelled = keys.keys().find(|key| !is_built_in(key) && owner(key).is_none());
        return match misspelled.filter(|_| !keys.contains_key("kind")) {
            Some(key) => Err(SettingsError::unknown_key(key, COMMON_KEYS.iter().copied())),
            None => Ok(()),
        };
    };
    keys.retain(|key, _| !is_built_in(key));
    parse(kind, keys).map(drop)
}

fn is_built_in(key: &str) -> bool {
    COMMON_KEYS.contains(&key) || FIELDS.iter().any(|field| field.name == key)
}

/// Returns the first kind that accepts `key`.
fn owner(key: &str) -> Option<SystemKind> {
    let mut kinds = SystemKind::all().iter().copied();
    kinds.find(|kind| kind.keys().iter().any(|own| own == key))
}

fn parse(kind: SystemKind, keys: Map<String, Value>) -> Result<Option<Arc<dyn SystemSettings>>, SettingsError> {
    let own = kind.keys();
    if let Some(key) = keys.keys().find(|key| !own.contains(key)) {
        return Err(match owner(key) {
            Some(owner) => SettingsError {
                path: vec![key.clone()],
                in_key: false,
                message: format!("`{key}` is only valid for kind {}, not {}; remove it", owner.0, kind.0),
            },
            None => SettingsError::unknown_key(key, COMMON_KEYS.iter().copied().chain(own.iter().map(String::as_str))),
        });
    }
    kind.registered().map(|system| (system.parse)(&keys.into())).transpose()
}
