//! What a history holds about a system whose load goes through a driver process.

use std::{ops::Range, time::Duration};

use serde::{Deserialize, Serialize};

use crate::base::Nanos;

/// The user and session number of a driver's consumer, which is the recipient of every put.
pub const CONSUMER: u64 = u32::MAX as u64;

/// The longest round trip of a ping to the driver in one interval.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DriverDelay {
    /// The system.
    pub system: String,
    /// The start of the interval.
    pub from: Nanos,
    /// Its end.
    pub at: Nanos,
    /// The round trip, in nanoseconds.
    pub round_trip_ns: u64,
}

impl DriverDelay {
    /// Returns the round trip.
    #[must_use]
    pub const fn round_trip(&self) -> Duration {
        Duration::from_nanos(self.round_trip_ns)
    }
}

/// The broker had nothing left for the consumer, or for one session. Everything that it stored by `at` has been delivered, or never will be.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerDrained {
    /// The system.
    pub system: String,
    /// The session, or `None` for the one consumer of a `put` load.
    pub session: Option<u64>,
    /// When the broker was asked.
    pub at: Nanos,
}

/// The drain timed out, but not because of this system. What it still lacks is loss that its guarantee allows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SystemDrained {
    /// The system.
    pub system: String,
    /// The drain's deadline.
    pub at: Nanos,
}

/// The sessions of a `send` load have been set up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionsSetUp {
    /// The system.
    pub system: String,
    /// When.
    pub at: Nanos,
    /// Whether the driver declared that each subscription has a leader of its own, which no status reports.
    pub has_subscription_leaders: bool,
    /// For each load, the numbers of its users, and its timeout in milliseconds.
    pub timeouts_ms: Vec<(Range<u64>, u64)>,
}

crate::register_event!(SessionsSetUp, "sessions_set_up");
crate::register_event!(SystemDrained, "system_drained");
crate::register_event!(DriverDelay, "driver_delay");
crate::register_event!(ConsumerDrained, "consumer_drained");
