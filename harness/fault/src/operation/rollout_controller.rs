//! The rollout controller, in which the harness acts as the operator.
//!
//! It restarts one node at a time ([`node_restart`](super::node_restart)) and runs a health gate after each batch. Each
//! step is checkpointed first. A replacement controller repeats that step, which is safe because starting and stopping
//! a node are idempotent.

use std::time::Duration;

use firedrill_core::{
    history::{MigrationEnd, ProgressCounts},
    target::NodeName,
};

use super::{
    checkpoint::Checkpoint,
    context::{Operation, OperationOutcome},
    error::{CheckpointError, OperationError, RolloutError},
    health_gate,
    rollout::OnFailure,
    state::{RolloutCheckpoint, RolloutFailure},
};

/// Drives one rollout.
pub(super) struct RolloutController {
    pub(super) op: Operation,
    pub(super) state: RolloutCheckpoint,
}

impl RolloutController {
    /// Runs the rollout until it completes, stops or is rolled back.
    ///
    /// # Errors
    /// Fails if a checkpoint cannot be written.
    pub(super) async fn run(mut self) -> Result<OperationOutcome, OperationError> {
        if self.state.failure.is_none() {
            let abort = self.op.abort.clone();
            // `forward` is safe to cancel: a running node command completes, and the next one waits for it.
            let result = tokio::select! {
                biased;
                () = abort.cancelled() => {
                    // An abort always rolls back, whatever `on_failure` is.
                    self.state.rollout.on_failure = OnFailure::Rollback;
                    Err(RolloutError::Aborted)
                }
                result = self.forward() => result?,
            };
            match result {
                Ok(()) => {
                    let outcome = self.completed();
                    self.finish_tracking(true).await;
                    return Ok(outcome);
                }
                Err(why) => self.mark_failed(why.to_string()).await?,
            }
        }
        let failure = self.state.failure.clone().map(|it| it.why).unwrap_or_default();
        let (end, text) = match self.state.rollout.on_failure {
            OnFailure::Stop => (MigrationEnd::Stopped, failure),
            OnFailure::Rollback => {
                self.roll_back().await?;
                let (summary, lost) = (self.summary(), Vec::from_iter(self.state.lost.values().cloned()));
                match lost.join("; ").as_str() {
                    "" => (MigrationEnd::Aborted, format!("{failure}; rolled back, {summary}")),
                    why => (
                        MigrationEnd::Stopped,
                        format!("{failure}; rollback failed: {why}; {summary}"),
                    ),
                }
            }
        };
        // Take the end time now, without waiting for the system's tracking to finish.
        let outcome = self.outcome(end, text);
        self.finish_tracking(end == MigrationEnd::Aborted).await;
        Ok(outcome)
    }

    /// Runs all batches and health gates. The inner error is the reason why the rollout failed.
    async fn forward(&mut self) -> Result<Result<(), RolloutError>, OperationError> {
        let steps = self.state.rollout.steps.clone();
        if self.state.operation.is_none() && self.state.restart.is_none() && self.state.done.is_empty() {
            self.start_tracking(steps.clone(), false).await?;
        }
        for (number, step) in steps.iter().enumerate() {
            for node in step {
                if self.state.done.contains(node) {
                    continue;
                }
                self.pause_between_nodes().await;
                if self.op.clock.now() >= self.op.deadline {
                    return Ok(Err(RolloutError::TimedOut {
                        node: node.clone(),
                        timeout: self.op.timeout,
                    }));
                }
                if let Err(failure) = self.restart(node, self.op.deadline).await? {
                    return Ok(Err(failure));
                }
                self.state.done.push(node.clone());
                self.state.restart = None;
                self.save().await?;
                let done = self.amounts();
                self.op.progress.send_modify(|progress| progress.done = done);
            }
            if number < self.state.gates {
                continue;
            }
            if let Some(health) = self.state.rollout.gate.clone() {
                self.enter(&format!("gate {}", number + 1));
                let Some(stats) = self.op.fault.shared.stats.get().cloned() else {
                    return Ok(Err(RolloutError::NoWorkload));
                };
                if let Err(source) =
                    health_gate::wait_until_healthy(&health, &stats, self.op.clock, self.op.deadline).await
                {
                    return Ok(Err(RolloutError::HealthGate {
                        batch: number + 1,
                        source,
                    }));
                }
            }
            self.state.gates = number + 1;
            self.save().await?;
        }
        Ok(Ok(()))
    }

