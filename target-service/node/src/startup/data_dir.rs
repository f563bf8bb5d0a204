//! The layout of the data directory.

/// Directories of the log and the state databases.
pub(crate) const LOG_DIR: &str = "log";

pub(crate) const STATE_DIR: &str = "state";

/// All data subdirectories.
pub(crate) const DIRS: [&str; 2] = [LOG_DIR, STATE_DIR];

/// Returns the path of a shard's state database.
pub(crate) fn state_file(shard: u32) -> String {
    format!("{STATE_DIR}/shard-{shard:04}.redb")
}
