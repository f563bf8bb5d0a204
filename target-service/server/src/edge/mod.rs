//! The edge processes: gateway, discovery service and status page. This module adds configuration, gRPC and event loops
//! to the pure state machines in `discovery`, `registry` and `statuspage`.
//!
//! ```text
//!  clients ----> gateway ----> nodes          gateways reach nodes and other gateways over the peer plane; if it is
//!     |            |  ^----> gateways         cut, clients stay connected to gateways that cannot serve them
//!     v            v
//!  discovery <-----+                          discovery is on the client plane and has no dependencies
//!  status page ----> all of them              the page polls everything, and answers even if nothing responds
//! ```

mod baseline;
mod config;
mod discovery;
mod forward;
mod gateway;
mod monitor;
mod page;
mod publish;
mod registry;
mod registry_wire;

pub use config::{DiscoveryConfig, GatewayConfig, GuestConfig, PAGE_INJECTED_BUG, PageConfig, RegistryConfig};
pub use discovery::serve_discovery;
pub use gateway::serve_gateway;
pub use page::serve_page;

/// Completes when the flag is set or its sender is dropped.
pub(crate) async fn signalled(mut flag: tokio::sync::watch::Receiver<bool>) {
    let _ = flag.wait_for(|flag| *flag).await;
}

/// Locks a mutex that is never held across an await, ignoring poisoning.
fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