    /// Applies the throttle's pause. Skipped before the first node and when resuming a restart in progress.
    async fn pause_between_nodes(&mut self) {
        let pause = Duration::from_millis(self.state.rollout.pause_ms);
        if pause.is_zero() || self.state.done.is_empty() || self.state.restart.is_some() {
            return;
        }
        self.enter("pause");
        let until = self.op.clock.now().plus(pause).min(self.op.deadline);
        self.op.clock.sleep_until(until).await;
    }

    /// Marks the rollout as failed, so that no further node is rolled forward.
    async fn mark_failed(&mut self, why: String) -> Result<(), OperationError> {
        let until = self.op.clock.now().plus(self.op.timeout);
        self.state.failure = Some(RolloutFailure { why, until });
        if let Some(restart) = &mut self.state.restart {
            // The node may be running the new release, so a rollback must stop it again.
            restart.ended = false;
        }
        self.save().await?;
        if self.state.rollout.on_failure == OnFailure::Rollback {
            self.cancel_forward_tracking().await;
        }
        Ok(())
    }

    /// Rolls back all touched nodes in reverse order, continuing past nodes that fail.
    async fn roll_back(&mut self) -> Result<(), OperationError> {
        let until = self
            .state
            .failure
            .as_ref()
            .map_or(self.op.deadline, |failure| failure.until);
        let touched: Vec<NodeName> = self.state.touched().into_iter().rev().collect();
        let begins = self.state.operation.is_none() && self.state.back.is_empty() && self.state.lost.is_empty();
        if begins && !touched.is_empty() {
            self.start_tracking(vec![touched.clone()], true).await?;
        }
        for node in &touched {
            if self.state.back.contains(node) || self.state.lost.contains_key(node) {
                continue;
            }
            let result = if self.op.clock.now() >= until {
                Err(RolloutError::RollbackTimedOut {
                    node: node.clone(),
                    timeout: self.op.timeout,
                })
            } else {
                self.enter(&format!("back {node}"));
                self.restart(node, until).await?
            };
            match result {
                Ok(()) => self.state.back.push(node.clone()),
                Err(why) => drop(self.state.lost.insert(node.clone(), why.to_string())),
            }
            self.state.restart = None;
            self.save().await?;
        }
        Ok(())
    }

    pub(super) async fn save(&self) -> Result<(), CheckpointError> {
        self.op
            .checkpoints
            .write(&Checkpoint::Rollout(Box::new(self.state.clone())))
            .await
    }

    pub(super) fn enter(&mut self, phase: &str) {
        self.op.enter_now(phase, self.amounts());
    }

    fn amounts(&self) -> ProgressCounts {
        ProgressCounts {
            items: self.state.done.len() as u64,
            items_total: self.state.rollout.nodes() as u64,
            bytes: 0,
        }
    }

    fn summary(&self) -> String {
        let describe = |node: &NodeName| {
            if self.state.lost.contains_key(node) {
                return format!("{node} is in an unknown state");
            }
            let back = self.state.back.contains(node);
            let release = self.state.rollout.release(node, back);
            match (release, self.state.reported.get(node).filter(|it| !it.is_empty())) {
                (None, _) => node.clone(),
                (Some(release), Some(reported)) if release == reported => format!("{node} reports release {release}"),
                (Some(release), Some(reported)) => format!("{node} runs release {release} and reports {reported}"),
                (Some(release), None) => format!("{node} was started on release {release} and reports no version"),
            }
        };
        let touched = self.state.touched();
        let descriptions: Vec<String> = touched.iter().map(describe).collect();
        let tracking = self.state.operation.map(|number| format!(" (operation {number})"));
        format!(
            "{} of {} nodes restarted{}: {}",
            descriptions.len(),
            self.state.rollout.nodes(),
            tracking.unwrap_or_default(),
            descriptions.join(", ")
        )
    }

    /// Returns the outcome after all nodes have restarted and all gates have passed.
    fn completed(&self) -> OperationOutcome {
        let summary = self.summary();
        let at = self.op.clock.now();
        // If nothing has marked the start yet, use the current time.
        self.op
            .mark_began((at, "all nodes had already been restarted".to_owned()).into());
        if at > self.op.deadline {
            let text = format!("the rollout finished, but not within {:?}: {summary}", self.op.timeout);
            return self.outcome(MigrationEnd::Unknown, text);
        }
        self.outcome(MigrationEnd::Completed, summary)
    }

    fn outcome(&self, end: MigrationEnd, text: String) -> OperationOutcome {
        self.op.outcome(end, self.amounts(), text)
    }
}
