//! Decides what a gateway publishes to the discovery service, based on store probes and its health rule.

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};

/// Consecutive failed probes after which the store counts as unreachable.
const FAILED_PROBES: u32 = 3;
/// Consecutive successful probes after which the store counts as reachable.
const SUCCESSFUL_PROBES: u32 = 2;

/// What a gateway does with its registration when it cannot reach the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum HealthRule {
    /// Withdraw. This is right if only this gateway is cut off; if all are, clients find no gateway.
    On,
    /// Stay registered as healthy. Clients get the errors from the gateway.
    Off,
    /// Stay registered as unhealthy. Clients get the healthy gateways, or all of them if none is healthy.
    #[default]
    FailStatic,
}

impl HealthRule {
    /// Returns the name used in configuration files.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::On => "on",
            Self::Off => "off",
            Self::FailStatic => "fail_static",
        }
    }
}

impl fmt::Display for HealthRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A message to the discovery service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Announcement {
    /// Registers the gateway or renews its lease.
    Publish {
        /// Whether the gateway is healthy.
        healthy: bool,
    },
    /// Deregisters the gateway.
    Withdraw,
}

/// A gateway's registration state machine.
#[derive(Clone, Debug)]
pub struct Publisher {
    rule: HealthRule,
    /// Keep it below half the lease, so that one lost renewal is harmless.
    renew_every: Duration,
    failed: u32,
    succeeded: u32,
    /// `None` until enough probes have completed.
    store_reachable: Option<bool>,
    /// The last announcement that the discovery service accepted.
    accepted: Option<Announcement>,
    next_send_at: Duration,
}

impl Publisher {
    /// Creates a publisher that has not probed yet.
    #[must_use]
    pub const fn new(rule: HealthRule, renew_every: Duration) -> Self {
        Self {
            rule,
            renew_every,
            failed: 0,
            succeeded: 0,
            store_reachable: None,
            accepted: None,
            next_send_at: Duration::ZERO,
        }
    }

    /// Records the result of a store probe.
    pub const fn record_probe(&mut self, answered: bool) {
        if answered {
            self.failed = 0;
            self.succeeded = self.succeeded.saturating_add(1);
        } else {
            self.succeeded = 0;
            self.failed = self.failed.saturating_add(1);
        }
        if self.failed >= FAILED_PROBES {
            self.store_reachable = Some(false);
        } else if self.succeeded >= SUCCESSFUL_PROBES {
            self.store_reachable = Some(true);
        }
    }

    /// Returns whether the store is reachable, or `None` until enough probes have completed.
    #[must_use]
    pub const fn store_reachable(&self) -> Option<bool> {
        self.store_reachable
    }

    /// Returns the desired registration, or `None` if nothing should be sent yet.
    fn desired(&self) -> Option<Announcement> {
        match (self.rule, self.store_reachable) {
            (HealthRule::Off, _) => Some(Announcement::Publish { healthy: true }),
            (HealthRule::FailStatic, store_reachable) => Some(Announcement::Publish {
                healthy: store_reachable.unwrap_or(false),
            }),
            (HealthRule::On, Some(true)) => Some(Announcement::Publish { healthy: true }),
            (HealthRule::On, Some(false)) => Some(Announcement::Withdraw),
            (HealthRule::On, _) => None,
        }
    }

    /// Returns the announcement that is due, if any: a change or a renewal. One that is not accepted is repeated after
    /// a quarter of the renewal interval.
    pub fn announcement(&mut self, now: Duration) -> Option<Announcement> {
        let desired = self.desired()?;
        let same = self.accepted == Some(desired);
        if same && (desired == Announcement::Withdraw || now < self.next_send_at) {
            return None;
        }
        if !same && self.accepted.is_none() && now < self.next_send_at {
            return None;
        }
        self.accepted = None;
        self.next_send_at = now + self.renew_every / 4;
        Some(desired)
    }

    /// Records that the discovery service accepted an announcement.
    pub fn record_accepted(&mut self, announcement: Announcement, now: Duration) {
        self.accepted = Some(announcement);
        self.next_send_at = now + self.renew_every;
    }
}
