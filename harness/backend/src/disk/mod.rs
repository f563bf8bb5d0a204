//! A per-node FUSE disk that loses unsynced writes on power loss.
//!
//! Killing a process loses none of its writes, because the kernel already has them, so simulating power loss needs its
//! own file system. This one is served by harness threads. Synced data goes to a backing directory; everything else
//! stays in memory, visible to all readers until the power is cut. Killing a node leaves its disk unchanged. A power
//! loss cuts the disks of all its targets atomically and kills the nodes. When they restart, the disks are remounted
//! from the backing directories.
//!
//! `durable` describes what an fsync persists. In addition:
//!
//! - O_SYNC, O_DSYNC and msync(2) arrive as fsync requests.
//! - O_DIRECT alone persists nothing: it bypasses the page cache, not the disk's cache.
//! - sync_file_range(2) persists nothing, as its man page warns.
//! - sync(2) and syncfs(2) never reach a FUSE file system, so the node's supervisor forwards them.
//! - A file is written back once it has been dirty for the disk's write-back age.
//! - A failed fsync marks the file's dirty pages clean: readers still see them, but no later fsync writes them.
//! - Pages written through a shared mapping stay in the kernel until msync or munmap, and are also lost.
//! - Locks are handled by the kernel and released when their holder exits.
//! - A power loss discards all unsynced data. A real one may keep any part of it; see `damage`.
//! - A disk that ignores fsync reports success but persists nothing, so it reverts to its state at mount time.
//!
//! The harness never accesses a mounted disk by path: a process that waits for its own FUSE server cannot even be
//! killed.
//!
//! Modules:
//!
//! - `content`: file data.
//! - `namespace`: pending directory changes.
//! - `inode`: files and directories.
//! - `volatile`: the state that programs see.
//! - `durable`: persistence to the backing directory.
//! - `power`: power loss.
//! - `outside`: data that a power loss cannot reach.
//! - `faults`: delays, errors and a full disk.
//! - `damage`: changes to the files of a stopped node.
//! - `syncfs`: forwarding of sync(2) and syncfs(2).
//! - `serve`: FUSE request handlers.
//! - `mount`: mounting, unmounting and finding mounts.

#![cfg_attr(
    not(feature = "fuse"),
    expect(dead_code, reason = "only the FUSE server reads and writes files")
)]

mod content;
mod damage;
mod durable;
mod errno;
mod faults;
mod holes;
mod inode;
mod mount;
mod namespace;
mod outside;
mod power;
#[cfg(feature = "fuse")]
mod serve;
#[cfg(not(feature = "fuse"))]
mod serve {
    use std::{
        io,
        path::Path,
        sync::{Arc, mpsc::SyncSender},
    };

    #[derive(Debug)]
    pub(super) struct BackgroundSession;

    pub(super) fn spawn(
        _: Arc<super::Disk>,
        _: Arc<super::DiskFaults>,
        _: &Path,
        _: String,
        _: SyncSender<()>,
    ) -> io::Result<BackgroundSession> {
        Err(io::Error::other(
            "this build has no volatile disks; enable the `fuse` feature",
        ))
    }
}
pub(crate) mod syncfs;
#[cfg(test)]
mod tests;
mod volatile;

pub use damage::{Damage, Damaged, DetachedDisk, UnsyncedWrite};
pub use faults::{DiskCall, DiskFault, DiskFaults, DiskHits, DiskWrites, RecoverySource};
pub use mount::{DiskSpec, FuseUnavailable, MountedDisk, available, mounted_by, unmount};
pub(crate) use outside::OutsideFiles;
pub use power::{Disk, PowerLoss};
pub use volatile::Unsynced;
