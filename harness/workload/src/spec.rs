//! A load as a plan stores it. Its request, schedule and retry policy are the types that a scenario writes, so their doc
//! comments are the reference for those keys.

use std::{collections::BTreeMap, fmt};

use firedrill_core::{
    base::{HumanDuration, Rate, SettingsError, did_you_mean, parse_settings},
    history::Class,
};
use schemars::JsonSchema;
use serde::{
    Deserialize, Deserializer, Serialize,
    de::{self, DeserializeOwned},
};

/// One load on one system.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LoadSpec {
    /// The target system.
    pub system: String,
    /// The operation class.
    pub class: Class,
    /// Accounts that send and receive; for `put`, the number of keys; 0 for classes that reuse the accounts of other
    /// loads.
    pub users: u32,
    /// Listening devices per account, from 1 to 10. Ignored by systems without deliveries.
    pub devices: u32,
    /// The number of topics that the users of a `send` load share; 0 for direct messages.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub topics: u32,
    /// Whether the devices of each user of a `send` load compete for its messages.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub consumer_groups: bool,
    /// Payload size in bytes. Raised to the minimum that holds the item ID and checksum.
    pub size_bytes: u32,
    /// When operations are sent.
    pub schedule: ScheduleSpec,
    /// The retry policy.
    pub retry: RetrySpec,
    /// Timeout for one attempt in milliseconds, after which its outcome is unknown.
    pub op_timeout_ms: u64,
    /// Maximum operations in flight; any more are shed.
    pub in_flight_max: u32,
    /// The rate of a probe of each shard, in addition to the load. Its operations are evenly spaced, and never retried or shed.
    pub probe: Option<Rate>,
    /// Request settings; `None` for classes other than `request`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<RequestSpec>,
    /// The further settings of its kind of load. The workload rejects those that it does not know.
    #[serde(flatten)]
    pub settings: serde_json::Map<String, serde_json::Value>,
}

impl LoadSpec {
    /// Parses the further settings.
    ///
    /// # Errors
    /// Returns the first invalid key or value.
    pub fn settings<T: DeserializeOwned>(&self) -> Result<T, SettingsError> {
        parse_settings(&self.settings.clone().into())
    }

    /// Replaces the further settings with the fields of a struct.
    pub fn set_settings(&mut self, settings: &impl Serialize) {
        self.settings = serde_json::json!(settings).as_object().cloned().unwrap_or_default();
    }
}

/// The further settings of a `put` load.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PutSettings {
    /// The pause between two reads of a whole log during the load.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub read_every: Option<HumanDuration>,
}

/// A load on registers: half reads, a quarter writes and a quarter compare-and-sets.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RegisterSettings {
    /// Number of keys in use at a time. Defaults to 4.
    pub keys: u32,
    /// Number of operations after which a key is replaced by a new one. The cost of the check can grow exponentially
    /// with it. Defaults to 50.
    pub operations_per_key: u32,
    /// The kind of read to ask for: `linearizable` (the default) or `local`. The check is the same for both.
    pub reads: ReadMode,
}

impl Default for RegisterSettings {
    fn default() -> Self {
        Self {
            keys: 4,
            operations_per_key: 50,
            reads: ReadMode::Linearizable,
        }
    }
}

/// The kind of read that a client asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReadMode {
    /// The strongest that the system offers.
    Linearizable,
    /// One that a replica answers from its own copy, such as etcd's serializable read or a direct get in NATS.
    Local,
}

/// A generic request load.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RequestSpec {
    /// Number of sessions that the requests are spread over. Defaults to 8.
    pub sessions: u32,
    /// http, websocket: the request path. Defaults to `/`. grpc_health: the service to check. Defaults to the whole server.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// http: the method, in upper case. Defaults to GET. A method that is not idempotent, such as POST, is not retried
    /// after an unknown outcome.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub method: Option<String>,
    /// http, websocket: header values by name. They are stored with the run, so use test credentials.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub headers: Option<BTreeMap<String, String>>,
    /// http: the body, as text. `Content-Type` defaults to `application/json`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body: Option<String>,
    /// http: the status code, or list of codes, that counts as success. Defaults to any 2xx.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<ExpectedStatus>,
    /// tcp: the text to send after connecting. Defaults to nothing. websocket: the message. It must contain `{id}`, which becomes
    /// a new 12-digit number each time; the reply is the first message that contains that number.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub send: Option<String>,
    /// tcp: the required prefix of the response. By default, any response or a closed connection counts as success.
    /// http, websocket: the required prefix of the response's body.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expect: Option<String>,
    /// http, websocket: text that the response's body must contain.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub contains: Option<String>,
    /// http, websocket: text that the response's body must not contain, such as `"errors"`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub excludes: Option<String>,
    /// http: for a response that never ends, such as an event stream. The request succeeds and is closed as soon as the
    /// body has begun and meets `expect` and `contains`. Defaults to `false`, which waits for the end of the body.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stream: Option<bool>,
    /// http: the number of connections to open to each node before the load starts. Those that the load does not need
    /// stay idle. By default, connections are opened as they are needed. websocket: the number of
    /// connections to each node, which take turns. Defaults to 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub connections: Option<u32>,
    /// Starts the name of every log and fence of a put load. It keeps runs apart on a store that outlives them. The controller
    /// sets it.
    #[serde(skip_serializing_if = "String::is_empty")]
    #[schemars(skip)]
    pub key_scope: String,
}

