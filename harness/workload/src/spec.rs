//! Fully resolved load specs, as stored in a plan.

use std::collections::BTreeMap;

use firedrill_core::{
    base::{HumanDuration, SettingsError, parse_settings},
    history::Class,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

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
    /// A constant-rate probe of each shard, in addition to the load.
    pub probe: Option<ProbeSpec>,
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

/// The contents of a request. Each client uses the fields that apply to it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RequestSpec {
    /// http: the path; `/` when empty. grpc_health: the service to check; the whole server when empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub path: String,
    /// http: the method; GET when empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub method: String,
    /// http: header values by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, String>,
    /// http: the body.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub body: String,
    /// http: the status codes that count as success; any 2xx when empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub status: Vec<u16>,
    /// tcp: the text to send; nothing when empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub send: String,
    /// tcp: the expected prefix of the response. http: that of the response's body.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub expect: String,
    /// http: text that the response's body must contain.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub contains: String,
    /// http: text that the response's body must not contain; no condition when empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub excludes: String,
    /// http: whether to stop reading the response's body once some has arrived and the conditions are decided.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stream: bool,
    /// http: the number of connections to open to each node before the load.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub connections: u32,
    /// Starts the name of every log and fence of a put load. It keeps runs apart on a store that outlives them.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub key_scope: String,
}

/// A schedule. Rates are in operations per second.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum ScheduleSpec {
    /// Equal intervals.
    Constant {
        /// The rate.
        per_s: f64,
    },
    /// Exponentially distributed intervals, drawn from the seed.
    Poisson {
        /// The mean rate.
        per_s: f64,
    },
    /// A linear ramp between two rates, which then stays at the final rate.
    Ramp {
        /// The initial rate.
        from_per_s: f64,
        /// The final rate.
        to_per_s: f64,
        /// Duration of the ramp.
        over_ms: u64,
    },
    /// A sequence of rates; the last continues indefinitely.
    Steps {
        /// The steps, at least one.
        steps: Vec<StepSpec>,
    },
}

/// One step of a schedule.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StepSpec {
    /// The rate.
    pub per_s: f64,
    /// Its duration.
    pub for_ms: u64,
}

/// Retry settings: exponential backoff with full jitter, limited by a budget.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RetrySpec {
    /// Maximum attempts per operation, including the first; at least 1.
    pub attempts: u32,
    /// The initial backoff window, in milliseconds.
    pub base_ms: u64,
    /// The largest backoff window, in milliseconds.
    pub cap_ms: u64,
    /// Retries allowed per hundred operations of the load.
    pub budget_percent: u32,
    /// Additional retries allowed per second.
    pub budget_per_s: u32,
    /// If false, retries are immediate, even if the system asks for a delay.
    #[serde(default = "yes")]
    pub back_off: bool,
    /// If false, only `attempts` limits retries.
    #[serde(default = "yes")]
    pub budget: bool,
}

const fn is_zero(count: &u32) -> bool {
    *count == 0
}

const fn yes() -> bool {
    true
}

impl Default for RetrySpec {
    /// Four attempts with backoff from 20 ms to 1 s, and a budget of 20% plus 10 per second, as is common with gRPC.
    fn default() -> Self {
        Self {
            attempts: 4,
            base_ms: 20,
            cap_ms: 1000,
            budget_percent: 20,
            budget_per_s: 10,
            back_off: true,
            budget: true,
        }
    }
}

/// A probe: evenly spaced operations that are never retried or shed.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ProbeSpec {
    /// Probes per second for each shard.
    pub per_s: f64,
}
