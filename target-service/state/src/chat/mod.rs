//! The chat state machine: the deterministic state of one shard.
//!
//! A shard's replicas apply the same committed commands in the same order, so they hold identical bytes. This module
//! uses no clock, randomness or async: time comes from the log, ids come from counters, and all state is in one redb
//! database per shard.
//!
//! A message is committed on its conversation's home shard (`apply/send.rs`), where it gets a position, a dedup entry
//! and an item in the outbox to the recipient's shard. That shard accepts outbox items in order (`apply/delivery.rs`)
//! and appends them to each device's stream under the device's own sequence number. Devices and sessions are stored
//! with their account (`apply/account.rs`). The path is the same when the home shard is also the recipient's shard.

pub mod ids;
pub mod validate;

mod apply;
mod error;
mod fuzz;
mod injected_bugs;
mod keys;
mod lists;
mod machine;
mod query;
mod records;
mod refused;
mod reply;
mod settings;
mod slots;
mod snapshot;
mod staging;
mod store;
mod table;
#[cfg(test)]
mod tests;

pub use crate::injected_bug::{InjectedBug, InjectedBugs};
pub use error::ChatError;
#[doc(hidden)]
pub use fuzz::fuzz_calls;
pub use machine::Machine;
pub use query::{Counts, DeviceState, OutboxState};
pub use records::FileManifest;
pub use refused::{NO_SESSION, Refused};
pub use reply::{Applied, Committed, Outcome, Reply};
pub use settings::Settings;
pub use slots::{SlotState, is_active as is_active_stage};
pub use snapshot::{DigestBuilder, SnapshotBuilder};
pub use staging::{Staged, Staging};