impl Default for RequestSpec {
    fn default() -> Self {
        Self {
            sessions: 8,
            path: None,
            method: None,
            headers: None,
            body: None,
            status: None,
            send: None,
            expect: None,
            contains: None,
            excludes: None,
            stream: None,
            connections: None,
            key_scope: String::new(),
        }
    }
}

impl RequestSpec {
    /// Returns whether one client can send both requests, because they differ only in `sessions`.
    #[must_use]
    pub fn is_same_request(&self, other: &Self) -> bool {
        *self
            == Self {
                sessions: self.sessions,
                ..other.clone()
            }
    }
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

/// Constant spacing (`300/s`), or one of poisson, ramp, steps.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ScheduleSpec {
    /// Poisson arrivals with this mean rate.
    Poisson(Rate),
    /// A linear ramp that starts with the first operation and then holds its final rate.
    Ramp(Ramp),
    /// A sequence of rates. The last one continues to the end.
    Steps(Vec<RateStep>),
    /// Constant spacing.
    #[serde(untagged)]
    Constant(Rate),
}

impl ScheduleSpec {
    /// Returns the schedule with `per_s` evenly spaced operations per second.
    #[must_use]
    pub const fn constant(per_s: f64) -> Self {
        Self::Constant(Rate::new(per_s))
    }

    /// Returns each rate that the schedule names, in order and in operations per second.
    #[must_use]
    pub fn rates(&self) -> Vec<f64> {
        match self {
            Self::Constant(rate) | Self::Poisson(rate) => vec![rate.per_s()],
            Self::Ramp(ramp) => vec![ramp.from.per_s(), ramp.to.per_s()],
            Self::Steps(steps) => steps.iter().map(|step| step.rate.per_s()).collect(),
        }
    }
}

/// A linear change of rate.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Ramp {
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

impl<'de> Deserialize<'de> for ScheduleSpec {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct ScheduleVisitor;
        impl<'de> de::Visitor<'de> for ScheduleVisitor {
            type Value = ScheduleSpec;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a rate such as 300/s, or one of poisson, ramp, steps")
            }
            fn visit_str<E: de::Error>(self, text: &str) -> Result<ScheduleSpec, E> {
                text.parse().map(ScheduleSpec::Constant).map_err(E::custom)
            }
            fn visit_u64<E: de::Error>(self, number: u64) -> Result<ScheduleSpec, E> {
                Err(E::custom(format!("`{number}` is not a rate: write {number}/s")))
            }
            fn visit_map<A: de::MapAccess<'de>>(self, mut map: A) -> Result<ScheduleSpec, A::Error> {
                let one = "`rate` needs exactly one of poisson, ramp, steps";
                let key: String = map.next_key()?.ok_or_else(|| de::Error::custom(one))?;
                let schedule = match key.as_str() {
                    "poisson" => ScheduleSpec::Poisson(map.next_value()?),
                    "ramp" => ScheduleSpec::Ramp(map.next_value()?),
                    "steps" => ScheduleSpec::Steps(map.next_value()?),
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

/// Retry policy for attempts that are rejected or time out. Uses full-jitter backoff between `0` and `base * 2^n`,
/// capped at `cap`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RetrySpec {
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

const fn budget_percent() -> u32 {
    20
}

const fn budget_per_s() -> u32 {
    10
}

const fn is_zero(count: &u32) -> bool {
    *count == 0
}

impl Default for RetrySpec {
    /// Four attempts with backoff from 20 ms to 1 s, and a budget of 20% plus 10 per second, as is common with gRPC.
    fn default() -> Self {
        Self {
            attempts: 4,
            base: Some(HumanDuration::from_millis(20)),
            cap: Some(HumanDuration::from_millis(1000)),
            budget_percent: budget_percent(),
            budget_per_s: budget_per_s(),
            back_off: true,
            budget: true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schedules_round_trip() {
        for text in [
            "\"300/s\"",
            r#"{"poisson":"5/s"}"#,
            r#"{"ramp":{"from":"1/s","to":"9/s","over":"10s"}}"#,
            r#"{"steps":[{"rate":"1/s","for":"5s"},{"rate":"7/s","for":"1s"}]}"#,
        ] {
            let schedule: ScheduleSpec = serde_json::from_str(text).unwrap();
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
            let error = serde_json::from_str::<ScheduleSpec>(text).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
