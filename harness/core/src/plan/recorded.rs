//! The plan as a history stores it, which a program can read without the crates that ran it.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::model::Plan;
use crate::base::Class;

/// The plan in a history's header. Each fault is a map from its kind to its parameters.
pub type RecordedPlan = Plan<RecordedSystem, RecordedLoad, Value>;

/// What analysis knows about a system.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecordedSystem {
    /// Its name.
    pub name: String,
    /// The name of its kind.
    pub kind: String,
    /// Whether its nodes prove their readiness by answering an HTTP request on the client port.
    pub ready_over_http: bool,
    /// What it guarantees, if it is tested through a driver.
    pub guarantee: Option<Guarantee>,
    /// The systems that it depends on, directly or through others.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub depends_on: Vec<String>,
    /// Whether a node that exits by itself is started again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restarts: bool,
    /// Its whole specification.
    pub spec: Value,
}

impl RecordedSystem {
    /// Creates a system that has only a name and a kind.
    #[must_use]
    pub fn new(name: &str, kind: &str) -> Self {
        Self {
            name: name.to_owned(),
            kind: kind.to_owned(),
            ..Self::default()
        }
    }
}

/// What a system guarantees about the writes that it acknowledges.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Guarantee {
    /// An item may be lost. A budget then limits how many are.
    pub allows_loss: bool,
    /// An item may be stored or delivered twice.
    pub allows_duplicates: bool,
    /// The order within a log.
    pub order: Order,
    /// A message that reached one session must reach all its recipients, even if it was never acknowledged.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub atomic_fan_out: bool,
}

/// The order in which the items of one log are seen. Each includes the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Order {
    /// None is guaranteed.
    Any,
    /// An item that was acknowledged before the same session sent another is seen first.
    PerSender,
    /// All observers see the same order.
    Total,
}

impl Guarantee {
    /// The default: it excuses nothing that happens to an acknowledged write.
    pub const STRICTEST: Self = Self {
        allows_loss: false,
        allows_duplicates: false,
        order: Order::Total,
        atomic_fan_out: false,
    };
}

/// What analysis knows about a load.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecordedLoad {
    /// The target system.
    pub system: String,
    /// The operation class.
    pub class: Class,
    /// How long one attempt may take, in milliseconds.
    pub timeout_ms: u64,
    /// The longest pause before a retry, in milliseconds.
    pub backoff_max_ms: u64,
    /// Its whole specification.
    pub spec: Value,
}

impl Default for RecordedLoad {
    fn default() -> Self {
        Self {
            system: "main".to_owned(),
            class: Class::Send,
            timeout_ms: 2000,
            backoff_max_ms: 1000,
            spec: Value::Null,
        }
    }
}

impl RecordedLoad {
    /// Returns the class by which the load is measured: that of most of its operations.
    #[must_use]
    pub fn measured_class(&self) -> Class {
        self.class.info().mostly.unwrap_or(self.class)
    }
}

/// Why a recorded plan cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum InvalidPlan {
    /// A key is unknown, or a value is malformed.
    #[error(transparent)]
    Malformed(#[from] serde_json::Error),
    /// The key at this path is absent.
    #[error("`{0}` is missing")]
    Missing(String),
    /// The value at this path is one that no scenario can have.
    #[error("`{0}` is out of range")]
    OutOfRange(&'static str),
}

impl RecordedPlan {
    /// Reads a plan. Every key must be present, even one that has a default in a scenario, so that no budget or check is
    /// dropped unnoticed.
    ///
    /// # Errors
    /// Fails if a key is missing or unknown, or a value is invalid.
    pub fn parse(json: &Value) -> Result<Self, InvalidPlan> {
        let plan = Self::deserialize(json)?;
        if let Some(path) = missing_key(&serde_json::to_value(&plan)?, json) {
            return Err(InvalidPlan::Missing(path));
        }
        if plan.settle.stable_for.get().is_zero() {
            return Err(InvalidPlan::OutOfRange("settle.stable_for"));
        }
        if plan.expect.bystander_loss_percent > 100 {
            return Err(InvalidPlan::OutOfRange("expect.bystander_loss_percent"));
        }
        Ok(plan)
    }
}

/// Returns the path of the first key that `complete` has and `found` lacks.
fn missing_key(complete: &Value, found: &Value) -> Option<String> {
    let below = |key: &dyn std::fmt::Display, complete, found| match found {
        Some(found) => missing_key(complete, found).map(|path| format!("{key}.{path}")),
        None => Some(key.to_string()),
    };
    match complete {
        Value::Object(map) => map.iter().find_map(|(key, value)| below(key, value, found.get(key))),
        Value::Array(list) => {
            (list.iter().enumerate()).find_map(|(index, value)| below(&index, value, found.get(index)))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::synthetic::{Script, exprs};

    fn written() -> Value {
        let mut plan = Script::default().plan;
        plan.expect.recovery = exprs(&["send.time_to_recover < 2s"]);
        let json = serde_json::to_value(&plan).unwrap();
        assert_eq!(RecordedPlan::parse(&json).unwrap(), plan);
        json
    }

    #[test]
    fn plan_with_a_missing_or_renamed_key_is_refused() {
        let plan = written();
        for section in ["", "/expect", "/settle", "/steady_state", "/validity", "/systems/0"] {
            for key in plan.pointer(section).unwrap().as_object().unwrap().keys() {
                let mut plan = plan.clone();
                let value = plan.pointer_mut(section).unwrap().as_object_mut().unwrap().remove(key);
                let error = RecordedPlan::parse(&plan).expect_err(key).to_string();
                assert!(error.contains("missing") && error.contains(key), "{error}");
                plan.pointer_mut(section).unwrap()["renamed"] = value.unwrap();
                let error = RecordedPlan::parse(&plan).expect_err(key).to_string();
                assert!(error.contains("unknown field `renamed`"), "{error}");
            }
        }
    }

    #[test]
    fn plan_with_an_invalid_value_is_refused() {
        for (pointer, value, expected) in [
            ("/expect/recovery/0", Value::from("send.steady < 2s"), "unknown metric"),
            ("/expect/bystander_loss_percent", 101.into(), "out of range"),
            ("/settle/stable_for", "0s".into(), "out of range"),
        ] {
            let mut plan = written();
            *plan.pointer_mut(pointer).unwrap() = value;
            let error = RecordedPlan::parse(&plan).expect_err(pointer).to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
