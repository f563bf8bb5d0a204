//! `target-service status --addr ADDR`, and the dispatch of all admin subcommands.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    fmt::Write as _,
    io::{self, Write as _},
    process::ExitCode,
    time::Duration,
};

use clap::Parser;
use firedrill_proto::chat::v1::StatusResponse;

use super::{backup, exit::run_admin, restore, serve::run_from_args};
use crate::client::{ChannelOptions, Channels, Client};

/// Exit code for a node that did not answer.
const UNREACHABLE: u8 = 69;

/// Print the status of one node.
#[derive(Debug, Parser)]
#[command(name = "target-service status", version)]
struct StatusArgs {
    /// Client address of the node, as HOST:PORT
    #[arg(long, value_name = "ADDR")]
    addr: String,
    /// Request timeout, in milliseconds
    #[arg(long, value_name = "MS", default_value_t = 2000, value_parser = clap::value_parser!(u64).range(1..=60_000))]
    timeout_ms: u64,
}

/// Entry point of a subcommand. Its arguments start with its name.
type Subcommand = fn(Vec<OsString>) -> ExitCode;

/// The admin subcommands by name.
const SUBCOMMANDS: [(&str, Subcommand); 3] = [("status", show), ("backup", backup::run), ("restore", restore::run)];

/// Runs the admin subcommand named by the first argument, or else [`run_from_args`].
pub fn main_from_args<I>(args: I) -> ExitCode
where
    I: IntoIterator,
    I::Item: Into<OsString> + Clone,
{
    let args: Vec<OsString> = args.into_iter().map(Into::into).collect();
    let is_selected = |(name, _): &&(&str, _)| args.get(1).is_some_and(|first| first == name);
    match SUBCOMMANDS.iter().find(is_selected) {
        Some((_, run)) => run(args.into_iter().skip(1).collect()),
        None => run_from_args(args),
    }
}

/// Runs `status`. `args` starts with its name.
fn show(args: Vec<OsString>) -> ExitCode {
    run_admin(args, async |it: StatusArgs| {
        let channels = Channels::new(BTreeMap::from([(0, it.addr.clone())]), ChannelOptions::default());
        let client = Client::new(channels).with_timeout(Duration::from_millis(it.timeout_ms));
        let failed = |error| (UNREACHABLE, format!("failed to get the status of {}: {error}", it.addr));
        let status = client.status(0).await.map_err(failed)?;
        // Ignore a closed terminal.
        let _ = io::stdout().write_all(page(&status).as_bytes());
        Ok(())
    })
}

