//! `target-service restore --from DIR --config FILE`: restores an initial member's empty data directory from a
//! backup.
//!
//! The restore is offline and per node, because a running node must not replace the state that it votes for. Members
//! restored from the same backup directories reach the same state, and reject members that were not restored.

use std::{
    error::Error,
    path::PathBuf,
    sync::{Arc, atomic::AtomicU64},
};

use chat_node::{NodeConfig, RestoreSummary, restore};
use chat_state::env::{Clock, Disk, RealDisk};

use super::{FAILED, Failure, setup::load_config, usage};

/// Restore an initial member's empty data directory from a backup. Run this for each initial member with the same
/// backup directories, then start them without --bootstrap
#[derive(Debug, clap::Args)]
pub(super) struct Restore {
    /// Node configuration file (TOML)
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Backup directory, BACKUP_DIR/node-N/ID; repeat it if several nodes wrote the backup
    #[arg(long, value_name = "DIR", required = true)]
    from: Vec<PathBuf>,
}

impl Restore {
    pub(super) async fn run(&self) -> Result<String, Failure> {
        let config = load_config(&self.config, NodeConfig::parse).map_err(usage)?;
        let failed = |why: &dyn Error| (FAILED, format!("restore: {why}"));
        let mut from: Vec<Arc<dyn Disk>> = Vec::new();
        for dir in &self.from {
            from.push(Arc::new(RealDisk::existing(dir).map_err(|why| failed(&why))?));
        }
        let disk = Arc::new(RealDisk::open(&config.data_dir).map_err(|why| failed(&why))?);
        let rate = config.backup_bytes_per_second;
        let restored = restore(&from, &config, disk, &Clock::system(), rate, &AtomicU64::default()).await;
        let RestoreSummary {
            id,
            ends,
            held,
            replayed,
        } = restored.map_err(|why| failed(&why))?;
        let ends: Vec<_> = ends.iter().map(|(shard, end)| format!("{shard}:{end}")).collect();
        Ok(format!(
            "restored {id} at node {}: shards {held:?}, {replayed} entries replayed; these indexes must match on every \
             initial member: {}",
            config.node,
            ends.join(" ")
        ))
    }
}
