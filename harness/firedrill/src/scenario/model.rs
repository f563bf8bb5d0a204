//! The top-level data model of a scenario file.

use std::{borrow::Cow, collections::BTreeMap, fmt};

use firedrill_core::base::{Expr, HumanDuration};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use serde_json::Value;

use super::{
    incident::Incident, load::LoadEntry, portable::PortableEntry, provenance::ProvenanceEntry, step::Step,
    system::SystemEntry, units::Name,
};

/// The version of the scenario format that this build reads.
pub const VERSION: u32 = 2;

/// A scenario: a system, a load, the faults to inject and the expectations.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    /// Format version. Must be 2. Version 1 files are converted when read; `firedrill convert` rewrites them.
    #[schemars(range(min = 2, max = 2))]
    pub version: u32,
    /// The scenario's name.
    pub name: Name,
    /// One sentence that describes what the scenario tests.
    pub description: String,
    /// Seed for all randomness. Defaults to 1. `--seed` overrides it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seed: Option<u64>,
    /// Narrative of the real outage that the scenario reproduces, with its sources.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub background: Option<String>,
    /// Timeline and sources of the real incident, shown for comparison with the run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub incident: Option<Incident>,
    /// What the scenario models and what it omits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<ScopeEntry>,
    /// The system under test. Set either this or `systems`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub system: Option<SystemEntry>,
    /// Several systems under test, by name. Each load and step must then name its system.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub systems: Option<BTreeMap<String, SystemEntry>>,
    /// The operations that clients issue. Required unless a preset provides them.
    #[serde(default)]
    pub load: Vec<LoadEntry>,
    /// The steady-state conditions. They must hold before the first step, and set the baseline for measuring recovery.
    #[serde(default)]
    pub steady_state: SteadyEntry,
    /// The faults to inject, in chronological order.
    #[serde(default)]
    pub steps: Vec<Step>,
    /// When the system counts as recovered, and how long to wait for that.
    #[serde(default)]
    pub settle: SettleEntry,
    /// How long to wait for pending deliveries after the load ends. Defaults to 30s.
    #[serde(default = "drain")]
    pub drain_timeout: HumanDuration,
    /// Pause between two status polls of a node, from 25ms (the default) to 1s. A longer one widens the error bounds of
    /// `detect` and `failover`, and makes long simulated runs faster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status_interval: Option<HumanDuration>,
    /// The checks and thresholds that the system must pass.
    #[serde(default)]
    pub expect: ExpectEntry,
    /// Load-generator thresholds beyond which the run is inconclusive.
    #[serde(default)]
    pub validity: ValidityEntry,
    /// Number of runs, with consecutive seeds. Defaults to 1.
    #[serde(default = "once")]
    #[schemars(range(min = 1, max = 1000))]
    pub repeat: u32,
    /// The timeline for other systems, which `--system` selects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub portable: Option<PortableEntry>,
    /// The source of each number in the scenario.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub provenance: Vec<ProvenanceEntry>,
    /// The ratios of the real incident that a scaled-down run must preserve or explicitly waive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ratios: Option<Ratios>,
    /// Variants at other scales, by name, selected with `--profile NAME`. The file as written is the `scaled` profile.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub profiles: BTreeMap<String, ProfileEntry>,
    /// The applied profile. `--profile` sets it; do not set it in a file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub profile: Option<String>,
    /// The file or preset whose system is used. `--system` sets it; do not set it in a file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_system: Option<String>,
}

const fn drain() -> HumanDuration {
    HumanDuration::from_secs(30)
}

const fn once() -> u32 {
    1
}

/// What a scenario models and what it omits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ScopeEntry {
    /// Aspects that the scenario covers.
    pub covered: Vec<String>,
    /// Aspects of the real incident that it does not cover yet.
    #[serde(default)]
    pub not_covered: Vec<String>,
    /// Parts of the original scenario's mechanism that a replay lacks. `--system` sets it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub not_carried_over: Vec<String>,
}

/// The steady-state conditions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SteadyEntry {
    /// How long the conditions must hold continuously. Defaults to 3s.
    #[serde(rename = "for")]
    pub lasts: HumanDuration,
    /// Timeout, after which the run is inconclusive. Defaults to 30s.
    pub timeout: HumanDuration,
    /// Conditions, each evaluated over the last second. Defaults to `<class>.success >= 99%` for each load.
    pub require: Vec<Expr>,
}

impl Default for SteadyEntry {
    fn default() -> Self {
        Self {
            lasts: HumanDuration::from_secs(3),
            timeout: HumanDuration::from_secs(30),
            require: Vec::new(),
        }
    }
}

/// When the system counts as recovered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SettleEntry {
    /// How long metrics must stay at the baseline continuously. Defaults to 2s.
    pub stable_for: HumanDuration,
    /// Maximum wait after the last heal for metrics to return to the baseline, replicas to catch up, and 99% of the
    /// sessions connected before the first step to reconnect. Defaults to 30s.
    pub timeout: HumanDuration,
}

impl Default for SettleEntry {
    fn default() -> Self {
        Self {
            stable_for: HumanDuration::from_secs(2),
            timeout: HumanDuration::from_secs(30),
        }
    }
}

