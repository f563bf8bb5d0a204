//! `target-service wipe --node N --config FILE --ask ADDR...`: erases a stopped node's data directory if the cluster no
//! longer needs it.

use std::{
    error::Error,
    ffi::OsString,
    io::{self, Write as _},
    process::ExitCode,
    sync::Arc,
    time::Duration,
};

use chat_node::{NodeConfig, WipeError, check_wipe, wipe};
use chat_state::env::{Disk, RealDisk};
use clap::Parser;

use super::{
    args::Args,
    exit::{print_line, run_admin, usage},
};
use crate::client::{ChannelOptions, Channels, Client};

/// Exit code for a refused wipe or a disk failure.
const REFUSED: u8 = 70;

/// Permanently erase a node's data directory; its id must never be used again. The node must be down, and --node must
/// match the directory's owner
#[derive(Debug, Parser)]
#[command(name = "target-service wipe", version)]
struct Wipe {
    #[command(flatten)]
    node: Args,
    /// Client address of another node, as HOST:PORT; repeat for every other node
    #[arg(long, value_name = "ADDR")]
    ask: Vec<String>,
    /// Only check whether the directory can be wiped
    #[arg(long)]
    dry_run: bool,
    /// Timeout per node, in milliseconds
    #[arg(long, value_name = "MS", default_value_t = 2000, value_parser = clap::value_parser!(u64).range(1..=60_000))]
    timeout_ms: u64,
}

/// Runs the subcommand. `args` starts with its name.
pub(super) fn run(args: Vec<OsString>) -> ExitCode {
    run_admin(args, async |it: Wipe| {
        if it.node.node.is_none() {
            return Err(usage(
                "wipe: --node is required, to confirm which node's data directory is erased",
            ));
        }
        let config = it.node.node_config().map_err(usage)?;
        let failed = |why| (REFUSED, format!("wipe: {why}"));
        execute(&it, &config).await.map_err(failed)?;
        let node = config.node;
        print_line(&match it.dry_run {
            true => format!("node {node} would be wiped: the cluster does not need it. Nothing was changed"),
            false => format!(
                "node {node} is wiped. Never start it under this id again: add a node with a new id (to every \
                 node's `peers`, but not to `initial_members`), and move the replicas of node {node} to it"
            ),
        });
        Ok(())
    })
}

async fn execute(it: &Wipe, config: &NodeConfig) -> Result<(), Box<dyn Error>> {
    if !config.data_dir.exists() {
        return Err(WipeError::NoIdentity(config.node).into());
    }
    // Holding the disk keeps the node from starting during the wipe.
    let disk = RealDisk::open(&config.data_dir)?;
    let disk: Arc<dyn Disk> = Arc::new(disk);
    let addresses = (0..).zip(it.ask.iter().cloned()).collect();
    let channels = Channels::new(addresses, ChannelOptions::default());
    let client = Client::new(channels).with_timeout(Duration::from_millis(it.timeout_ms));
    let mut others = Vec::new();
    for (at, address) in (0..).zip(&it.ask) {
        match client.status(at).await {
            Ok(status) => others.push(status),
            // A node that does not answer does not count as holding a replica.
            Err(error) => drop(writeln!(io::stderr(), "{address} did not answer: {error}")),
        }
    }
    match it.dry_run {
        true => check_wipe(config, &*disk, &others)?,
        false => wipe(config, &disk, &others)?,
    }
    Ok(())
}
