//! Backup and restore of the messaging service, through per-node requests and the nodes' backup directories.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use firedrill_backend::BoxError;
use firedrill_core::{
    base::virtual_time,
    history::ProgressCounts,
    target::{NodeName, group_of},
};
use firedrill_proto::chat::v1::{BackupAction, BackupPhase, BackupPoint, BackupRequest, BackupStatus, StatusResponse};
use firedrill_system::{
    AppliedIndexes, Backup, BackupApi, BackupProgress, RestoreSummary, SystemError, VerifiedBackup, WriterProgress,
    WriterState,
};
use target_service::{
    backup::{self, Manifest},
    client::{Client, backup_covers, backup_points},
    env::{Disk, RealDisk},
    host,
    node::restore,
};

use super::{
    layout::node_id,
    nodes::{read_config, statuses},
    operations::ids,
};

/// Timeout for a start, finish or abort request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Backup names are unique within a run, so the attempt number is always 1, even after a controller restart.
const ATTEMPT: u64 = 1;

/// The backup API of the messaging service.
pub(super) struct MessagingBackups {
    pub(super) direct: Client,
    /// Each node's backup directory, which has one subdirectory per backup.
    pub(super) dirs: BTreeMap<NodeName, PathBuf>,
    /// The nodes' configuration files.
    pub(super) configs: BTreeMap<NodeName, PathBuf>,
}

impl MessagingBackups {
    /// Returns each writer's directory for `backup`.
    fn shares(&self, backup: &Backup) -> Result<Vec<PathBuf>, SystemError> {
        let dir = |writer: &NodeName| {
            let dir = self
                .dirs
                .get(writer)
                .ok_or_else(|| SystemError::Invalid(format!("unknown node {writer}")))?;
            Ok(dir.join(&backup.id))
        };
        backup.writers.iter().map(dir).collect()
    }

    /// Returns the status of every node that responds, with `writers` first and in order.
    async fn statuses(&self, writers: &[u64]) -> Vec<StatusResponse> {
        let mut reports = statuses(&self.direct).await;
        let rank = |node: u64| writers.iter().position(|it| *it == node).unwrap_or(usize::MAX);
        reports.sort_by_key(|status| (rank(status.node), status.node));
        reports
    }

    /// Returns the applied index of every shard. Fails unless the writers cover all shards and every leader responds.
    async fn points(&self, writers: &[u64]) -> Result<Vec<BackupPoint>, SystemError> {
        let reports = self.statuses(writers).await;
        if let Some(silent) = writers
            .iter()
            .find(|it| reports.iter().all(|status| status.node != **it))
        {
            return Err(SystemError::Unavailable(format!("n{silent} does not respond")));
        }
        backup_covers(&reports, writers.len()).map_err(SystemError::other)?;
        Ok(backup_points(&reports))
    }

    async fn send_request(
        &self,
        backup: &Backup,
        node: u64,
        action: BackupAction,
        at_least: &[BackupPoint],
    ) -> Result<(), SystemError> {
        let request = BackupRequest {
            action: action.into(),
            id: backup.id.clone(),
            hold: backup.held,
            at_least: at_least.to_vec(),
            attempt: ATTEMPT,
            bytes_per_second: backup.bytes_per_second.unwrap_or(0),
        };
        let direct = self.direct.with_timeout(REQUEST_TIMEOUT);
        let answer = direct.call_node(node, request).await;
        answer
            .map(drop)
            .map_err(|error| SystemError::context(format!("n{node}"), error))
    }
}

#[async_trait]
impl BackupApi for MessagingBackups {
    async fn begin(&self, backup: &Backup) -> Result<AppliedIndexes, SystemError> {
        let writers = ids(&backup.writers)?;
        let at_least = self.points(&writers).await?;
        for node in writers {
            self.send_request(backup, node, BackupAction::BackupStart, &at_least)
                .await?;
        }
        Ok(by_group(&at_least))
    }

