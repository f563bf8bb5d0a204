//! Configuration of a node's capacity and overload protections.

use serde::{Deserialize, Serialize};

use crate::config_error::{ConfigError, require};

/// The cost of one call in each class, in percent of a send.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Costs {
    /// Acknowledgements and receipts.
    pub acknowledge: u32,
    /// Messages and group changes.
    pub send: u32,
    /// Opening a session or its stream.
    pub login: u32,
    /// Reads of lists, histories, members and contacts.
    pub sync: u32,
    /// Verification codes, accounts and address books.
    pub sign_up: u32,
}

impl Default for Costs {
    fn default() -> Self {
        Self {
            acknowledge: 5,
            send: 100,
            login: 100,
            sync: 100,
            sign_up: 200,
        }
    }
}

/// A node's simulated capacity. Excess work queues as it would for a busy CPU or disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Capacity {
    /// Sends per second, or other work of equal cost. 0 means no simulated limit.
    pub per_second: u32,
    /// Maximum queueing delay before calls are rejected, in milliseconds.
    pub queue_ms: u64,
    /// Maximum number of queued calls, which bounds memory.
    pub queue_calls: usize,
    /// The cost of each class.
    pub costs: Costs,
}

impl Default for Capacity {
    fn default() -> Self {
        Self {
            per_second: 0,
            queue_ms: 100,
            queue_calls: 1024,
            costs: Costs::default(),
        }
    }
}

impl Capacity {
    /// Validates the settings.
    ///
    /// # Errors
    /// Returns the first invalid key.
    pub(crate) fn check(&self) -> Result<(), ConfigError> {
        let (rate, ms, calls) = (self.per_second, self.queue_ms, self.queue_calls);
        require(rate <= 1_000_000, "capacity.per_second", rate, "at most 1000000")?;
        let valid = (1..=60_000).contains(&ms);
        require(valid, "capacity.queue_ms", ms, "between 1 and 60000")?;
        let valid = (1..=1 << 20).contains(&calls);
        require(valid, "capacity.queue_calls", calls, "between 1 and 1048576")?;
        for (key, cost) in [
            ("capacity.costs.acknowledge", self.costs.acknowledge),
            ("capacity.costs.send", self.costs.send),
            ("capacity.costs.login", self.costs.login),
            ("capacity.costs.sync", self.costs.sync),
            ("capacity.costs.sign_up", self.costs.sign_up),
        ] {
            let valid = (1..=10_000).contains(&cost);
            require(valid, key, cost, "between 1 and 10000 percent of a send")?;
        }
        Ok(())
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
    /// Immediately rejects calls that would wait longer than `capacity.queue_ms` or miss their deadline. When off, only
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
