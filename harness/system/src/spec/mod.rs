//! Fully resolved system specs, as stored in a plan.

mod admin;
mod command;
mod guarantee;

use std::{collections::BTreeMap, time::Duration};

use firedrill_backend::NodeSpec;
use firedrill_core::base::StopSignal;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::Value;

pub use self::{
    admin::{INITIAL_RELEASE, Operations, Release, Role},
    command::{CommandSpec, DiskKind, DriverNetwork, Isolation, Ready, Restart},
    guarantee::GuaranteeEntry,
};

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
    /// The systems that it depends on, directly or through others. They start before it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub depends_on: Vec<String>,
    /// The log lines that end the stages of a recovery.
    #[serde(default, skip_serializing_if = "firedrill_core::plan::LogMilestones::is_empty")]
    pub milestones: firedrill_core::plan::LogMilestones,
}

impl SystemSpec {
    /// Returns its settings, if it is of kind command.
    #[must_use]
    pub const fn command(&self) -> Option<&CommandSpec> {
        match &self.kind {
            SystemKind::Command(command) => Some(command),
            SystemKind::Registered(_) => None,
        }
    }
}

/// Start and stop settings for all nodes of a system. `None` keeps the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Lifecycle {
    /// Time from a start until the node must be ready.
    pub start_timeout_ms: Option<u64>,
    /// Time from the stop signal until the node must have exited.
    pub stop_timeout_ms: Option<u64>,
    /// Time from the stop signal at the end of the run until the node is killed.
    pub tear_down_timeout_ms: Option<u64>,
    /// The signal for graceful shutdown.
    pub stop_signal: Option<StopSignal>,
}

impl Lifecycle {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the time from a start until a node must be ready.
    #[must_use]
    pub fn start_timeout(self) -> Duration {
        self.start_timeout_ms
            .map_or(firedrill_backend::START_TIMEOUT, Duration::from_millis)
    }

    /// Returns `node` with these settings.
    #[must_use]
    pub fn apply(self, mut node: NodeSpec) -> NodeSpec {
        node.start_timeout = self.start_timeout_ms.map_or(node.start_timeout, Duration::from_millis);
        node.stop.timeout = self.stop_timeout_ms.map_or(node.stop.timeout, Duration::from_millis);
        node.stop.tear_down_timeout = self
            .tear_down_timeout_ms
            .map_or(node.stop.tear_down_timeout, Duration::from_millis);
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
