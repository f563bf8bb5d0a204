//! User-space links: one TCP proxy for each directed pair of endpoints and plane.
//!
//! A link connects upstream before it relays anything, so a dead process looks dead through it: an upstream refusal
//! becomes a reset at the client. All links of a backend share one dedicated thread, so a busy load generator cannot
//! delay them and a rule takes effect on all connections at once. The backend chooses a listen address that the
//! dialling side can reach.

mod connection;
mod half;
mod link;
mod listener;
mod net;
mod probe;
mod pump;
mod shared_proxy;
#[cfg(test)]
mod tests;

pub(crate) use listener::accept_next;
pub(crate) use net::BypassReport;
pub use net::{LinkNet, PROXIED_NODES_MAX};
pub use shared_proxy::PeerResolver;
