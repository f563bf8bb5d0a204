//! The `load` section: the operations that clients issue during a run.

use std::{borrow::Cow, collections::BTreeMap, fmt};

use firedrill_core::{
    base::{HumanDuration, Rate, SettingsError, did_you_mean, parse_settings},
    history::Class,
};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, de};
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
    pub request: Option<RequestEntry>,
    /// The schedule of operations. It is open-loop: fixed before the run and independent of responses.
    pub rate: Schedule,
    /// Retry policy for operations that are rejected or time out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry: Option<RetryEntry>,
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

/// A generic request load.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RequestEntry {
    /// Number of sessions that the requests are spread over. Defaults to 8.
    #[serde(default = "eight")]
    pub sessions: u32,
    /// http: the request path. Defaults to `/`. grpc_health: the service to check. Defaults to the whole server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// http: the method, in upper case. Defaults to GET. A method that is not idempotent, such as POST, is not retried
    /// after an unknown outcome.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub method: Option<String>,
    /// http: header values by name. They are stored with the run, so use test credentials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub headers: Option<BTreeMap<String, String>>,
    /// http: the body, as text. `Content-Type` defaults to `application/json`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub body: Option<String>,
    /// http: the status code, or list of codes, that counts as success. Defaults to any 2xx.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<ExpectedStatus>,
    /// tcp: the text to send after connecting. Defaults to nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub send: Option<String>,
    /// tcp: the required prefix of the response. By default, any response or a closed connection counts as success.
    /// http: the required prefix of the response's body.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expect: Option<String>,
    /// http: text that the response's body must contain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub contains: Option<String>,
    /// http: text that the response's body must not contain, such as `"errors"`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub excludes: Option<String>,
    /// http: for a response that never ends, such as an event stream. The request succeeds and is closed as soon as the
    /// body has begun and meets `expect` and `contains`. Defaults to `false`, which waits for the end of the body.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stream: Option<bool>,
    /// http: the number of connections to open to each node before the load starts. Those that the load does not need
    /// stay idle. By default, connections are opened as they are needed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connections: Option<u32>,
}

/// The HTTP status codes that count as success.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(
    untagged,
    expecting = "expected a status code such as 201, or a list such as [200, 404]"
)]
pub enum ExpectedStatus {
    /// One code.
    One(u16),
    /// Any of these codes.
    AnyOf(Vec<u16>),
}

impl ExpectedStatus {
    /// Returns the codes.
    #[must_use]
    pub fn codes(&self) -> &[u16] {
        match self {
            Self::One(code) => std::slice::from_ref(code),
            Self::AnyOf(codes) => codes,
        }
    }
}

const fn one() -> u32 {
    1
}

const fn eight() -> u32 {
    8
}

const fn message_size() -> Size {
    Size::from_bytes(256)
}

/// Retry policy for attempts that are rejected or time out. Uses full-jitter backoff between `0` and `base * 2^n`,
/// capped at `cap`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RetryEntry {
    /// Maximum attempts, including the first.
    pub attempts: u32,
    /// Upper bound of the first backoff. Required unless `back_off` is `false` or `attempts` is 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub base: Option<HumanDuration>,
    /// Upper bound of any backoff. Required unless `back_off` is `false` or `attempts` is 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cap: Option<HumanDuration>,
    /// Retry budget, as a percentage of the load's operations. Defaults to 20.
    #[serde(default = "budget_percent")]
    pub budget_percent: u32,
    /// Additional retry budget, in retries per second. Defaults to 10.
    #[serde(default = "budget_per_s")]
    pub budget_per_s: u32,
    /// If `false`, retries immediately and ignores any delay that the server requests. Defaults to `true`.
    #[serde(default = "yes")]
    pub back_off: bool,
    /// If `false`, disables the retry budget, so only `attempts` limits retries. Defaults to `true`.
    #[serde(default = "yes")]
    pub budget: bool,
}

const fn yes() -> bool {
    true
}

pub(super) const fn budget_percent() -> u32 {
    20
}

pub(super) const fn budget_per_s() -> u32 {
    10
}

/// Constant spacing (`300/s`), or one of poisson, ramp, steps.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Schedule {
    /// Poisson arrivals with this mean rate.
    Poisson(Rate),
    /// A linear ramp that starts with the first operation and then holds its final rate.
    Ramp(RampEntry),
    /// A sequence of rates. The last one continues to the end.
    Steps(Vec<RateStep>),
    /// Constant spacing.
    #[serde(untagged)]
    Constant(Rate),
}

/// A linear change of rate.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RampEntry {
    /// Initial rate.
    pub from: Rate,
    /// Final rate.
    pub to: Rate,
    /// Duration of the ramp.
    pub over: HumanDuration,
}

/// One rate in a sequence.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RateStep {
    /// The rate.
    pub rate: Rate,
    /// How long the rate applies.
    #[serde(rename = "for")]
    pub lasts: HumanDuration,
}

const SHAPES: &[&str] = &["poisson", "ramp", "steps"];

impl<'de> Deserialize<'de> for Schedule {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct ScheduleVisitor;
        impl<'de> de::Visitor<'de> for ScheduleVisitor {
            type Value = Schedule;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a rate such as 300/s, or one of poisson, ramp, steps")
            }
            fn visit_str<E: de::Error>(self, text: &str) -> Result<Schedule, E> {
                text.parse().map(Schedule::Constant).map_err(E::custom)
            }
            fn visit_u64<E: de::Error>(self, number: u64) -> Result<Schedule, E> {
                Err(E::custom(format!("`{number}` is not a rate: write {number}/s")))
            }
            fn visit_map<A: de::MapAccess<'de>>(self, mut map: A) -> Result<Schedule, A::Error> {
                let one = "`rate` needs exactly one of poisson, ramp, steps";
                let key: String = map.next_key()?.ok_or_else(|| de::Error::custom(one))?;
                let schedule = match key.as_str() {
                    "poisson" => Schedule::Poisson(map.next_value()?),
                    "ramp" => Schedule::Ramp(map.next_value()?),
                    "steps" => Schedule::Steps(map.next_value()?),
                    other => {
                        let hint = did_you_mean(other, SHAPES.iter().copied());
                        return Err(de::Error::custom(format!("unknown rate schedule `{other}`; {hint}")));
                    }
                };
                if map.next_key::<String>()?.is_some() {
                    return Err(de::Error::custom(one));
                }
                Ok(schedule)
            }
        }
        deserializer.deserialize_any(ScheduleVisitor)
    }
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

    #[test]
    fn schedules_round_trip() {
        for text in [
            "\"300/s\"",
            r#"{"poisson":"5/s"}"#,
            r#"{"ramp":{"from":"1/s","to":"9/s","over":"10s"}}"#,
            r#"{"steps":[{"rate":"1/s","for":"5s"},{"rate":"7/s","for":"1s"}]}"#,
        ] {
            let schedule: Schedule = serde_json::from_str(text).unwrap();
            assert_eq!(serde_json::to_string(&schedule).unwrap(), text);
        }
    }

    #[test]
    fn invalid_schedule_is_rejected() {
        for (text, expected) in [
            ("300", "write 300/s"),
            ("{}", "exactly one"),
            (r#"{"poison":"5/s"}"#, "did you mean `poisson`"),
            (
                r#"{"poisson":"5/s","ramp":{"from":"1/s","to":"9/s","over":"10s"}}"#,
                "exactly one",
            ),
        ] {
            let error = serde_json::from_str::<Schedule>(text).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
