//! The `guarantee` key of a system that is tested through a driver.

use firedrill_core::plan::{Guarantee, Order};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One part of what a system guarantees about acknowledged puts and messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum GuaranteeEntry {
    /// Each is stored and delivered, possibly more than once. Those with an unknown outcome are retried.
    AtLeastOnce,
    /// Each is stored once and delivered once.
    ExactlyOnce,
    /// Some may be lost, but none is repeated. `expect.slo` must limit `deliver.lost` or `put.lost`.
    AtMostOnce,
    /// Some may be lost and some repeated. `expect.slo` must limit `deliver.lost` or `put.lost`.
    BestEffort,
    /// One that was acknowledged before the same session sent another to the same key or inbox is seen first.
    SenderOrdered,
    /// As `sender_ordered`, and all observers of a key or inbox see the same order.
    Ordered,
    /// A message that reached one session reaches all its recipients, even if it was never acknowledged.
    AtomicFanOut,
}

impl GuaranteeEntry {
    /// Combines the `entries` of a scenario, which default to the strictest guarantee.
    #[must_use]
    pub fn resolve(entries: Option<&[Self]>) -> Guarantee {
        let has = |entry| entries.is_some_and(|it| it.contains(&entry));
        entries.map_or(Guarantee::STRICTEST, |_| Guarantee {
            allows_loss: has(Self::AtMostOnce) || has(Self::BestEffort),
            allows_duplicates: has(Self::AtLeastOnce) || has(Self::BestEffort),
            atomic_fan_out: has(Self::AtomicFanOut),
            order: match (has(Self::Ordered), has(Self::SenderOrdered)) {
                (true, _) => Order::Total,
                (false, true) => Order::PerSender,
                (false, false) => Order::Any,
            },
        })
    }
}
