//! Service discovery for gateways: leased registrations, health rules and client-side caching.
//!
//! Five pure state machines, each of which takes the time as an argument:
//! - [`DiscoveryTable`]: gateway endpoints with their leases and generations. It is independent of the store.
//! - [`QueryQueue`]: the queueing delay of a discovery service with limited capacity, shared by all of its services.
//! - [`Publisher`]: what a gateway registers, according to its [`HealthRule`]. Withdrawing when the store is
//!   unreachable made healthy servers unreachable in the October 2021 outage, so the rule can be on, off or
//!   fail-static.
//! - [`Readmission`]: staggers the return of users after an outage.
//! - [`Resolver`]: a client's cache of answers, including empty and failed ones. It prefers gateways in the client's
//!   zone.
//!
//! A cached answer outlives a withdrawal by at most one TTL. A cached empty answer outlives a registration by at most
//! one negative TTL.

mod health;
mod queue;
mod readmission;
mod resolver;
mod table;
#[cfg(test)]
mod tests;

pub use health::{Announcement, HealthRule, Publisher, PublisherOptions};
pub use queue::QueryQueue;
pub use readmission::Readmission;
pub use resolver::{Lookup, Resolver};
pub use table::{DiscoveryCounts, DiscoveryOptions, DiscoveryTable, Override, PublishError};

use std::time::Duration;

/// A gateway's registration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publication {
    /// The gateway's name, which is the key of its record.
    pub name: String,
    /// Its zone, or empty.
    pub zone: String,
    /// The address that clients dial, as `host:port`.
    pub address: String,
    /// The gateway's incarnation, which increases on each start. Requests from an earlier one are refused.
    pub generation: u64,
    /// How long the registration lasts without a renewal.
    pub lease: Duration,
    /// Whether the gateway is healthy. Unhealthy gateways are returned only if there is no healthy one.
    pub healthy: bool,
}

/// A gateway endpoint in an answer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct GatewayEndpoint {
    /// The gateway's name.
    pub name: String,
    /// Its zone, or empty.
    pub zone: String,
    /// The address to dial.
    pub address: String,
}

/// The answer to a discovery query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The endpoints, sorted by name. May be empty.
    pub endpoints: Vec<GatewayEndpoint>,
    /// How long the answer may be cached.
    pub ttl: Duration,
}
