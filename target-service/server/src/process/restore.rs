//! `target-service restore --from DIR --config FILE`: restores an initial member's empty data directory from a
//! backup.
//!
//! The restore is offline and per node, because a running node must not replace the state that it votes for. Members
//! restored from the same backup directories reach the same state, and reject members that were not restored.

use std::{
    error::Error,
    ffi::OsString,
    io::{self, IsTerminal as _, Write as _},
    path::PathBuf,
    process::ExitCode,
    sync::Arc,
};

use chat_node::{NodeConfig, Progress, RestoreSummary, restore};
use chat_state::env::{Clock, Disk, RealDisk};
use clap::Parser;

use super::{
    args::Args,
    exit::{run_admin, usage},
};

/// Exit code for an unusable backup or disk.
const STORAGE: u8 = 70;
/// Bytes between progress lines.
const PROGRESS_BYTES: u64 = 16 << 20;

/// Restore an initial member's empty data directory from a backup. Run this for each initial member with the same
/// backup directories, then start them without --bootstrap
#[derive(Debug, Parser)]
#[command(name = "target-service restore", version)]
struct Restore {
    #[command(flatten)]
    node: Args,
    /// Backup directory, BACKUP_DIR/node-N/ID; repeat it if several nodes wrote the backup
    #[arg(long, value_name = "DIR", required = true)]
    from: Vec<PathBuf>,
    /// Read limit in bytes per second, or 0 for none; overrides the file's `backup_bytes_per_second`
    #[arg(long, value_name = "BYTES")]
    bytes_per_second: Option<u64>,
}

/// Runs the subcommand. `args` starts with its name.
pub(super) fn run(args: Vec<OsString>) -> ExitCode {
    run_admin(args, async |it: Restore| {
        let config = it.node.node_config().map_err(usage)?;
        let failed = |why| (STORAGE, format!("restore: {why}"));
        let restored = execute(&it, &config).await.map_err(failed)?;
        let ends = restored.ends.iter().map(|(shard, end)| format!("{shard}:{end}"));
        let ends = ends.collect::<Vec<_>>().join(" ");
        let _ = writeln!(
            io::stdout(),
            "restored {} at node {}: shards {:?}, {} entries replayed; these indexes must match on every initial \
                 member: {ends}",
            restored.id,
            config.node,
            restored.held,
            restored.replayed
        );
        Ok(())
    })
}

async fn execute(it: &Restore, config: &NodeConfig) -> Result<RestoreSummary, Box<dyn Error>> {
    let rate = it.bytes_per_second.unwrap_or(config.backup_bytes_per_second);
    let clock = Clock::system();
    let mut from: Vec<Arc<dyn Disk>> = Vec::new();
    for dir in &it.from {
        from.push(Arc::new(RealDisk::existing(dir)?));
    }
    let disk = RealDisk::open(&config.data_dir)?;
    let mut reported_bytes = 0;
    let mut report_progress = |progress: Progress| {
        if progress.bytes >= reported_bytes + PROGRESS_BYTES && io::stderr().is_terminal() {
            reported_bytes = progress.bytes;
            let (total, shard, replayed) = (progress.bytes_total, progress.shard, progress.replayed);
            // Ignore a closed standard error.
            let _ = writeln!(
                io::stderr(),
                "shard {shard}: {reported_bytes} of {total} bytes, {replayed} entries replayed"
            );
        }
    };
    Ok(restore(&from, config, Arc::new(disk), &clock, rate, &mut report_progress).await?)
}
