//! The backup controller: starts the writers, tells them when to finish and verifies their files.
//!
//! A backup is all or nothing. It completes once its files have been read back and match their manifests. It is aborted
//! as soon as one writer fails or restarts and loses track of it. The nodes keep serving either way.

use std::{sync::Arc, time::Duration};

use firedrill_core::{
    base::Nanos,
    history::{MigrationChange, MigrationEnd, ProgressCounts},
};
use firedrill_system::{ABORTING, AppliedIndexes, Backup, BackupApi, BackupProgress, VerifiedBackup, WriterState};

use super::{
    checkpoint::Checkpoint,
    context::{Operation, OperationOutcome, POLL_INTERVAL, PROGRESS_INTERVAL},
    error::{ABORT_REASON, CheckpointError, OperationError},
    state::BackupCheckpoint,
};

/// Interval between attempts to start the backup.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between samples of the groups' log positions.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum number of samples. Beyond it, every second sample is dropped.
const SAMPLES_MAX: usize = 4096;

/// Drives one backup.
pub(super) struct BackupController {
    pub(super) op: Operation,
    pub(super) backups: Arc<dyn BackupApi>,
    pub(super) state: BackupCheckpoint,
}

/// The decision after one poll.
enum PollDecision {
    Wait,
    /// A writer can no longer finish, for this reason.
    Failed(String),
    /// All writers report that they have finished.
    Finished,
}

impl BackupController {
    /// Runs the backup until it is verified or aborted.
    ///
    /// # Errors
    /// Fails if the backup never starts or a checkpoint cannot be written.
    pub(super) async fn run(mut self) -> Result<OperationOutcome, OperationError> {
        let begun = match self.state.begun.clone() {
            Some(begun) => begun,
            None => self.begin().await?,
        };
        let mut samples = vec![begun];
        self.op
            .progress
            .send_modify(|progress| progress.source.clone_from(&self.state.backup.writers));
        let (mut phase, mut done, mut previous_poll, mut recorded_at) =
            ("", ProgressCounts::default(), self.op.clock.now(), Nanos(0));
        loop {
            let requested_at = self.op.clock.now();
            let status = self.backups.status(&self.state.backup).await;
            let at = self.op.clock.now();
            sample_positions(&mut samples, requested_at, &status);
            let now = self.amounts(&status, done);
            let next = self.next(&status, at).await?;
            let name = if self.state.following.is_some() {
                "following"
            } else {
                "copying"
            };
            if name != phase {
                self.op.enter(name, (at, previous_poll), now);
                (phase, recorded_at) = (name, at);
            } else if at.since(recorded_at) >= PROGRESS_INTERVAL && now != done {
                self.op
                    .record((at, previous_poll), None, MigrationChange::Advanced { done: now });
                self.op.progress.send_modify(|progress| progress.done = now);
                recorded_at = at;
            }
            done = now;
            let when = (at, previous_poll);
            match next {
                PollDecision::Finished => return Ok(self.verify(when, done, &samples).await),
                PollDecision::Failed(reason) => return Ok(self.abort(when, done, &reason).await),
                PollDecision::Wait if self.op.abort.is_cancelled() => {
                    return Ok(self.abort(when, done, ABORT_REASON).await);
                }
                PollDecision::Wait => {}
            }
            if at >= self.op.deadline {
                self.backups.abort(&self.state.backup).await;
                let text = format!(
                    "the backup did not finish in time: {}",
                    describe_writers(&self.state.backup, &status)
                );
                self.op.previous_poll = Some(previous_poll);
                return Ok(self.op.outcome(MigrationEnd::Unknown, done, text));
            }
            previous_poll = requested_at;
            self.op.clock.sleep(POLL_INTERVAL).await;
        }
    }

    /// Starts all writers, retrying until the deadline.
    async fn begin(&mut self) -> Result<(Nanos, AppliedIndexes), OperationError> {
        loop {
            let requested_at = self.op.clock.now();
            match self.backups.begin(&self.state.backup).await {
                Ok(points) => {
                    let begun = (requested_at, points);
                    self.state.begun = Some(begun.clone());
                    self.save().await?;
                    let text = format!("{} accepted the backup", self.state.backup.writers.join(", "));
                    self.op.mark_began((requested_at, text).into());
                    return Ok(begun);
                }
                Err(reason) if self.op.clock.now() >= self.op.deadline => {
                    self.backups.abort(&self.state.backup).await;
                    return Err(OperationError::BackupNotStarted(reason));
                }
                Err(_) => self.op.clock.sleep(RETRY_INTERVAL).await,
            }
        }
    }

