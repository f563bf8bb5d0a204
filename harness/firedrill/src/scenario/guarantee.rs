//! The `guarantee` key of a system that is tested through a driver.

use firedrill_core::history::Guarantee;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One part of what a system guarantees about acknowledged puts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum GuaranteeEntry {
    /// Each is stored and delivered, possibly more than once. Puts with an unknown outcome are retried.
    AtLeastOnce,
    /// Each is stored once and delivered once.
    ExactlyOnce,
    /// A put that was acknowledged before another was sent to the same key is seen first.
    Ordered,
}

impl GuaranteeEntry {
    /// Combines the `entries` of a scenario, which default to the strictest guarantee.
    pub(crate) fn resolve(entries: Option<&[Self]>) -> Guarantee {
        entries.map_or(Guarantee::STRICTEST, |entries| Guarantee {
            exactly_once: entries.contains(&Self::ExactlyOnce),
            ordered: entries.contains(&Self::Ordered),
        })
    }
}
