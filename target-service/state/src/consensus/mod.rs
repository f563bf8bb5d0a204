//! Sans-I/O wrapper around one Raft replica: no clock, network, disk or async.
//!
//! A [`Replica`] takes ticks, messages and proposals, and returns what to persist, what to send and what is committed.
//! The `raft` crate's types stay inside this module, with [`convert`] as the only boundary. Peer input is validated
//! there and in [`Replica::step`], because `raft` panics on invalid input.

pub mod convert;

#[doc(hidden)]
pub mod rig;

mod logger;
mod members;
mod membership;
mod replica;
mod snapshots;
mod store;
#[cfg(test)]
mod tests;
mod view;

pub use convert::Malformed;
pub use members::{Change, changes_members};
pub use replica::{Effects, LateEffects, Read, Replica, ReplicaError, ReplicaInit, TransferError, Tuning};