    /// Evaluates one poll, and tells the writers to finish when the follow period is over.
    async fn next(&mut self, status: &BackupProgress, at: Nanos) -> Result<PollDecision, OperationError> {
        let shares = &status.by_writer;
        for (node, share) in shares {
            match &share.state {
                WriterState::Failed(reason) => return Ok(PollDecision::Failed(format!("{node}: {reason}"))),
                WriterState::Unknown => {
                    return Ok(PollDecision::Failed(format!(
                        "{node} was restarted and lost track of the backup"
                    )));
                }
                WriterState::Copying | WriterState::Following | WriterState::Finished => {}
            }
        }
        if shares.len() < self.state.backup.writers.len() {
            // A writer that did not answer may still be working.
            return Ok(PollDecision::Wait);
        }
        if shares.values().all(|share| share.state == WriterState::Finished) {
            return Ok(PollDecision::Finished);
        }
        if shares.values().any(|share| share.state == WriterState::Copying) {
            return Ok(PollDecision::Wait);
        }
        let since = *self.state.following.get_or_insert(at);
        let should_finish = self.state.backup.held && !self.state.ending && at.since(since) >= self.state.follow;
        // A failed request is retried after a later poll.
        if should_finish && self.backups.finish(&self.state.backup).await.is_ok() {
            self.state.ending = true;
        }
        if should_finish || since == at {
            self.save().await?;
        }
        Ok(PollDecision::Wait)
    }

    /// Verifies the files of a backup that the nodes report as finished.
    async fn verify(
        &self,
        when: (Nanos, Nanos),
        done: ProgressCounts,
        samples: &[(Nanos, AppliedIndexes)],
    ) -> OperationOutcome {
        self.op.enter("verifying", when, done);
        match self.backups.verify(&self.state.backup).await {
            Ok(proof) => {
                let (until, text) = coverage(&proof, samples);
                if let Some(until) = until {
                    self.op.record_now(MigrationChange::Covers { until });
                }
                let done = ProgressCounts {
                    bytes: proof.bytes,
                    ..done
                };
                self.op.outcome(MigrationEnd::Completed, done, text)
            }
            Err(reason) => {
                let text = format!("the nodes finished the backup, but it failed verification: {reason}");
                self.op.outcome(MigrationEnd::Unknown, done, text)
            }
        }
    }

    async fn abort(&self, when: (Nanos, Nanos), done: ProgressCounts, reason: &str) -> OperationOutcome {
        self.op.enter(ABORTING, when, done);
        self.backups.abort(&self.state.backup).await;
        // The leftover files must fail verification, or they could be mistaken for a valid backup.
        match self.backups.verify(&self.state.backup).await {
            Err(error) => {
                let text = format!("{reason}; the leftover files are not a valid backup: {error}");
                self.op.outcome(MigrationEnd::Aborted, done, text)
            }
            Ok(_) => {
                let text = format!("{reason}; but the aborted backup still passes verification");
                self.op.outcome(MigrationEnd::Unknown, done, text)
            }
        }
    }

    async fn save(&self) -> Result<(), CheckpointError> {
        self.op
            .checkpoints
            .write(&Checkpoint::Backup(Box::new(self.state.clone())))
            .await
    }

    /// Returns the total progress of all writers, or `before` if one did not answer.
    fn amounts(&self, status: &BackupProgress, before: ProgressCounts) -> ProgressCounts {
        if status.by_writer.len() < self.state.backup.writers.len() {
            return before;
        }
        let shares = status.by_writer.values().map(|share| share.done);
        shares.fold(ProgressCounts::default(), |sum, share| ProgressCounts {
            items: sum.items + share.items,
            items_total: sum.items_total + share.items_total,
            bytes: sum.bytes + share.bytes,
        })
    }
}

/// Samples the groups' log positions as of the start of this poll.
fn sample_positions(samples: &mut Vec<(Nanos, AppliedIndexes)>, requested_at: Nanos, status: &BackupProgress) {
    let Some(points) = &status.applied_indexes else { return };
    if samples
        .last()
        .is_some_and(|(last, _)| requested_at.since(*last) < SAMPLE_INTERVAL)
    {
        return;
    }
    if samples.len() >= SAMPLES_MAX {
        *samples = std::mem::take(samples).into_iter().step_by(2).collect();
    }
    samples.push((requested_at, points.clone()));
}

/// Returns the time up to which the backup contains all acknowledged writes, and a description. This is the latest
/// sample whose positions the backup covers: a write acknowledged before a poll began was already applied, so that
/// poll's positions include it.
fn coverage(proof: &VerifiedBackup, samples: &[(Nanos, AppliedIndexes)]) -> (Option<Nanos>, String) {
    let is_covered = |points: &AppliedIndexes| {
        let end = |group: &String| proof.ends.get(group).copied().unwrap_or(0);
        points.iter().all(|(group, index)| end(group) >= *index)
    };
    let until = samples
        .iter()
        .rev()
        .find(|(_, points)| is_covered(points))
        .map(|(at, _)| *at);
    let files = format!(
        "{} files with {} bytes match the lengths and checksums in their manifests",
        proof.files, proof.bytes
    );
    let contents = match until.map(|until| until.as_millis_f64() / 1e3) {
        Some(seconds) => format!("the backup contains all writes acknowledged up to {seconds:.3} s"),
        None => "it is unknown which writes of this run the backup contains".to_owned(),
    };
    (until, format!("{files}; {contents}"))
}

fn describe_writers(backup: &Backup, status: &BackupProgress) -> String {
    let describe = |node: &String| match status.by_writer.get(node).map(|share| &share.state) {
        None => format!("{node} did not answer"),
        Some(state) => format!("{node} is {state:?}").to_lowercase(),
    };
    let all: Vec<String> = backup.writers.iter().map(describe).collect();
    all.join(", ")
}
