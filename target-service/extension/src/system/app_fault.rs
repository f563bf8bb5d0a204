//! Application faults: faults that are enabled and disabled through the system's admin API.

use std::time::Duration;

use firedrill_backend::Capability;

/// The system verifies sign-ups through a code provider that can be made to fail.
pub(crate) const VERIFICATION: Capability = Capability::new("verification");
/// The system has a login rate limit that an operator can ramp.
pub(crate) const LOGIN_LIMIT: Capability = Capability::new("login_limit");
/// The system has a gateway discovery service whose answers can be overridden.
pub(crate) const DISCOVERY: Capability = Capability::new("discovery");

/// A fault that the system applies itself on request.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum AppFault {
    /// The provider that sends sign-up verification codes is slow or failing.
    Verification {
        /// Time to deliver a code.
        delay: Duration,
        /// Whether no codes are delivered at all.
        failing: bool,
    },
    /// The login rate limit ramps from one rate to another.
    RampLogins(LoginRamp),
    /// The discovery service returns wrong responses to gateway lookups.
    Discovery(DiscoveryOverride),
}

/// How the discovery service's responses are altered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DiscoveryOverride {
    /// Returns no gateways.
    Empty,
    /// Returns the gateways that it knew when the fault began.
    Stale,
    /// Returns all gateways, with an address where nothing listens.
    Poison,
    /// Omits the named gateways.
    Without(Vec<String>),
    /// Returns the correct gateways with this TTL.
    Ttl(Duration),
}

/// A linear ramp of the login rate limit.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct LoginRamp {
    /// Initial limit for the whole system, in logins per second.
    pub(crate) from_per_s: f64,
    /// Final limit.
    pub(crate) to_per_s: f64,
    /// Duration of the ramp.
    pub(crate) duration: Duration,
}
