//! The sections that a scenario and its plan share. Their defaults apply to scenario files only: see
//! [`RecordedPlan::parse`](super::RecordedPlan::parse).

use std::{borrow::Cow, fmt};

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::base::{Expr, HumanDuration};

/// What a scenario models and what it omits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Scope {
    /// Aspects that the scenario covers.
    pub covered: Vec<String>,
    /// Aspects of the real incident that it does not cover yet.
    #[serde(default)]
    pub not_covered: Vec<String>,
    /// Parts of the original scenario's mechanism that a replay lacks. `--system` sets it.
    #[serde(default)]
    pub not_carried_over: Vec<String>,
}

/// The steady-state conditions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SteadyState {
    /// How long the conditions must hold continuously. Defaults to 3s.
    #[serde(rename = "for")]
    pub lasts: HumanDuration,
    /// Timeout, after which the run is inconclusive. Defaults to 30s.
    pub timeout: HumanDuration,
    /// Conditions, each evaluated over the last second. Defaults to `<class>.success >= 99%` for each load.
    pub require: Vec<Expr>,
}

impl Default for SteadyState {
    fn default() -> Self {
        Self {
            lasts: HumanDuration::from_secs(3),
            timeout: HumanDuration::from_secs(30),
            require: Vec::new(),
        }
    }
}

/// When the system counts as recovered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Settle {
    /// How long metrics must stay at the baseline continuously. Defaults to 2s.
    pub stable_for: HumanDuration,
    /// Maximum wait after the last heal for metrics to return to the baseline, replicas to catch up, and 99% of the
    /// sessions connected before the first step to reconnect. Defaults to 30s.
    pub timeout: HumanDuration,
}

impl Default for Settle {
    fn default() -> Self {
        Self {
            stable_for: HumanDuration::from_secs(2),
            timeout: HumanDuration::from_secs(30),
        }
    }
}

/// The checks and thresholds that the system must pass.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Expect {
    /// Thresholds on recovery metrics.
    pub recovery: Vec<Expr>,
    /// Thresholds on service levels over the whole run, or with `[fault:ID]` while that fault lasts.
    pub slo: Vec<Expr>,
    /// Thresholds on the impact of admin operations, such as `operation.cut_over_gap < 50ms`.
    pub operations: Vec<Expr>,
    /// The checks to evaluate. Defaults to all.
    pub checks: CheckSelection,
    /// Percentage of their operations, 0 to 100, that clients not targeted by any fault may lose beyond their baseline.
    /// Defaults to 5.
    #[schemars(range(max = 100))]
    pub bystander_loss_percent: u32,
    /// Nodes that may refuse the load at the end of the run, such as a demoted primary. They must not lose what they acknowledge.
    /// With several systems, name the system too, as in `db/n2`.
    pub standby_nodes: Vec<String>,
    /// For a negative scenario: the expected exit code. It does not affect how the run is checked.
    pub exit: Option<u8>,
    /// For a negative scenario: checks that must all be violated. Like `exit`, this is for test suites.
    pub violates: Vec<String>,
}

impl Expect {
    /// Returns whether `standby_nodes` lists this `node` of `system`.
    #[must_use]
    pub fn is_standby(&self, system: &str, node: &str) -> bool {
        let mut listed = self.standby_nodes.iter();
        listed.any(|it| it == node || it.split_once('/') == Some((system, node)))
    }
}

impl Default for Expect {
    fn default() -> Self {
        Self {
            recovery: Vec::new(),
            slo: Vec::new(),
            operations: Vec::new(),
            checks: CheckSelection::All,
            bystander_loss_percent: 5,
            standby_nodes: Vec::new(),
            exit: None,
            violates: Vec::new(),
        }
    }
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

impl CheckSelection {
    /// Returns the checks that are listed by name: none for [`CheckSelection::All`].
    #[must_use]
    pub fn listed(&self) -> &[String] {
        match self {
            Self::All => &[],
            Self::Listed(names) => names,
        }
    }

    /// Returns whether the check called `name` is selected.
    #[must_use]
    pub fn includes(&self, name: &str) -> bool {
        *self == Self::All || self.listed().iter().any(|listed| listed == name)
    }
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
pub struct Validity {
    /// The 99th percentile of the generator's send lag above which the run has a warning, and a budget that is exceeded
    /// by less than the lag is inconclusive. Defaults to 25ms.
    pub lag_p99: HumanDuration,
    /// Maximum percentage of offered operations that the generator may shed. Defaults to 0.1.
    pub shed_percent: f64,
    /// Minimum number of operations that a phase needs to be evaluated. Defaults to 20.
    pub min_operations: u32,
    /// The time to answer a ping at which a `driver` counts as stalled. A load's `timeout` applies instead if it is
    /// shorter. Defaults to 500ms.
    pub driver_stall: Option<HumanDuration>,
}

impl Default for Validity {
    fn default() -> Self {
        Self {
            lag_p99: HumanDuration::from_millis(25),
            shed_percent: 0.1,
            min_operations: 20,
            driver_stall: None,
        }
    }
}

impl Validity {
    /// Returns `driver_stall`, or its default.
    #[must_use]
    pub fn driver_stall(&self) -> HumanDuration {
        self.driver_stall.unwrap_or(HumanDuration::from_millis(500))
    }
}
