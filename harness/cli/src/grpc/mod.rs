//! The controller's gRPC API. This layer only converts between wire types and controller calls.
//!
//! The CLI also uses it: [`embed`] serves a controller over an in-memory connection, so `firedrill run` makes the same
//! calls as a remote client.

pub(crate) mod audit;
mod auth;
mod convert;
mod download;
mod embedded;
mod remote;
mod results;
mod server;
mod service;

pub(crate) use auth::{Token, TokenError};
pub(crate) use convert::{CAPABILITY_MISSING, INVALID_SCENARIO};
pub(crate) use download::download;
pub(crate) use embedded::embed;
#[cfg(feature = "kubernetes")]
pub(crate) use remote::client;
pub(crate) use remote::{Client, Credentials, connect};
pub(crate) use results::verdict_name;
pub(crate) use server::{Access, ServeError, router};
