//! Client of the messaging service that exposes the outcome of every attempt.
//!
//! Each call is **one attempt** at one node, without hidden retries, hedging or redirects. An attempt reports its
//! target and outcome, the [`Router`] learns from it, and the caller decides whether to retry.
//!
//! A failed attempt either **definitely had no effect** or has an **unknown** outcome; see [`CallError`].
//!
//! Connections ([`Channels`]) are opened lazily and shared by many sessions. Keep-alives detect silent connections and
//! every call has a deadline, so nothing blocks indefinitely.

mod backups;
mod calls;
mod channels;
mod discovery;
mod edge;
mod error;
mod gateway_pool;
mod propagation;
mod subscription;

pub use backups::{CoverageError, backup_covers, backup_points};
pub use calls::{Attempt, Client};
pub use channels::{ChannelOptions, Channels};
pub use chat_node::router::{Router, Target};
pub use discovery::DiscoveryServiceClient;
pub use edge::EdgeClient;
pub use error::{CallError, UnknownCause};
pub use gateway_pool::{GatewayConnection, GatewayPool};
pub use subscription::{StreamEnd, Subscription};