/// The checks and thresholds that the system must pass.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ExpectEntry {
    /// Thresholds on recovery metrics.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recovery: Vec<Expr>,
    /// Thresholds on service levels over the whole run, or with `[fault:ID]` while that fault lasts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub slo: Vec<Expr>,
    /// Thresholds on the impact of admin operations, such as `operation.cut_over_gap < 50ms`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub operations: Vec<Expr>,
    /// The checks to evaluate. Defaults to all.
    #[serde(default)]
    pub checks: CheckSelection,
    /// Percentage of their operations, 0 to 100, that clients not targeted by any fault may lose beyond their baseline.
    /// Defaults to 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(max = 100))]
    pub bystander_loss_percent: Option<u32>,
    /// Nodes that may refuse the load at the end of the run, such as a demoted primary. `node-recovery` ignores them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub standby_nodes: Vec<String>,
    /// For a negative scenario: the expected exit code. It does not affect how the run is checked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit: Option<u8>,
    /// For a negative scenario: checks that must all be violated. Like `exit`, this is for test suites.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub violates: Vec<String>,
}

/// The checks to evaluate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum CheckSelection {
    /// All checks.
    #[default]
    All,
    /// Only the named checks.
    Listed(Vec<String>),
}

impl Serialize for CheckSelection {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::All => serializer.serialize_str("all"),
            Self::Listed(names) => names.serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for CheckSelection {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct SelectionVisitor;
        impl<'de> de::Visitor<'de> for SelectionVisitor {
            type Value = CheckSelection;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("`all`, or a list of checks such as [lost-acked]")
            }
            fn visit_str<E: de::Error>(self, text: &str) -> Result<CheckSelection, E> {
                if text == "all" {
                    return Ok(CheckSelection::All);
                }
                Err(E::custom(format!(
                    "`{text}` is neither `all` nor a list: write [{text}] for one check"
                )))
            }
            fn visit_seq<A: de::SeqAccess<'de>>(self, names: A) -> Result<CheckSelection, A::Error> {
                Vec::deserialize(de::value::SeqAccessDeserializer::new(names)).map(CheckSelection::Listed)
            }
        }
        deserializer.deserialize_any(SelectionVisitor)
    }
}

impl JsonSchema for CheckSelection {
    fn schema_name() -> Cow<'static, str> {
        "CheckSelection".into()
    }
    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "description": "`all`, or a list of checks.",
            "oneOf": [{ "const": "all" }, { "type": "array", "items": { "type": "string" }, "minItems": 1 }],
        })
    }
}

/// Load-generator thresholds beyond which the run is inconclusive.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ValidityEntry {
    /// The 99th percentile of the generator's send lag above which the run has a warning, and a budget that is exceeded
    /// by less than the lag is inconclusive. Defaults to 25ms.
    pub lag_p99: HumanDuration,
    /// Maximum percentage of offered operations that the generator may shed at its in-flight limit. Defaults to 0.1.
    pub shed_percent: f64,
    /// Minimum number of operations that a phase needs to be evaluated. Defaults to 20.
    pub min_operations: u32,
    /// The time to answer a ping at which a `driver` counts as stalled. A load's `timeout` applies instead if it is
    /// shorter. Defaults to 500ms.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub driver_stall: Option<HumanDuration>,
}

impl Default for ValidityEntry {
    fn default() -> Self {
        Self {
            lag_p99: HumanDuration::from_millis(25),
            shed_percent: 0.1,
            min_operations: 20,
            driver_stall: None,
        }
    }
}

/// Seven ratios that a scaled-down run must preserve, instead of absolute sizes, to be representative.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Ratios {
    /// Utilisation before the fault: arrival rate divided by capacity.
    pub utilisation: Ratio,
    /// Clients divided by login capacity, relative to the outage duration.
    pub login_capacity: Ratio,
    /// Attempts per operation during the failure.
    pub retry_amplification: Ratio,
    /// Sign-up rate during the surge divided by the rate before it.
    pub surge: Ratio,
    /// Deliveries per message.
    pub fan_out: Ratio,
    /// Fault duration divided by the election timeout.
    pub fault_to_election: Ratio,
    /// Outage duration divided by the TTLs.
    pub outage_to_ttl: Ratio,
}

impl Ratios {
    /// Returns all seven ratios with their names, in order.
    #[must_use]
    pub fn all(&self) -> [(&'static str, &Ratio); 7] {
        [
            ("utilisation", &self.utilisation),
            ("login_capacity", &self.login_capacity),
            ("retry_amplification", &self.retry_amplification),
            ("surge", &self.surge),
            ("fan_out", &self.fan_out),
            ("fault_to_election", &self.fault_to_election),
            ("outage_to_ttl", &self.outage_to_ttl),
        ]
    }
}

/// One ratio, either preserved at a value or waived for a reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Ratio {
    /// The ratio is preserved.
    Kept {
        /// Its value in this scenario.
        value: String,
        /// How the value is derived.
        why: String,
    },
    /// The ratio is not preserved.
    Waived {
        /// Its value in this scenario, if it has one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        value: Option<String>,
        /// Why that is acceptable.
        why: String,
    },
}

/// A variant of a scenario at another scale.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ProfileEntry {
    /// Description of the scale and the machine that it needs.
    pub description: String,
    /// Overrides by path, such as `load[0].rate`. Each path must exist in the file.
    pub set: BTreeMap<String, Value>,
}

/// The name of the default profile, which is the file as written.
pub const SCALED: &str = "scaled";
