//! The controller's gRPC API. This layer only converts between wire types and controller calls.
//!
//! The CLI also uses it: [`embed`] serves a controller over an in-memory connection, so `firedrill run` makes the same
//! calls as a remote client.

mod convert;
mod embedded;
mod remote;
mod server;

pub use convert::{CAPABILITY_MISSING, DOMAIN, INVALID_SCENARIO};
pub use embedded::embed;
pub use remote::{ConnectError, connect};
pub use server::{ControllerService, ListenScope, ServeError, serve};
