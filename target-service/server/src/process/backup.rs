//! `target-service backup --id ID --at ADDR...`: makes running nodes back up their shards concurrently, and waits for
//! them.

use std::{collections::BTreeMap, ffi::OsString, ops::Range, process::ExitCode, time::Duration};

use chat_state::env::Clock;
use clap::Parser;
use firedrill_proto::chat::v1::{BackupAction, BackupPhase, BackupPoint, BackupRequest, BackupStatus};

use super::exit::{print_line, run_admin};
use crate::client::{CallError, ChannelOptions, Channels, Client, CoverageError, backup_covers, backup_points};

/// Exit code for a node that did not answer or whose backup failed.
const FAILED: u8 = 69;
/// Interval between keep-alives to nodes that have finished copying. They give up after five minutes without one.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(60);
/// Interval between status polls.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Back up a running cluster. Each node in --at writes its shards below its own `backup_dir`
#[derive(Debug, Parser)]
#[command(name = "target-service backup", version)]
struct Backup {
    /// Backup name: 1 to 64 characters from a-z, 0-9, - and _
    #[arg(long)]
    id: String,
    /// Client addresses (HOST:PORT) of the nodes that write the backup; together they must hold every shard
    #[arg(long, value_name = "ADDR", required = true)]
    at: Vec<String>,
    /// Other nodes to query, so that the backup includes everything they have acknowledged
    #[arg(long, value_name = "ADDR")]
    ask: Vec<String>,
    /// Write limit per node in bytes per second; 0 uses each node's `backup_bytes_per_second`
    #[arg(long, value_name = "BYTES", default_value_t = 0)]
    bytes_per_second: u64,
    /// Timeout of the whole backup, in seconds
    #[arg(long, value_name = "S", default_value_t = 3600, value_parser = clap::value_parser!(u64).range(1..=604_800))]
    within_s: u64,
}

/// Runs the subcommand. `args` starts with its name.
pub(super) fn run(args: Vec<OsString>) -> ExitCode {
    run_admin(args, async |it: Backup| {
        let failed = |why| (FAILED, format!("backup {}: {why}", it.id));
        print_line(&take_backup(&it).await.map_err(failed)?);
        Ok(())
    })
}