    async fn finish(&self, backup: &Backup) -> Result<(), SystemError> {
        let writers = ids(&backup.writers)?;
        let at_least = self.points(&writers).await?;
        for node in writers {
            self.send_request(backup, node, BackupAction::BackupFinish, &at_least)
                .await?;
        }
        Ok(())
    }

    async fn abort(&self, backup: &Backup) {
        for node in ids(&backup.writers).unwrap_or_default() {
            // A node that does not respond has no backup running, or none that it could finish on its own.
            if let Err(error) = self.send_request(backup, node, BackupAction::BackupAbort, &[]).await {
                tracing::debug!(%error, "failed to abort a backup");
            }
        }
    }

    async fn status(&self, backup: &Backup) -> BackupProgress {
        let writers = ids(&backup.writers).unwrap_or_default();
        let reports = self.statuses(&writers).await;
        let shares = backup.writers.iter().filter_map(|name| {
            let status = reports.iter().find(|status| Some(status.node) == node_id(name))?;
            let matches_backup = |it: &&BackupStatus| it.id == backup.id && it.attempt == ATTEMPT;
            Some((name.clone(), share(status.backup.as_ref().filter(matches_backup))))
        });
        let all = writers.iter().all(|it| reports.iter().any(|status| status.node == *it));
        BackupProgress {
            by_writer: shares.collect(),
            applied_indexes: (all && backup_covers(&reports, writers.len()).is_ok())
                .then(|| by_group(&backup_points(&reports))),
        }
    }

    async fn find(&self, id: Option<&str>) -> Result<Backup, SystemError> {
        let (dirs, id) = (self.dirs.clone(), id.map(str::to_owned));
        let found = virtual_time::blocking(move || latest(&dirs, id.as_deref()));
        found.await.map_err(SystemError::other)?
    }

    async fn restore(&self, node: &str, backup: &Backup, read: Arc<AtomicU64>) -> Result<RestoreSummary, SystemError> {
        let file = self
            .configs
            .get(node)
            .ok_or_else(|| SystemError::Invalid(format!("unknown node {node}")))?
            .clone();
        let (shares, rate) = (self.shares(backup)?, backup.bytes_per_second);
        let restoring = Box::pin(async move { restore_node(&file, &shares, rate, &read).await });
        if virtual_time::is_active() {
            return restoring.await;
        }
        // Replaying entries is slow, so use a blocking thread.
        let runtime = tokio::runtime::Handle::current();
        let done = tokio::task::spawn_blocking(move || runtime.block_on(restoring));
        done.await.map_err(SystemError::other)?
    }

    async fn verify(&self, backup: &Backup) -> Result<VerifiedBackup, SystemError> {
        let dirs = self.shares(backup)?;
        let read = virtual_time::blocking(move || {
            let mut disks = Vec::new();
            for dir in &dirs {
                disks.push(RealDisk::existing(dir).map_err(SystemError::other)?);
            }
            let shares: Vec<(&dyn Disk, &str)> = disks.iter().map(|disk| (disk as &dyn Disk, "")).collect();
            backup::check(&shares).map_err(SystemError::other)
        });
        let checked = read.await.map_err(SystemError::other)??;
        Ok(VerifiedBackup {
            files: checked.files,
            bytes: checked.bytes,
            ends: checked
                .ends
                .iter()
                .map(|(shard, end)| (group_of(*shard), *end))
                .collect(),
        })
    }
}

