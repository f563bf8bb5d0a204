//! The restore controller, in which the harness acts as the operator.
//!
//! It kills all nodes at once, restores each initial member's data directory from the same backup, and starts all
//! nodes. A replacement controller repeats the step after the last checkpoint, so a half-restored directory is emptied
//! and restored again before any node starts in it.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use firedrill_core::{
    history::{MigrationChange, MigrationEnd, ProgressCounts},
    target::leader_of,
};
use firedrill_system::{Backup, BackupApi, RestoreSummary};

use super::{
    checkpoint::Checkpoint,
    context::{Operation, OperationOutcome, PROGRESS_INTERVAL},
    error::{CheckpointError, CommandError, OperationError},
    state::RestoreCheckpoint,
};

/// Drives one restore.
pub(super) struct RestoreController {
    pub(super) op: Operation,
    pub(super) backups: Arc<dyn BackupApi>,
    pub(super) state: RestoreCheckpoint,
}

impl RestoreController {
    /// Restores all nodes and waits until every group has a leader.
    ///
    /// # Errors
    /// Fails if the restore never starts or a checkpoint cannot be written.
    pub(super) async fn run(mut self) -> Result<OperationOutcome, OperationError> {
        if self.state.backup.is_none() {
            let found = self.backups.find(self.state.from.as_deref()).await?;
            let change = MigrationChange::BeginsFrom {
                backup: found.id.clone(),
            };
            if !self.state.successors {
                self.op.record_now(change);
            }
            self.state.backup = Some(Backup {
                bytes_per_second: self.state.bytes_per_second,
                ..found
            });
            self.save().await?;
        }
        let Some(backup) = self.state.backup.clone() else {
            return Err(OperationError::NoBackup);
        };
        // Once a node has been restored, all nodes have already been stopped.
        if self.state.restored.is_empty() {
            self.enter("stop");
            if let Err(error) = self.op.kill_all(&self.state.nodes).await {
                return Ok(self.outcome(MigrationEnd::Unknown, error.to_string()));
            }
        }
        for node in self.state.nodes.clone() {
            if self.state.is_restored(&node) {
                continue;
            }
            if self.op.clock.now() >= self.op.deadline {
                let reason = format!("timed out before {node} was restored");
                return Ok(self.outcome(MigrationEnd::Unknown, reason));
            }
            self.enter(&format!("restore {node}"));
            match self.restore_node(&node, &backup).await {
                Ok(restored) => self.state.restored.push((node, restored)),
                Err(reason) => return Ok(self.outcome(MigrationEnd::Unknown, format!("{node}: {reason}"))),
            }
            self.save().await?;
        }
        if let Some((a, b)) = self.state.find_mismatch() {
            let reason = format!("{a} and {b} restored different entries from the same files");
            return Ok(self.outcome(MigrationEnd::Unknown, reason));
        }
        let initial_members: Vec<_> = self
            .state
            .restored
            .iter()
            .filter(|(_, it)| !it.ends.is_empty())
            .collect();
        let replayed: u64 = initial_members.iter().map(|(_, it)| it.replayed).sum();
        let text = format!(
            "{} initial members restored the same entries from backup {}, {replayed} entries replayed in total",
            initial_members.len(),
            backup.id
        );
        self.enter("start");
        if let Err(error) = self.op.start_all(&self.state.nodes).await {
            return Ok(self.outcome(MigrationEnd::Unknown, error.to_string()));
        }
        self.enter("lead");
        let groups = self.op.nodes.system.topology().groups.clone();
        let led = self.op.poll(
            |statuses| match groups.keys().find(|it| leader_of(it, statuses).is_none()) {
                Some(group) => Err(format!("no node reported leading {group} in time")),
                None => Ok(()),
            },
        );
        Ok(match led.await {
            Ok(()) => self.outcome(MigrationEnd::Completed, text),
            Err(reason) => self.outcome(MigrationEnd::Unknown, reason),
        })
    }

    /// Restores one node's data directory and records the progress.
    async fn restore_node(&self, node: &str, backup: &Backup) -> Result<RestoreSummary, CommandError> {
        let bytes_read = Arc::new(AtomicU64::new(0));
        let (backups, backup, counter) = (Arc::clone(&self.backups), backup.clone(), Arc::clone(&bytes_read));
        let (backend, node) = (Arc::clone(&self.op.nodes.backend), node.to_owned());
        let restoring = self.op.queue(async move {
            if backend.running().contains(&node) {
                return Err(CommandError::StillRunning(node));
            }
            Ok(backups.restore(&node, &backup, counter).await?)
        });
        tokio::pin!(restoring);
        loop {
            tokio::select! {
                biased;
                filled = &mut restoring => return filled,
                () = self.op.clock.sleep(PROGRESS_INTERVAL) => {
                    let (at, mut done) = (self.op.clock.now(), self.amounts());
                    done.bytes += bytes_read.load(Ordering::Relaxed);
                    self.op.record((at, at), None, MigrationChange::Advanced { done });
                }
            }
        }
    }

    async fn save(&self) -> Result<(), CheckpointError> {
        self.op
            .checkpoints
            .write(&Checkpoint::Restore(Box::new(self.state.clone())))
            .await
    }

    fn enter(&mut self, phase: &str) {
        self.op.enter_now(phase, self.amounts());
    }

    fn amounts(&self) -> ProgressCounts {
        ProgressCounts {
            items: self.state.restored.len() as u64,
            items_total: self.state.nodes.len() as u64,
            bytes: self.state.restored.iter().map(|(_, it)| it.bytes).sum(),
        }
    }

    fn outcome(&self, end: MigrationEnd, text: String) -> OperationOutcome {
        self.op.outcome(end, self.amounts(), text)
    }
}
