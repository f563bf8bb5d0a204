//! Configuration of a node's capacity and overload protections.

use serde::{Deserialize, Serialize};

use crate::config_error::{ConfigError, require};

/// A node's simulated capacity. Excess work queues as it would for a busy CPU or disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Capacity {
    /// Sends per second, or other work of equal cost. 0 means no simulated limit.
    pub per_second: u32,
    /// Maximum number of queued calls, which bounds memory.
    pub queue_calls: usize,
}

impl Default for Capacity {
    fn default() -> Self {
        Self {
            per_second: 0,
            queue_calls: 1024,
        }
    }
}

impl Capacity {
    /// Validates the settings.
    ///
    /// # Errors
    /// Returns the first invalid key.
    pub(crate) fn check(&self) -> Result<(), ConfigError> {
        let (rate, calls) = (self.per_second, self.queue_calls);
        require(rate <= 1_000_000, "capacity.per_second", rate, "at most 1000000")?;
        require(
            (1..=1 << 20).contains(&calls),
            "capacity.queue_calls",
            calls,
            "between 1 and 1048576",
        )
    }
}

/// How the login limit ramps up to `bounds.logins_per_second` after startup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LoginRamp {
    /// Initial logins per second.
    pub from_per_second: u32,
    /// Duration of the ramp, in milliseconds. 0 disables it.
    pub over_ms: u64,
}

/// A node's overload protections. Each can be disabled to observe the service without it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Protections {
    /// Drops calls whose callers have given up before proposing them. When off, they are executed anyway.
    pub deadlines: bool,
    /// Queues calls by class and sheds the lowest class first. When off, there is one FIFO queue.
    pub priorities: bool,
    /// Immediately rejects calls that would wait longer than 100 ms or miss their deadline. When off, only
    /// `capacity.queue_calls` limits the queue.
    pub admission: bool,
    /// Limits the login rate, with a ramp after startup.
    pub login_limit: bool,
    /// Limits the bytes in flight per outbox. When off, only the number of items is limited.
    pub fanout: bool,
}

impl Default for Protections {
    fn default() -> Self {
        Self {
            deadlines: true,
            priorities: true,
            admission: true,
            login_limit: true,
            fanout: true,
        }
    }
}
