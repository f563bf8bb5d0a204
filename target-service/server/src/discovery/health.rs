//! Decides what a gateway publishes to the discovery service, based on store probes and its health rule.

use std::{fmt, str::FromStr, time::Duration};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

/// What a gateway does with its registration when it cannot reach the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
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
    /// All rules.
    pub const ALL: [Self; 3] = [Self::On, Self::Off, Self::FailStatic];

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

/// The text is not a [`HealthRule`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid health rule {name:?}; expected on, off or fail_static")]
pub struct ParseHealthRuleError {
    name: String,
}

impl FromStr for HealthRule {
    type Err = ParseHealthRuleError;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        let found = Self::ALL.into_iter().find(|rule| rule.as_str() == name);
        found.ok_or_else(|| ParseHealthRuleError { name: name.to_owned() })
    }
}

/// Intervals and thresholds of a publisher.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PublisherOptions {
    /// The health rule.
    pub rule: HealthRule,
    /// Interval between renewals. Keep it below half the lease, so that one lost renewal is harmless.
    pub renew_every: Duration,
    /// Consecutive failed probes after which the store counts as unreachable.
    pub fall: u32,
    /// Consecutive successful probes after which the store counts as reachable.
    pub rise: u32,
    /// Period over which gateways stagger their return after a withdrawal.
    pub readmit_over: Duration,
}

impl Default for PublisherOptions {
    fn default() -> Self {
        Self {
            rule: HealthRule::default(),
            renew_every: Duration::from_secs(3),
            fall: 3,
            rise: 2,
            readmit_over: Duration::ZERO,
        }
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
    options: PublisherOptions,
    /// This gateway's delay within the readmission period.
    readmit_delay: Duration,
    failed: u32,
    succeeded: u32,
    /// `None` until enough probes have completed.
    store_reachable: Option<bool>,
    withdrew: bool,
    readmit_at: Option<Duration>,
    /// The last announcement that the discovery service accepted.
    accepted: Option<Announcement>,
    next_send_at: Duration,
}

impl Publisher {
    /// Creates the publisher for gateway `name`.
    #[must_use]
    pub fn new(name: &str, options: PublisherOptions) -> Self {
        // Hashing the name spreads gateways over the period and is stable across restarts.
        let thousandths = u32::try_from(xxh3_64(name.as_bytes()) % 1000).unwrap_or(0);
        Self {
            readmit_delay: options.readmit_over * thousandths / 1000,
            options,
            failed: 0,
            succeeded: 0,
            store_reachable: None,
            withdrew: false,
            readmit_at: None,
            accepted: None,
            next_send_at: Duration::ZERO,
        }
    }

    /// Records the result of a store probe.
    pub fn record_probe(&mut self, answered: bool, now: Duration) {
        if answered {
            self.failed = 0;
            self.succeeded = self.succeeded.saturating_add(1);
        } else {
            self.succeeded = 0;
            self.failed = self.failed.saturating_add(1);
        }
        let previous = self.store_reachable;
        if self.failed >= self.options.fall {
            self.store_reachable = Some(false);
        } else if self.succeeded >= self.options.rise {
            self.store_reachable = Some(true);
        }
        if previous != self.store_reachable {
            self.readmit_at = (self.store_reachable == Some(true) && self.withdrew).then(|| now + self.readmit_delay);
        }
    }

    /// Returns whether the store is reachable, or `None` until enough probes have completed.
    #[must_use]
    pub const fn store_reachable(&self) -> Option<bool> {
        self.store_reachable
    }

    /// Returns the desired registration, or `None` if nothing should be sent yet.
    fn desired(&self, now: Duration) -> Option<Announcement> {
        match (self.options.rule, self.store_reachable) {
            (HealthRule::Off, _) => Some(Announcement::Publish { healthy: true }),
            (HealthRule::FailStatic, store_reachable) => Some(Announcement::Publish {
                healthy: store_reachable.unwrap_or(false),
            }),
            (HealthRule::On, Some(true)) if self.readmit_at.is_none_or(|at| now >= at) => {
                Some(Announcement::Publish { healthy: true })
            }
            (HealthRule::On, Some(false)) => Some(Announcement::Withdraw),
            (HealthRule::On, _) => None,
        }
    }

    /// Returns the announcement that is due, if any: a change or a renewal. One that is not accepted is repeated after
    /// a quarter of [`PublisherOptions::renew_every`].
    pub fn announcement(&mut self, now: Duration) -> Option<Announcement> {
        let desired = self.desired(now)?;
        let same = self.accepted == Some(desired);
        if same && (desired == Announcement::Withdraw || now < self.next_send_at) {
            return None;
        }
        if !same && self.accepted.is_none() && now < self.next_send_at {
            return None;
        }
        self.accepted = None;
        self.next_send_at = now + self.options.renew_every / 4;
        Some(desired)
    }

    /// Records that the discovery service accepted an announcement.
    pub fn record_accepted(&mut self, announcement: Announcement, now: Duration) {
        self.withdrew = announcement == Announcement::Withdraw;
        self.accepted = Some(announcement);
        self.next_send_at = now + self.options.renew_every;
    }
}
