//! A scenario step: a start time or event, and exactly one fault.
//!
//! Steps are parsed with a visitor instead of a derived struct, so that adding a fault kind needs no change here and
//! errors point at the offending key or value.

use std::{borrow::Cow, fmt};

use firedrill_core::{
    base::{HumanDuration, SettingsError, did_you_mean},
    plan::WhenEvent,
};
use firedrill_fault as fault;
use firedrill_fault::FaultSpec;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use serde_json::Value;

/// One fault to inject, and when.
#[derive(Clone, Debug, PartialEq)]
pub struct Step {
    /// Start time, measured from when steady state is reached.
    pub at: Option<HumanDuration>,
    /// The event that starts the step.
    pub when: Option<When>,
    /// The fault to inject.
    pub fault: FaultSpec,
    /// Duration of the fault. Defaults to the end of the steps.
    pub heal_after: Option<HumanDuration>,
    /// Interval between repetitions.
    pub every: Option<HumanDuration>,
    /// Number of repetitions, including the first.
    pub times: Option<u32>,
    /// Maximum random delay of each repetition.
    pub jitter: Option<HumanDuration>,
    /// Name of the system, if there are several.
    pub system: Option<String>,
}

/// An event to wait for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct When {
    /// The event. Only occurrences since the previous step count.
    pub event: WhenEvent,
    /// Timeout. The run is inconclusive if the event does not occur in time.
    pub timeout: HumanDuration,
}

/// The keys of a step other than fault kinds.
const KEYS: &[&str] = &["at", "when", "heal_after", "every", "times", "jitter", "system"];

/// Returns all keys of a step, with the fault kinds first.
fn keys() -> Vec<&'static str> {
    fault::all()
        .iter()
        .map(|kind| kind.name)
        .chain(KEYS.iter().copied())
        .collect()
}

impl Serialize for Step {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use serde::ser::{Error as _, SerializeMap as _};
        let mut map = serializer.serialize_map(None)?;
        if let Some(at) = &self.at {
            map.serialize_entry("at", at)?;
        }
        if let Some(when) = &self.when {
            map.serialize_entry("when", when)?;
        }
        // A fault serialises as a single-entry map from its kind to its parameters.
        let fault = serde_json::to_value(&self.fault).map_err(S::Error::custom)?;
        for (kind, value) in fault.as_object().into_iter().flatten() {
            map.serialize_entry(kind, value)?;
        }
        if let Some(heal_after) = &self.heal_after {
            map.serialize_entry("heal_after", heal_after)?;
        }
        if let Some(every) = &self.every {
            map.serialize_entry("every", every)?;
        }
        if let Some(times) = &self.times {
            map.serialize_entry("times", times)?;
        }
        if let Some(jitter) = &self.jitter {
            map.serialize_entry("jitter", jitter)?;
        }
        if let Some(system) = &self.system {
            map.serialize_entry("system", system)?;
        }
        map.end()
    }
}

/// Parses a step key. Rejects an unknown key or a second fault at the key's own location.
struct KeySeed<'a> {
    kind: Option<&'a str>,
}

impl<'de> de::DeserializeSeed<'de> for KeySeed<'_> {
    type Value = String;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<String, D::Error> {
        deserializer.deserialize_identifier(self)
    }
}

impl de::Visitor<'_> for KeySeed<'_> {
    type Value = String;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a key of a step")
    }

    fn visit_str<E: de::Error>(self, key: &str) -> Result<String, E> {
        if !keys().contains(&key) {
            let hint = did_you_mean(key, keys());
            return Err(E::custom(format!("unknown key `{key}` in a step; {hint}")));
        }
        match self.kind {
            Some(first) if !KEYS.contains(&key) => Err(E::custom(format!(
                "a step needs exactly one fault, but this one has `{first}` and `{key}`; split it into two steps"
            ))),
            _ => Ok(key.to_owned()),
        }
    }
}

