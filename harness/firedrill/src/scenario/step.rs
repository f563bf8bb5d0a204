//! A scenario step: a start time or event, and exactly one fault.

use std::borrow::Cow;

use firedrill_core::{
    base::{HumanDuration, SettingsError, did_you_mean},
    plan::WhenEvent,
};
use firedrill_fault::{self as fault, FaultSpec};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

/// A start time or event, and exactly one fault.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(deny_unknown_fields, transform = require_start_and_fault)]
#[serde(expecting = "a step such as `{ at: 5s, kill: leader, heal_after: 4s }`")]
pub struct Step {
    /// Start time, measured from when steady state is reached.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<HumanDuration>,
    /// The event that starts the step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub when: Option<When>,
    /// The fault to inject.
    #[serde(flatten)]
    #[schemars(with = "FaultKeys")]
    pub fault: FaultSpec,
    /// Duration of the fault. Defaults to the end of the steps. If the fault takes effect late, the duration counts from then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heal_after: Option<HumanDuration>,
    /// Repeats the step at this interval from `at`. Targets are selected again each time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub every: Option<HumanDuration>,
    /// Number of repetitions, including the first. Their fault IDs are `1-kill-1`, `1-kill-2` and so on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub times: Option<u32>,
    /// Delays each repetition by a random time up to this, drawn from the seed. Defaults to 0s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub jitter: Option<HumanDuration>,
    /// Name of the system, if there are several. Defaults to the one that the targets name, as in `kill: db.leader`, or else to
    /// the one that users reach.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub system: Option<String>,
}

/// An event to wait for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct When {
    /// The event: `leader_elected`, `steady`, `injected`, `healed` or `recovered`. Only occurrences since the previous
    /// step count.
    pub event: WhenEvent,
    /// Timeout. The run is inconclusive if the event does not occur in time.
    pub timeout: HumanDuration,
    /// Pause between the event and the step. Defaults to none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delay: Option<HumanDuration>,
    /// Treats the timeout as the event, for one that need not occur. Defaults to false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub start_on_timeout: bool,
}

/// The keys of a step other than fault kinds.
const KEYS: [&str; 7] = ["at", "when", "heal_after", "every", "times", "jitter", "system"];

/// Finds unknown keys and an invalid fault in an untyped step. The typed parse rejects them too, but cannot say where
/// they are.
pub(super) fn check_registered(step: &Value) -> Result<(), SettingsError> {
    let Value::Object(keys) = step else { return Ok(()) };
    let kinds = || fault::all().iter().map(|kind| -> &str { kind.name });
    let error = |key: Option<&str>, message| SettingsError {
        path: Vec::from_iter(key.map(str::to_owned)),
        in_key: key.is_some(),
        message,
    };
    // An unset variable in a template must not turn a fault into one that heals at once.
    if let Some(key) = KEYS.into_iter().find(|key| keys.get(*key).is_some_and(Value::is_null)) {
        return Err(error(
            Some(key),
            format!("`{key}` has no value; give one, or remove the key"),
        ));
    }
    let mut faults = Vec::new();
    for key in keys.keys().filter(|key| !KEYS.contains(&key.as_str())) {
        faults.push(fault::find(key).ok_or_else(|| {
            let hint = did_you_mean(key, kinds().chain(KEYS));
            error(Some(key), format!("unknown key `{key}` in a step; {hint}"))
        })?);
    }
    let (key, problem) = match faults[..] {
        [kind] => {
            return kind
                .parse(&step[kind.name])
                .map(drop)
                .map_err(|error| error.below(&[kind.name]));
        }
        [] => (None, format!("; add one of {}", Vec::from_iter(kinds()).join(", "))),
        [a, b, ..] => (
            Some(b.name),
            format!(
                ", but this one has `{}` and `{}`; split it into two steps",
                a.name, b.name
            ),
        ),
    };
    Err(error(key, format!("a step needs exactly one fault{problem}")))
}

/// The schema of the keys that name a fault.
struct FaultKeys;

impl JsonSchema for FaultKeys {
    fn schema_name() -> Cow<'static, str> {
        "FaultKeys".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let mut properties = Map::new();
        for kind in fault::all() {
            let mut schema = kind.schema(generator);
            schema.insert("description".to_owned(), kind.summary.into());
            properties.insert(kind.name.to_owned(), schema.into());
        }
        json_schema!({ "type": "object", "properties": properties })
    }
}

fn require_start_and_fault(schema: &mut Schema) {
    let one_of =
        |keys: &[&str]| json!({ "oneOf": Vec::from_iter(keys.iter().map(|key| json!({ "required": [key] }))) });
    let kinds = Vec::from_iter(fault::all().iter().map(|kind| kind.name));
    schema.insert("allOf".to_owned(), json!([one_of(&kinds), one_of(&["at", "when"])]));
}
