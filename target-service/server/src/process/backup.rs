//! `target-service backup --id ID --at ADDR...`: makes running nodes back up their shards concurrently, and waits for
//! them.

use std::{collections::BTreeMap, fmt::Display, time::Duration};

use chat_state::env::Clock;
use firedrill_proto::chat::v1::{BackupAction, BackupPhase, BackupPoint, BackupRequest};

use super::{Failure, UNAVAILABLE};
use crate::client::{ChannelOptions, Channels, Client, backup_covers, backup_points};

/// Interval between status polls.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Back up a running cluster. Each node in --at writes its shards below its own `backup_dir`
#[derive(Debug, clap::Args)]
pub(super) struct Backup {
    /// Backup name: 1 to 64 characters from a-z, 0-9, - and _
    #[arg(long)]
    id: String,
    /// Client addresses (HOST:PORT) of the nodes that write the backup; together they must hold every shard
    #[arg(long, value_name = "ADDR", required = true)]
    at: Vec<String>,
    /// Other nodes to query, so that the backup includes everything they have acknowledged
    #[arg(long, value_name = "ADDR")]
    ask: Vec<String>,
}

impl Backup {
    pub(super) async fn run(&self) -> Result<String, Failure> {
        let failed = |why: &dyn Display| (UNAVAILABLE, format!("backup {}: {why}", self.id));
        let addresses: BTreeMap<u64, String> = (0..).zip(self.at.iter().chain(&self.ask).cloned()).collect();
        let failed_at = |at: u64, why: &dyn Display| failed(&format!("{}: {why}", addresses[&at]));
        let client = Client::new(Channels::new(addresses.clone(), ChannelOptions::default()));
        let (clock, writers, hold) = (Clock::system(), 0..self.at.len() as u64, self.at.len() > 1);
        // The start time identifies the attempt. Two attempts in the same millisecond are not distinguished.
        let attempt = clock.wall_ms();
        let statuses = async |nodes: usize| {
            let mut statuses = Vec::new();
            for at in 0..nodes as u64 {
                statuses.push(client.status(at).await.map_err(|error| failed_at(at, &error))?);
            }
            Ok::<_, Failure>(statuses)
        };
        let ask = async |at: u64, action: BackupAction, at_least: &[BackupPoint]| {
            let request = BackupRequest {
                action: action.into(),
                id: self.id.clone(),
                hold,
                at_least: at_least.to_vec(),
                attempt,
                bytes_per_second: 0,
            };
            client.call_node(at, request).await.map_err(|it| failed_at(at, &it))
        };

        // Every write acknowledged so far has been applied by the node that acknowledged it.
        let initial = statuses(addresses.len()).await?;
        backup_covers(&initial, self.at.len()).map_err(|error| failed(&error))?;
        for at in writers.clone() {
            ask(at, BackupAction::BackupStart, &backup_points(&initial)).await?;
        }
        let mut is_held = hold;
        loop {
            let (mut phases, mut bytes) = (Vec::new(), 0);
            for (at, status) in (0..).zip(statuses(self.at.len()).await?) {
                let ours = status
                    .backup
                    .filter(|it| it.id == self.id && it.attempt == attempt)
                    .unwrap_or_default();
                match ours.phase() {
                    BackupPhase::Failed | BackupPhase::Unspecified => {
                        return Err(failed_at(at, &format!("the backup failed: {}", ours.error)));
                    }
                    // A node that has finished copying gives up after five minutes without a request.
                    BackupPhase::Following if is_held => drop(ask(at, BackupAction::BackupStart, &[]).await?),
                    _ => {}
                }
                phases.push(ours.phase());
                bytes += ours.bytes;
            }
            if phases.iter().all(|it| *it == BackupPhase::Finished) {
                return Ok(format!("backup {} is complete: {bytes} bytes", self.id));
            }
            if is_held && !phases.contains(&BackupPhase::Copying) {
                // One shard's copy may contain messages that another shard sent after the start, so all copies must reach
                // the current indexes.
                let at_least = backup_points(&statuses(addresses.len()).await?);
                for at in writers.clone() {
                    ask(at, BackupAction::BackupFinish, &at_least).await?;
                }
                is_held = false;
            }
            clock.sleep(POLL_INTERVAL).await;
        }
    }
}
