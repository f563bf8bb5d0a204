//! The keys of a system of kind `scripted`.

use firedrill_core::base::HumanDuration;
use schemars::JsonSchema;
use serde::Deserialize;

/// A simulated system with scripted outages and no processes.
#[derive(Clone, Debug, PartialEq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ScriptedEntry {
    /// scripted: response time when healthy. Defaults to 1ms.
    pub service_time: Option<HumanDuration>,
    /// scripted: the outages, in chronological order. Required.
    pub outages: Vec<OutageEntry>,
}

/// One outage of a scripted system.
#[derive(Clone, Debug, PartialEq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct OutageEntry {
    /// Start time, measured from the first operation.
    pub at: HumanDuration,
    /// Duration of the outage.
    #[serde(rename = "for")]
    pub lasts: HumanDuration,
    /// How the system fails during the outage.
    pub effect: EffectEntry,
}

/// How a scripted system fails during an outage.
#[derive(Clone, Debug, PartialEq, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum EffectEntry {
    /// Every attempt is rejected immediately.
    Dead,
    /// No attempt gets a response.
    Silent,
    /// This fraction of attempts, from 0 to 1, is rejected.
    Errors(f64),
    /// Response times are multiplied by this factor.
    Slow(f64),
    /// Alternates between dead and healthy, starting with dead.
    Flapping {
        /// Duration of each dead period.
        on: HumanDuration,
        /// Duration of each healthy period.
        off: HumanDuration,
    },
}
