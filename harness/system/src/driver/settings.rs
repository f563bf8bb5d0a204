//! The settings that the clients of a driver share.

use std::time::Duration;

use firedrill_core::plan::Guarantee;

/// How a workload uses a driver.
#[derive(Clone, Copy, Debug)]
pub struct ClientSettings {
    /// The timeout of one attempt.
    pub timeout: Duration,
    /// How long `SetUp` is repeated.
    pub set_up_timeout: Duration,
    /// How long the consumer may take to subscribe.
    pub subscribe_timeout: Duration,
    /// If it allows duplicates, a write is retried after an unknown outcome, as a real publisher would.
    pub guarantee: Guarantee,
}
