//! Online backup of a cluster to a directory, and the consistent cut used to restore it.
//!
//! A shard's backup is a snapshot plus a tail of the entries applied after it (`tail.rs`). `writer.rs` writes both
//! incrementally and rate-limited. The manifest (`manifest.rs`) is written last and atomically, so a directory without
//! one is not a backup.
//!
//! Shards are snapshotted at different times, and they exchange items through outboxes. If a restored shard had
//! accepted an item that the restored sender never posted, it would mistake the sender's next item, which reuses the
//! sequence number, for a duplicate. If a restored sender had trimmed an item that the restored recipient never
//! accepted, the item would be lost. The tails therefore record how far each outbox was posted, accepted and trimmed,
//! and a restore replays them up to the latest consistent cut (`cut.rs`). Such a cut exists once every tail reaches the
//! position its shard had when the last snapshot began, because nothing before that moment can depend on anything
//! later.
//!
//! Restore is in `chat-node`. It turns an empty directory into the data directory of an initial member that has
//! applied the backup.

mod check;
pub mod cut;
mod manifest;
pub mod tail;
mod writer;

pub use check::{CheckError, FileError, VerifiedBackup, check};
pub use manifest::{Manifest, ManifestDefect, ManifestError, ShardBackup, Successor};
pub use tail::{Batch, OutboxPositions};
pub use writer::{Phase, Writer, WriterError};