/// Checks the parameters of the fault in an untyped step. The typed parser reports unknown keys and a second fault.
pub(super) fn check_registered(step: &Value) -> Result<(), SettingsError> {
    let keys = step.as_object().into_iter().flatten();
    let faults: Vec<_> = keys
        .filter_map(|(key, value)| Some((fault::find(key)?, value)))
        .collect();
    let [(kind, parameters)] = faults[..] else {
        return Ok(());
    };
    kind.parse(parameters)
        .map(drop)
        .map_err(|error| error.below(&[kind.name]))
}

impl<'de> Deserialize<'de> for Step {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct StepVisitor;
        impl<'de> de::Visitor<'de> for StepVisitor {
            type Value = Step;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a step such as `{ at: 5s, kill: leader, heal_after: 4s }`")
            }
            fn visit_map<A: de::MapAccess<'de>>(self, mut map: A) -> Result<Step, A::Error> {
                let (mut at, mut when, mut heal_after, mut system) = (None, None, None, None);
                let (mut every, mut times, mut jitter) = (None, None, None);
                let mut fault: Option<FaultSpec> = None;
                loop {
                    let kind = fault.as_ref().map(FaultSpec::kind);
                    let Some(key) = map.next_key_seed(KeySeed { kind })? else {
                        break;
                    };
                    match key.as_str() {
                        "at" => at = Some(map.next_value()?),
                        "when" => when = Some(map.next_value()?),
                        "heal_after" => heal_after = Some(map.next_value()?),
                        "every" => every = Some(map.next_value()?),
                        "times" => times = Some(map.next_value()?),
                        "jitter" => jitter = Some(map.next_value()?),
                        "system" => system = Some(map.next_value()?),
                        kind => {
                            let parameters: Value = map.next_value()?;
                            let parsed = fault::find(kind).map(|kind| kind.parse(&parameters));
                            fault = parsed.transpose().map_err(de::Error::custom)?;
                        }
                    }
                }
                let fault = fault.ok_or_else(|| {
                    let kinds: Vec<&str> = fault::all().iter().map(|kind| kind.name).collect();
                    de::Error::custom(format!(
                        "a step needs exactly one fault; add one of {}",
                        kinds.join(", ")
                    ))
                })?;
                Ok(Step {
                    at,
                    when,
                    fault,
                    heal_after,
                    every,
                    times,
                    jitter,
                    system,
                })
            }
        }
        deserializer.deserialize_map(StepVisitor)
    }
}

impl JsonSchema for Step {
    fn schema_name() -> Cow<'static, str> {
        "Step".into()
    }
    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let duration = generator.subschema_for::<HumanDuration>();
        let when = generator.subschema_for::<When>();
        let times = generator.subschema_for::<u32>();
        let mut properties = serde_json::Map::new();
        let mut kinds = Vec::new();
        for kind in fault::all() {
            let mut schema = kind.schema(generator);
            schema.insert("description".to_owned(), kind.summary.into());
            properties.insert(kind.name.to_owned(), schema.into());
            kinds.push(serde_json::json!({ "required": [kind.name] }));
        }
        for (key, schema, text) in [
            (
                "at",
                &duration,
                "Start time, measured from when steady state is reached.",
            ),
            (
                "heal_after",
                &duration,
                "Duration of the fault. Defaults to the end of the steps.",
            ),
            ("when", &when, "The event that starts the step."),
            (
                "every",
                &duration,
                "Repeats the step at this interval from `at`. Targets are selected again each time.",
            ),
            (
                "times",
                &times,
                "Number of repetitions, including the first. Their fault IDs are `1-kill-1`, `1-kill-2` and so on.",
            ),
            (
                "jitter",
                &duration,
                "Delays each repetition by a random time up to this, drawn from the seed. Defaults to 0s.",
            ),
        ] {
            let mut schema = schema.clone();
            schema.insert("description".to_owned(), text.into());
            properties.insert(key.to_owned(), schema.into());
        }
        properties.insert(
            "system".to_owned(),
            serde_json::json!({ "type": "string", "description": "Name of the system, if there are several." }),
        );
        json_schema!({
            "type": "object",
            "description": "A start time or event, and exactly one fault.",
            "properties": properties,
            "additionalProperties": false,
            "allOf": [
                { "oneOf": kinds },
                { "oneOf": [{ "required": ["at"] }, { "required": ["when"] }] },
            ],
        })
    }
}
