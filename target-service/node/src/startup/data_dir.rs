//! The layout of the data directory.

use chat_state::env::{Disk, DiskResult};

/// Directories of the log and the state databases.
pub(crate) const LOG_DIR: &str = "log";

pub(crate) const STATE_DIR: &str = "state";

/// All data subdirectories.
pub(crate) const DIRS: [&str; 2] = [LOG_DIR, STATE_DIR];

/// Returns the path of a shard's state database.
pub(crate) fn state_file(shard: u32) -> String {
    format!("{STATE_DIR}/shard-{shard:04}.redb")
}

/// Deletes the log, the state and the peers' incarnations, which would make a restored node reject its peers. Keeps the
/// lock file, and files that the service does not own.
pub(crate) fn clear(disk: &dyn Disk) -> DiskResult<()> {
    for dir in DIRS {
        disk.create_dir(dir)?;
        for name in disk.list(dir)? {
            disk.remove(&format!("{dir}/{name}"))?;
        }
        disk.sync_dir(dir)?;
    }
    if disk.exists("peers")? {
        disk.remove("peers")?;
    }
    disk.sync_dir("")
}
