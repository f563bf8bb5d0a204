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

pub use health::{Announcement, HealthRule, Publisher};
pub use queue::QueryQueue;
pub use readmission::Readmission;
pub use resolver::{Lookup, Resolver};
pub use table::DiscoveryTable;
