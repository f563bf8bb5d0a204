//! Dry run of a restore.

use std::sync::Arc;

use chat_state::{backup, env::Disk};

use super::{RestoreError, RestoreSummary, check_empty, held, parts, shares};
use crate::config::NodeConfig;

/// Returns what [`restore`](super::restore) would restore. Reads the whole backup without throttling and writes
/// nothing. `disk` is the node's data directory, if it exists.
///
/// # Errors
/// Returns the error with which a restore would be refused. Errors that only writing reveals, such as a full disk, are
/// not detected.
pub fn dry_run_restore(
    from: &[Arc<dyn Disk>],
    config: &NodeConfig,
    disk: Option<&dyn Disk>,
) -> Result<RestoreSummary, RestoreError> {
    let shares = shares(from)?;
    let parts = parts(&shares, config)?;
    let (_, held) = held(config)?;
    disk.map_or(Ok(()), check_empty)?;
    let directories: Vec<(&dyn Disk, &str)> = from.iter().map(|disk| (&**disk, "")).collect();
    let checked = backup::check(&directories)?;
    let tail_entries = |shard: &u32| checked.ends.get(shard)?.checked_sub(parts.get(shard)?.1.index);
    Ok(RestoreSummary {
        id: shares
            .first()
            .map(|share| share.manifest.id.clone())
            .unwrap_or_default(),
        replayed: held.iter().filter_map(tail_entries).sum(),
        ends: checked.ends,
        held,
    })
}
