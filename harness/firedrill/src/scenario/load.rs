//! The `load` section: the operations that clients issue during a run.

use std::{borrow::Cow, collections::BTreeMap};

use firedrill_core::{
    base::{HumanDuration, Rate, SettingsError, parse_settings},
    history::Class,
};
use firedrill_workload::{RequestSpec, RetrySpec, ScheduleSpec};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{
    load_kind::{LoadKind, LoadSettings},
    units::Size,
};

/// One stream of operations. Set exactly one of the operation keys.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(deny_unknown_fields)]
pub struct LoadEntry {
    /// For systems that deliver messages: users send direct messages, and their devices receive them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub send: Option<SendEntry>,
    /// command, with a key-value client: writes keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub put: Option<PutEntry>,
    /// command: generic requests, checked only for a response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<RequestSpec>,
    /// The schedule of operations. It is open-loop: fixed before the run and independent of responses.
    pub rate: ScheduleSpec,
    /// Retry policy for operations that are rejected or time out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry: Option<RetrySpec>,
    /// Operations of this load are shed and reported while this many, of all loads, are in flight on its system. Defaults to 20000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub in_flight_max: Option<u32>,
    /// Timeout for one attempt. Defaults to 2s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout: Option<HumanDuration>,
    /// Rate of an additional evenly spaced probe per shard, used to measure availability gaps. Only one load
    /// of a system can have it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub probe: Option<Rate>,
    /// Name of the system, if there are several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub system: Option<String>,
    #[serde(flatten)]
    registered: RegisteredLoads,
}

/// The keys of [`LoadEntry`] that are not registered.
const BUILT_IN_KEYS: [&str; 9] = [
    "send",
    "put",
    "request",
    "rate",
    "retry",
    "in_flight_max",
    "timeout",
    "probe",
    "system",
];

impl LoadEntry {
    /// Returns the settings under the operation key of a registered `class`, if that key is set and they are a `T`.
    #[must_use]
    pub fn settings<T: LoadSettings>(&self, class: Class) -> Option<T> {
        parse_settings(self.untyped_settings(class)?).ok()
    }

    pub(crate) fn untyped_settings(&self, class: Class) -> Option<&Value> {
        self.registered.0.get(&class)
    }

    /// Returns the classes whose operation keys are set. A valid load has exactly one.
    pub(crate) fn operations(&self) -> Vec<Class> {
        let is_set = |class: &Class| match *class {
            Class::Send => self.send.is_some(),
            Class::Put => self.put.is_some(),
            Class::Request => self.request.is_some(),
            _ => self.registered.0.contains_key(class),
        };
        Self::known_operations().filter(is_set).collect()
    }

    /// Returns the classes that have an operation key.
    pub(crate) fn known_operations() -> impl Iterator<Item = Class> {
        let registered = LoadKind::all().iter().map(|kind| kind.class);
        std::iter::once(Class::Send)
            .chain(registered)
            .chain([Class::Put, Class::Request])
    }
}

/// The settings under each registered operation key that is set, with their defaults filled in.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "Map<String, Value>")]
struct RegisteredLoads(BTreeMap<Class, Value>);

impl TryFrom<Map<String, Value>> for RegisteredLoads {
    type Error = SettingsError;

    fn try_from(entry: Map<String, Value>) -> Result<Self, SettingsError> {
        let mut loads = BTreeMap::new();
        for (key, value) in entry.iter().filter(|(key, _)| !BUILT_IN_KEYS.contains(&key.as_str())) {
            let Some(kind) = Class::named(key).and_then(LoadKind::of) else {
                let registered = LoadKind::all().iter().map(|kind| kind.class.name());
                return Err(SettingsError::unknown_key(key, registered.chain(BUILT_IN_KEYS)));
            };
            // As for the built-in keys, null means that the key is not set.
            if !value.is_null() {
                let settings = (kind.normalize)(value).map_err(|error| error.below(&[key.as_str()]))?;
                loads.insert(kind.class, settings);
            }
        }
        Ok(Self(loads))
    }
}

impl JsonSchema for RegisteredLoads {
    fn schema_name() -> Cow<'static, str> {
        "RegisteredLoads".into()
    }
    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let mut properties = Map::new();
        for kind in LoadKind::all() {
            let mut schema = (kind.schema)(generator);
            schema.insert("description".to_owned(), kind.description.into());
            properties.insert(kind.class.name().to_owned(), schema.into());
        }
        json_schema!({ "type": "object", "properties": properties })
    }
}

/// Finds unknown keys and invalid registered settings in one untyped entry of `load`. The typed parse rejects them too,
/// but cannot say where they are.
pub(super) fn check_registered(load: &Value) -> Result<(), SettingsError> {
    match load {
        Value::Object(entry) => RegisteredLoads::try_from(entry.clone()).map(drop),
        _ => Ok(()),
    }
}

/// A load of messages between users.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SendEntry {
    /// Number of accounts.
    pub users: u32,
    /// Connected devices per account. Defaults to 1.
    #[serde(default = "one")]
    pub devices: u32,
    /// With a driver: the number of topics. Each user subscribes to one and sends to it. Without topics, users send
    /// direct messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topics: Option<u32>,
    /// With a driver: makes each user a consumer group. Its `devices` then compete, and a message must reach one of them.
    /// Defaults to false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub consumer_groups: bool,
    /// Message size. Defaults to 256B.
    #[serde(default = "message_size")]
    pub size: Size,
}

impl SendEntry {
    /// Maximum accounts per load.
    pub const USERS_MAX: u32 = 100_000;
    /// Maximum devices per account.
    pub const DEVICES_MAX: u32 = 10;
}

/// A key-value write load.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PutEntry {
    /// Number of keys.
    pub keys: u32,
    /// Also reads one key's whole log after each such pause, for the checks `stale` and `vanished`. By default, logs are
    /// read only at the end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_every: Option<HumanDuration>,
    /// Value size. Defaults to 256B.
    #[serde(default = "message_size")]
    pub size: Size,
}

const fn one() -> u32 {
    1
}

const fn message_size() -> Size {
    Size::from_bytes(256)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn built_in_keys_match_the_schema() {
        let schema = Value::from(schemars::schema_for!(LoadEntry));
        let keys: Vec<&String> = schema["properties"].as_object().unwrap().keys().collect();
        assert_eq!(keys.len(), BUILT_IN_KEYS.len() + LoadKind::all().len());
        assert!(BUILT_IN_KEYS.iter().all(|key| schema["properties"].get(key).is_some()));
        assert_eq!(schema["additionalProperties"], false);
    }

    #[test]
    fn unknown_key_is_rejected() {
        let load = serde_json::json!({ "put": { "keys": 1 }, "rate": "1/s", "timeot": "1s" });
        let error = check_registered(&load).unwrap_err();
        assert_eq!((error.path, error.in_key), (vec!["timeot".to_owned()], true));
        let error = serde_json::from_value::<LoadEntry>(load).unwrap_err().to_string();
        assert!(error.contains("did you mean `timeout`"), "{error}");
    }
}