/// Formats a status for display.
fn page(status: &StatusResponse) -> String {
    let mut out = String::new();
    let _ = writeln!(
        out,
        "node {} zone {:?} version {} build {} protocol {}-{} map epoch {} up {:.1} s{}",
        status.node,
        status.zone,
        status.version,
        status.build,
        status.protocol_min,
        status.protocol_max,
        status.map_epoch,
        status.uptime_ms as f64 / 1000.0,
        if status.injected_bugs.is_empty() {
            String::new()
        } else {
            format!(" INJECTED BUG {}", status.injected_bugs)
        }
    );
    if let Some(queues) = &status.queues {
        let _ = writeln!(
            out,
            "queues  calls {}/{} proposals {}/{} streams {}/{} refused {}",
            queues.inbox,
            queues.inbox_max,
            queues.proposals,
            queues.proposals_max,
            queues.streams,
            queues.streams_max,
            queues.refused
        );
    }
    if let Some(storage) = &status.storage {
        let _ = writeln!(
            out,
            "storage log {} bytes in {} segments, {} syncs, p50 {} us, p99 {} us; snapshots {} out, {} in, {} bytes sent",
            storage.log_bytes,
            storage.log_segments,
            storage.syncs,
            storage.sync_us_p50,
            storage.sync_us_p99,
            storage.snapshots_out,
            storage.snapshots_in,
            storage.snapshot_bytes
        );
    }
    if !status.backup_refused.is_empty() {
        let _ = writeln!(out, "backup  unavailable: {}", status.backup_refused);
    }
    if let Some(backup) = &status.backup {
        let _ = writeln!(
            out,
            "backup  {} {}, {} of {} shards copied, {} bytes {}",
            backup.id,
            backup.phase().as_str_name().to_lowercase(),
            backup.shards_done,
            backup.shards,
            backup.bytes,
            backup.error
        );
    }
    if let Some(placement) = &status.placement {
        let moves = placement.operations.iter().filter_map(|it| it.operation.as_ref());
        let migrations = placement.migrations.iter().filter_map(|it| it.migration.as_ref());
        let operations = moves
            .map(|it| (it.id, "replica move", it.phase()))
            .chain(migrations.map(|it| (it.id, "migration", it.phase())))
            .chain(placement.handoffs.iter().map(|it| (it.id, "slot handoff", it.phase())))
            .chain(
                placement
                    .cluster_move
                    .iter()
                    .map(|it| (it.id, "cluster move", it.phase())),
            );
        for (id, kind, phase) in operations {
            let _ = writeln!(out, "operation {id}: {kind}, {}", phase.as_str_name().to_lowercase());
        }
    }
    for found in &status.quarantined {
        let at = if found.at.is_empty() { "" } else { " at " };
        let _ = writeln!(
            out,
            "QUARANTINED shard {}: {}{at}{}: {}",
            found.shard, found.file, found.at, found.what
        );
    }
    if !status.shards.is_empty() {
        let _ = writeln!(
            out,
            "{:>6} {:<13} {:>6} {:>6} {:>10} {:>10} {:>10} {:>8} {:>8} {:>8}",
            "shard", "role", "term", "leader", "commit", "applied", "durable", "version", "outbox", "unseen"
        );
    }
    for shard in &status.shards {
        let _ = writeln!(
            out,
            "{:>6} {:<13} {:>6} {:>6} {:>10} {:>10} {:>10} {:>8} {:>8} {:>8}",
            shard.shard,
            shard.role().as_str_name().to_lowercase(),
            shard.term,
            shard.leader,
            shard.commit,
            shard.applied,
            shard.checkpoint,
            shard.version,
            shard.outbox_backlog,
            shard.delivery_backlog
        );
    }
    out
}

#[cfg(test)]
mod tests {
    use firedrill_proto::chat::v1::{QuarantinedReplica, Role, ShardStatus};

    use super::*;
    use crate::process::serve::ADMIN_HELP;

    #[test]
    fn help_lists_every_subcommand() {
        for (name, _) in SUBCOMMANDS {
            assert!(ADMIN_HELP.contains(&format!("target-service {name} ")), "{name}");
        }
    }

    #[test]
    fn status_shows_build_role_and_quarantine() {
        let shard = ShardStatus {
            shard: 3,
            role: Role::Leader.into(),
            term: 7,
            leader: 2,
            applied: 41,
            ..ShardStatus::default()
        };
        let found = QuarantinedReplica {
            shard: 1,
            file: "state/shard-0001.redb".to_owned(),
            at: "record 0a07".to_owned(),
            what: "its checksum is wrong".to_owned(),
        };
        let page = page(&StatusResponse {
            node: 2,
            build: "2-bad".to_owned(),
            shards: vec![shard],
            quarantined: vec![found],
            ..StatusResponse::default()
        });
        for expected in [
            "node 2",
            "build 2-bad",
            "leader",
            "QUARANTINED shard 1: state/shard-0001.redb at record 0a07: its checksum is wrong",
        ] {
            assert!(page.contains(expected), "{expected}: {page}");
        }
        assert!(
            page.lines()
                .any(|line| line.contains(" 3 leader") && line.contains(" 41 ")),
            "{page}"
        );
    }
}