/// Why a backup did not complete.
#[derive(Debug, thiserror::Error)]
enum BackupError {
    #[error(transparent)]
    Coverage(#[from] CoverageError),
    #[error("{address}: {source}")]
    Call { address: String, source: Box<CallError> },
    #[error("{address}: the backup failed: {reason}")]
    Failed { address: String, reason: String },
    #[error("{address}: timed out after {seconds} s in phase {phase:?}")]
    TimedOut {
        address: String,
        seconds: u64,
        phase: BackupPhase,
    },
}

/// Takes the backup. Returns the text to print.
async fn take_backup(it: &Backup) -> Result<String, BackupError> {
    let clock = Clock::system();
    let deadline = clock.now() + Duration::from_secs(it.within_s);
    let addresses: BTreeMap<u64, String> = (0..).zip(it.at.iter().chain(&it.ask).cloned()).collect();
    let writers = 0..it.at.len() as u64;
    let client = Client::new(Channels::new(addresses.clone(), ChannelOptions::default()));
    // The start time identifies the attempt. Two attempts in the same millisecond are not distinguished.
    let attempt = clock.wall_ms();
    let failed = |at: &u64, source| BackupError::Call {
        address: addresses[at].clone(),
        source: Box::new(source),
    };
    // Every write acknowledged so far has been applied by the node that acknowledged it.
    let fetch_statuses = async || {
        let mut statuses = Vec::new();
        for at in addresses.keys() {
            statuses.push(client.status(*at).await.map_err(|error| failed(at, error))?);
        }
        Ok::<_, BackupError>(statuses)
    };
    let initial = fetch_statuses().await?;
    backup_covers(&initial, it.at.len())?;
    let ask = async |at: u64, action: BackupAction, at_least: &[BackupPoint]| {
        let request = BackupRequest {
            action: action.into(),
            id: it.id.clone(),
            hold: it.at.len() > 1,
            at_least: at_least.to_vec(),
            attempt,
            bytes_per_second: it.bytes_per_second,
        };
        let answer = client.backup(at, request).await.map_err(|error| failed(&at, error))?;
        Ok::<BackupStatus, BackupError>(answer.status.unwrap_or_default())
    };
    for at in writers.clone() {
        ask(at, BackupAction::BackupStart, &backup_points(&initial)).await?;
    }
    let stages = match it.at.len() {
        1 => &[BackupPhase::Finished][..],
        _ => &[BackupPhase::Following, BackupPhase::Finished],
    };
    let mut bytes = 0;
    for &stage in stages {
        bytes = 0;
        if stage == BackupPhase::Finished && stages.len() > 1 {
            // One shard's copy may contain messages that another shard sent after the start, so all copies must reach
            // the current indexes.
            let at_least = backup_points(&fetch_statuses().await?);
            for at in writers.clone() {
                ask(at, BackupAction::BackupFinish, &at_least).await?;
            }
        }
        let mut last_sent = clock.now();
        let backup_status = async |at: u64| {
            let status = client.status(at).await.map_err(|error| failed(&at, error))?;
            let ours = |status: &BackupStatus| status.id == it.id && status.attempt == attempt;
            Ok::<_, BackupError>(status.backup.filter(ours).unwrap_or_default())
        };
        let keep_alive = async |at: u64| ask(at, BackupAction::BackupStart, &[]).await.map(drop);
        for at in writers.clone() {
            loop {
                let status = backup_status(at).await?;
                let phase = status.phase();
                if phase == BackupPhase::Failed || phase == BackupPhase::Unspecified {
                    return Err(BackupError::Failed {
                        address: addresses[&at].clone(),
                        reason: status.error,
                    });
                }
                if phase == stage || phase == BackupPhase::Finished {
                    bytes += status.bytes;
                    break;
                }
                if clock.now() > deadline {
                    return Err(BackupError::TimedOut {
                        address: addresses[&at].clone(),
                        seconds: it.within_s,
                        phase,
                    });
                }
                if stage == BackupPhase::Following {
                    send_keep_alives(
                        &mut last_sent,
                        clock.now(),
                        writers.clone(),
                        &backup_status,
                        &keep_alive,
                    )
                    .await?;
                }
                clock.sleep(POLL_INTERVAL).await;
            }
        }
    }
    Ok(format!("backup {} is complete: {bytes} bytes", it.id))
}

/// Sends a keep-alive once a minute to the writers that have finished copying. `last_sent` is the time of the previous
/// one.
async fn send_keep_alives(
    last_sent: &mut Duration,
    now: Duration,
    writers: Range<u64>,
    backup_status: impl AsyncFn(u64) -> Result<BackupStatus, BackupError>,
    keep_alive: impl AsyncFn(u64) -> Result<(), BackupError>,
) -> Result<(), BackupError> {
    if now <= *last_sent + KEEP_ALIVE_INTERVAL {
        return Ok(());
    }
    *last_sent = now;
    for at in writers {
        // A keep-alive would restart a node whose backup has failed.
        if backup_status(at).await?.phase() == BackupPhase::Following {
            keep_alive(at).await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test]
    async fn waiting_writer_gets_a_keep_alive_every_minute() {
        let phases = [BackupPhase::Copying, BackupPhase::Following, BackupPhase::Failed];
        let backup_status = async |at: u64| {
            let phase = phases[usize::try_from(at).unwrap()].into();
            Ok::<_, BackupError>(BackupStatus {
                phase,
                ..BackupStatus::default()
            })
        };
        let keep_alives = Cell::new(0);
        let keep_alive = async |at: u64| {
            assert_eq!(at, 1, "only the waiting node gets keep-alives");
            keep_alives.set(keep_alives.get() + 1);
            Ok::<_, BackupError>(())
        };
        let mut last_sent = Duration::ZERO;
        // Cover a node's five-minute timeout.
        for second in 0..300 {
            let now = Duration::from_secs(second);
            send_keep_alives(&mut last_sent, now, 0..3, &backup_status, &keep_alive)
                .await
                .unwrap();
        }
        assert_eq!(keep_alives.get(), 4);
    }
}
