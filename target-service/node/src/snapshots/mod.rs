//! Transfers snapshots to followers that are behind the start of the leader's log.
//!
//! Raft sees only one snapshot message, without the data. The leader writes the state to a file ([`writer`]) and sends
//! it in chunks ([`outgoing`]). The follower assembles it next to its current state ([`incoming`], [`staging`]) and
//! passes the message to Raft once the digest matches. Neither side holds the whole state in memory, and loop
//! iterations do not get longer with its size.
//!
//! A transfer ends when the leader steps down, when Raft no longer waits for it, or when it stalls beyond Raft's
//! timeout. A restarted follower acknowledges zero bytes, and the transfer restarts from there.
//!
//! Protocol version 1 has no chunks. Such a peer receives the state inside the Raft message, limited to one frame
//! ([`WHOLE_STATE_BYTES_MAX`]).
//!
//! [`WHOLE_STATE_BYTES_MAX`]: crate::WHOLE_STATE_BYTES_MAX

use std::{fmt, time::Duration};

use xxhash_rust::xxh3::Xxh3Default;

pub(crate) use self::{
    incoming::{Sink, SnapshotRejection},
    staging::{PartialSnapshot, StagedSnapshot},
    store::{SnapshotFile, SnapshotStore},
};

mod incoming;
mod install;
mod outgoing;
mod staging;
pub(crate) mod state;
mod store;
mod transfers;
mod writer;

/// Delay before a shard tries another snapshot after a disk error. A full disk stays full for a while, and every
/// attempt writes the same amount.
const DISK_ERROR_BACKOFF: Duration = Duration::from_secs(5);

/// The incrementally computed digest that identifies a snapshot.
struct Digest(Xxh3Default);

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:#018x}", self.0.digest())
    }
}
