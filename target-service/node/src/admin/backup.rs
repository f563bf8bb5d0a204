//! Handles backup requests from operators: start, status, finish and abort. `backup::Writer` writes the data on each
//! tick.

use std::{collections::BTreeMap, sync::Arc};

use chat_state::{
    backup::{Manifest, Writer, WriterError},
    env::Disk,
    placement,
};
use firedrill_proto::chat::v1::{BackupAction, BackupPhase, BackupRequest, BackupResponse, BackupStatus};

use crate::{
    admin::{backup_state::Backups, cluster_move},
    replication::replicas::Replicas,
    serving::{
        answer::{Answer, RETRY_BUSY, Reason, Refusal},
        shard_map::ShardMap,
    },
};

/// Maximum length of a backup id.
const ID_MAX: usize = 64;

fn unusable(why: &dyn std::fmt::Display) -> Refusal {
    let message = format!("this node cannot take backups: {why}; fix that and restart the node");
    Refusal::new(Reason::Invalid, message)
}

fn is_valid_id(id: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-' || byte == b'_';
    (1..=ID_MAX).contains(&id.len()) && id.bytes().all(allowed)
}

impl Backups {
    /// Handles an operator's backup request.
    pub(crate) fn handle(
        &mut self,
        request: &BackupRequest,
        replicas: &Replicas,
        shard_map: &ShardMap,
    ) -> Answer<BackupResponse> {
        let id = &request.id;
        if !is_valid_id(id) {
            let message = format!("invalid backup id {id:?}: use 1 to {ID_MAX} characters from a-z, 0-9, - and _");
            return Err(Refusal::new(Reason::Invalid, message));
        }
        // A backup with the same id from another attempt covers a different point in time, so it must not match.
        let is_same = |it: &BackupStatus| it.id == *id && it.attempt == request.attempt;
        let same = self.status().as_ref().is_some_and(is_same);
        match request.action() {
            BackupAction::BackupStart => {
                let failed = self.status().is_some_and(|it| it.phase() == BackupPhase::Failed);
                if !same || failed {
                    self.begin(request, replicas, shard_map)?;
                } else if let Some(writer) = &mut self.running {
                    writer.extend_wait(self.clock.now());
                }
            }
            BackupAction::BackupFinish | BackupAction::BackupAbort if !same => {
                return Err(Refusal::new(
                    Reason::Invalid,
                    format!("this node has no backup {id:?} with that attempt number"),
                ));
            }
            BackupAction::BackupFinish => {
                if let Some(writer) = &mut self.running {
                    writer.finish(request.at_least.iter().map(|point| (point.shard, point.index)));
                }
            }
            BackupAction::BackupAbort => {
                self.record_outcome(Err(WriterError::Aborted("the backup was aborted".to_owned())));
            }
            BackupAction::Unspecified => {
                let message = "the backup action must be START, FINISH or ABORT";
                return Err(Refusal::new(Reason::Invalid, message));
            }
        }
        Ok(BackupResponse { status: self.status() })
    }

    /// Returns the backup disk if a backup can start.
    fn available_disk(&self) -> Answer<Arc<dyn Disk>> {
        let disk = match &self.disk {
            Ok(Some(disk)) => Arc::clone(disk),
            Ok(None) => {
                let message = "this node cannot take backups: `backup_dir` is not configured";
                return Err(Refusal::new(Reason::Invalid, message));
            }
            Err(why) => {
                return Err(unusable(why));
            }
        };
        match &self.running {
            None => Ok(disk),
            Some(writer) => {
                let message = format!("backup {:?} is already running", writer.id());
                Err(Refusal::new(Reason::Overloaded, message).with_retry_after(10 * RETRY_BUSY))
            }
        }
    }

    pub(crate) fn begin(&mut self, request: &BackupRequest, replicas: &Replicas, shard_map: &ShardMap) -> Answer<()> {
        let disk = self.available_disk()?;
        let mut until: BTreeMap<u32, u64> = BTreeMap::new();
        for (&id, shard) in &replicas.shards {
            until.insert(id, shard.replica.commit());
        }
        for point in &request.at_least {
            let index = until.entry(point.shard).or_default();
            *index = point.index.max(*index);
        }
        let manifest = Manifest {
            format: Manifest::FORMAT,
            id: request.id.clone(),
            attempt: request.attempt,
            node: self.config.node,
            cluster: self.config.cluster.clone(),
            shards: self.config.shards,
            map_version: shard_map.map.version,
            epoch: shard_map.map.epoch,
            agreed: self.config.cluster_wide_settings(),
            began_ms: self.clock.wall_ms(),
            ended_ms: 0,
            parts: Vec::new(),
            successor: None,
        };
        let machines = replicas.shards.values().map(|shard| &shard.machine);
        let rate = match request.bytes_per_second {
            0 => self.config.backup_bytes_per_second,
            requested => requested,
        };
        let rate = (rate, self.clock.now());
        match Writer::begin(disk, manifest, machines, &until, request.hold, rate) {
            Ok(writer) => {
                tracing::info!(id = request.id, shards = replicas.shards.len(), "backup started");
                self.running = Some(writer);
                Ok(())
            }
            Err(error @ WriterError::Exists(_)) => Err(Refusal::new(Reason::Invalid, error.to_string())),
            Err(error) => Err(Refusal::new(Reason::Overloaded, error.to_string()).with_retry_after(10 * RETRY_BUSY)),
        }
    }

    /// Writes as much of the running backup as its rate limit allows.
    pub(crate) fn step(&mut self, shard_map: &ShardMap) {
        let (now, wall_ms) = (self.clock.now(), self.clock.wall_ms());
        if let Some(writer) = &mut self.running {
            if let Some(moved) = placement::moved_cluster(&shard_map.map) {
                writer.certify(|| cluster_move::successor(moved));
            }
            let stepped = writer.step(now, wall_ms);
            self.record_outcome(stepped);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_id_must_be_a_plain_directory_name() {
        assert!(is_valid_id("2026-11-28_a") && is_valid_id(&"a".repeat(64)));
        for bad in ["", "..", "a/b", "A", "a b", "é", &"a".repeat(65)] {
            assert!(!is_valid_id(bad), "{bad:?}");
        }
    }
}