/// Returns the finished backup named `id`, or the most recently finished one, with all of its writers.
fn latest(dirs: &BTreeMap<NodeName, PathBuf>, id: Option<&str>) -> Result<Backup, SystemError> {
    let mut found: BTreeMap<String, (u64, Vec<NodeName>)> = BTreeMap::new();
    for (node, dir) in dirs {
        // A node that never took a backup has no directory.
        let Ok(entries) = std::fs::read_dir(dir) else {
            continue;
        };
        for entry in entries.filter_map(Result::ok).filter(|entry| entry.path().is_dir()) {
            // A directory without a manifest is not a finished backup.
            let Ok(disk) = RealDisk::existing(entry.path()) else {
                continue;
            };
            let Ok(manifest) = Manifest::read(&disk, "") else {
                continue;
            };
            let known = found.entry(manifest.id.clone()).or_default();
            known.0 = known.0.max(manifest.ended_ms);
            known.1.push(node.clone());
        }
    }
    let wanted = found.into_iter().filter(|(name, _)| id.is_none_or(|id| id == name));
    let latest = wanted.max_by_key(|(_, (ended, _))| *ended);
    let (id, (_, writers)) = latest.ok_or_else(|| match id {
        Some(id) => SystemError::Invalid(format!("there is no finished backup {id}")),
        None => SystemError::Invalid("there is no finished backup".to_owned()),
    })?;
    Ok(Backup {
        id,
        writers,
        bytes_per_second: None,
        held: false,
    })
}

/// Wipes a node's data directory and restores it from the writers' directories.
async fn restore_node(
    file: &Path,
    shares: &[PathBuf],
    rate: Option<u64>,
    read: &AtomicU64,
) -> Result<RestoreSummary, SystemError> {
    let failed_to = |what: &str, error: BoxError| SystemError::failed(format!("{what} {}", file.display()), error);
    let mut config = read_config(file)?;
    let mut from: Vec<Arc<dyn Disk>> = Vec::new();
    for share in shares {
        from.push(Arc::new(RealDisk::existing(share).map_err(SystemError::other)?));
    }
    // The backup of a cluster move belongs to the successor cluster, so switch the node's configuration to it.
    let first = from.first().and_then(|disk| Manifest::read(&**disk, "").ok());
    if let Some(successor) = first.and_then(|manifest| manifest.successor) {
        config.peers.retain(|node, _| successor.initial_members.contains(node));
        (config.cluster, config.initial_members) = (successor.cluster, successor.initial_members);
        let text = config.to_toml().map_err(|error| failed_to("write", error.into()))?;
        std::fs::write(file, text).map_err(|error| failed_to("write", error.into()))?;
    }
    match std::fs::remove_dir_all(&config.data_dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            return Err(failed_to("wipe the data directory of", error.into()));
        }
        _ => {}
    }
    if !config.initial_members().contains(&config.node) {
        return Ok(RestoreSummary::default());
    }
    let disk = RealDisk::open(&config.data_dir).map_err(SystemError::other)?;
    let rate = rate.unwrap_or(config.backup_bytes_per_second);
    let done = restore(&from, &config, Arc::new(disk), &host::clock(), rate, read).await;
    let done = done.map_err(SystemError::other)?;
    Ok(RestoreSummary {
        ends: done.ends.iter().map(|(shard, end)| (group_of(*shard), *end)).collect(),
        bytes: read.load(Ordering::Relaxed),
        replayed: done.replayed,
    })
}

fn by_group(points: &[BackupPoint]) -> AppliedIndexes {
    points.iter().map(|it| (group_of(it.shard), it.index)).collect()
}

/// Converts a node's backup status. `None` means that the node does not know this backup.
fn share(status: Option<&BackupStatus>) -> WriterProgress {
    let Some(status) = status else {
        return WriterProgress {
            state: WriterState::Unknown,
            done: ProgressCounts::default(),
        };
    };
    WriterProgress {
        state: match status.phase() {
            BackupPhase::Copying => WriterState::Copying,
            BackupPhase::Following => WriterState::Following,
            BackupPhase::Finished => WriterState::Finished,
            BackupPhase::Failed => WriterState::Failed(status.error.clone()),
            BackupPhase::Unspecified => WriterState::Unknown,
        },
        done: ProgressCounts {
            items: u64::from(status.shards_done),
            items_total: u64::from(status.shards),
            bytes: status.bytes,
        },
    }
}
