//! The controller for operations that the system runs itself: starts one and records its progress until it ends.

use firedrill_core::{
    base::Nanos,
    history::{MigrationChange, MigrationEnd},
};
use firedrill_system::{AdminOperation, OperationProgress};

use super::{
    checkpoint::Checkpoint,
    context::{Operation, OperationOutcome, POLL_INTERVAL, PROGRESS_INTERVAL},
    error::{CheckpointError, OperationError},
};

impl Operation {
    /// Starts the operation unless `operation` is set, then polls it until it ends. Ignores status from shard maps
    /// older than `version`.
    ///
    /// # Errors
    /// Fails if the system does not accept the operation or a checkpoint cannot be written.
    pub(super) async fn watch(
        self,
        request: AdminOperation,
        operation: Option<u64>,
        version: u64,
    ) -> Result<OperationOutcome, OperationError> {
        let started_at = self.clock.now();
        let operation = match operation {
            Some(operation) => operation,
            None => {
                tokio::select! {
                    biased;
                    requested = self.request(&request) => requested?,
                    () = self.clock.sleep_until(self.deadline) => return Err(OperationError::NotAccepted),
                }
            }
        };
        let mut last: Option<OperationProgress> = None;
        let (mut previous_poll, mut recorded_at) = (started_at, Nanos(0));
        let (end, at, done, text) = loop {
            let requested = self.clock.now();
            let status = match self.nodes.system.membership() {
                Ok(membership) => membership.operation_status(operation).await,
                Err(_) => None,
            };
            let at = self.clock.now();
            // A status based on an older shard map is stale.
            let known = last.as_ref().map_or(version, |last| last.version);
            if let Some(status) = status.filter(|status| status.version >= known) {
                self.update(&status);
                let record = |change| self.record((at, previous_poll), Some(operation), change);
                if let Some((end, reason)) = status.ended.clone() {
                    break (end, at, status.done, reason);
                }
                if last.as_ref().is_none_or(|last| last.phase != status.phase) {
                    // Checkpoint the version, so that a replacement controller ignores status from earlier phases.
                    self.save(&request, operation, status.version).await?;
                    record(MigrationChange::Entered {
                        phase: status.phase.clone(),
                        done: status.done,
                    });
                    recorded_at = at;
                } else if at.since(recorded_at) >= PROGRESS_INTERVAL
                    && last.as_ref().is_none_or(|last| last.done != status.done)
                {
                    record(MigrationChange::Advanced { done: status.done });
                    recorded_at = at;
                }
                let known = last.as_ref().map_or(&[][..], |last| &last.moves);
                for one in status.moves.iter().filter(|one| !known.contains(one)) {
                    record(MigrationChange::Moved {
                        number: one.number,
                        group: one.group.clone(),
                        from: one.from.clone(),
                        to: one.to.clone(),
                        phase: one.phase.clone(),
                    });
                }
                // Only the coordinator's own status proves that a change had not happened yet.
                if status.from_coordinator {
                    previous_poll = requested;
                }
                last = Some(status);
            }
            if at >= self.deadline {
                let state = last.as_ref().map_or_else(
                    || "no node reports it".to_owned(),
                    |it| match &it.waits_for {
                        Some(why) => format!("it is in phase {}, waiting: {why}", it.phase),
                        None => format!("it is in phase {}", it.phase),
                    },
                );
                let text = format!("operation {operation} did not end in time: {state}");
                break (
                    MigrationEnd::Unknown,
                    at,
                    last.map(|it| it.done).unwrap_or_default(),
                    text,
                );
            }
            self.clock.sleep(POLL_INTERVAL).await;
        };
        Ok(OperationOutcome {
            end,
            at,
            since: previous_poll,
            operation: Some(operation),
            done,
            text,
        })
    }

    async fn request(&self, request: &AdminOperation) -> Result<u64, OperationError> {
        let at = self.clock.now();
        let accepted = self.nodes.system.membership()?.start_operation(request).await?;
        self.save(request, accepted.operation, 0).await?;
        self.mark_began((at, accepted.text).into());
        Ok(accepted.operation)
    }

    async fn save(&self, request: &AdminOperation, operation: u64, version: u64) -> Result<(), CheckpointError> {
        let update = Checkpoint::Delegated {
            request: request.clone(),
            operation: Some(operation),
            version,
        };
        self.checkpoints.write(&update).await
    }

    /// Publishes the progress if it changed, so that the interrupt's trigger is evaluated.
    fn update(&self, status: &OperationProgress) {
        self.progress.send_if_modified(|progress| {
            let new = progress.entered.last() != Some(&status.phase);
            let changed = new
                || progress.done != status.done
                || progress.moves != status.moves
                || (&progress.source, &progress.target) != (&status.source, &status.target)
                || progress.coordinator != status.coordinator;
            if new {
                progress.entered.push(status.phase.clone());
            }
            progress.done = status.done;
            progress.moves.clone_from(&status.moves);
            progress.source.clone_from(&status.source);
            progress.target.clone_from(&status.target);
            progress.coordinator = status.coordinator.clone().or(progress.coordinator.take());
            changed
        });
    }
}
