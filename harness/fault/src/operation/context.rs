//! What the successive controllers of one operation share, and how they record its events.

use std::{sync::Arc, time::Duration};

use firedrill_core::{
    base::{Nanos, RunClock},
    history::{Event, HarnessKind, MigrationChange, MigrationEnd, MigrationEvent, ProgressCounts},
    target::{NodeName, Observations},
};
use firedrill_system::ReplicaMove;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::checkpoint::CheckpointStore;
use crate::{evidence::Evidence, injector::FaultContext, nodes::Nodes};

/// Interval between polls. Together with the response time, it bounds the error of a phase's start time.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Interval between progress events within a phase.
pub(super) const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// One running operation. A controller's only input from an earlier one is the checkpoint.
#[derive(Clone)]
pub(super) struct Operation {
    pub(super) fault: FaultContext,
    pub(super) nodes: Nodes,
    pub(super) clock: RunClock,
    pub(super) checkpoints: Arc<CheckpointStore>,
    pub(super) progress: watch::Sender<ObservedProgress>,
    pub(super) abort: CancellationToken,
    /// The operation's timeout, and the resulting deadline.
    pub(super) timeout: Duration,
    pub(super) deadline: Nanos,
    /// Locked while a command to a node runs.
    pub(super) busy: Arc<tokio::sync::Mutex<()>>,
    /// If polling detects the end of this controller's current phase, the last poll at which it had not ended.
    pub(super) previous_poll: Option<Nanos>,
}

/// The progress of an operation at the last poll, which triggers its interrupt.
#[derive(Clone, Debug, Default)]
pub(super) struct ObservedProgress {
    /// Evidence that the operation was accepted or its first step was done.
    pub(super) began: Option<Evidence>,
    /// The phases entered so far, in order.
    pub(super) entered: Vec<String>,
    pub(super) done: ProgressCounts,
    /// Nodes that data moves from.
    pub(super) source: Vec<NodeName>,
    /// Nodes that data moves to.
    pub(super) target: Vec<NodeName>,
    /// The individual moves. Empty if the operation is itself a single move.
    pub(super) moves: Vec<ReplicaMove>,
    /// The leader of the group that coordinates the operation.
    pub(super) coordinator: Option<NodeName>,
}

/// How an operation ended.
#[derive(Clone, Debug)]
pub(super) struct OperationOutcome {
    pub(super) end: MigrationEnd,
    /// When the end was observed (`at`), and the last time the operation was known not to have ended (`since`).
    pub(super) at: Nanos,
    pub(super) since: Nanos,
    pub(super) operation: Option<u64>,
    pub(super) done: ProgressCounts,
    pub(super) text: String,
}

impl Operation {
    pub(super) fn new(fault: &FaultContext, timeout: Duration) -> Self {
        let checkpoints = CheckpointStore::new(fault.shared.journal.clone(), fault.id().to_owned());
        Self {
            fault: fault.clone(),
            nodes: fault.nodes().clone(),
            clock: fault.clock(),
            checkpoints: Arc::new(checkpoints),
            progress: watch::Sender::default(),
            abort: CancellationToken::default(),
            timeout,
            deadline: fault.clock().now().plus(timeout),
            busy: Arc::default(),
            previous_poll: None,
        }
    }

    /// Polls the nodes until `find` succeeds, and notes the last poll at which it did not. Returns its error at the
    /// deadline.
    pub(super) async fn poll<T, E>(&mut self, find: impl Fn(&Observations) -> Result<T, E>) -> Result<T, E> {
        self.previous_poll = Some(self.clock.now());
        loop {
            let requested_at = self.clock.now();
            let error = match find(&self.nodes.observe().await) {
                Ok(found) => return Ok(found),
                Err(error) => error,
            };
            self.previous_poll = Some(requested_at);
            if self.clock.now() >= self.deadline {
                return Err(error);
            }
            self.clock.sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns an end that is observed now.
    pub(super) fn outcome(&self, end: MigrationEnd, done: ProgressCounts, text: String) -> OperationOutcome {
        let at = self.clock.now();
        OperationOutcome {
            end,
            at,
            since: self.previous_poll.unwrap_or(at),
            operation: None,
            done,
            text,
        }
    }

    /// Publishes the evidence that the operation has begun, unless there is some already.
    pub(super) fn mark_began(&self, evidence: Evidence) {
        self.progress
            .send_modify(|it| it.began = it.began.take().or(Some(evidence)));
    }

    /// Records a change that happened after `since` and was observed at `at`.
    pub(super) fn record(&self, (at, since): (Nanos, Nanos), operation: Option<u64>, change: MigrationChange) {
        let fault = &self.fault.state.event;
        self.nodes.recorder.record(Event::Migration(MigrationEvent {
            at,
            since,
            id: fault.id.clone(),
            kind: fault.kind.clone(),
            system: fault.system.clone(),
            operation,
            change,
        }));
    }

    /// Records a change that the harness makes now.
    pub(super) fn record_now(&self, change: MigrationChange) {
        let at = self.clock.now();
        self.record((at, at), None, change);
    }

    /// Enters `phase` now. The time is exact, unless the previous phase ended on a polled condition.
    pub(super) fn enter_now(&mut self, phase: &str, done: ProgressCounts) {
        let at = self.clock.now();
        let since = self.previous_poll.take().unwrap_or(at);
        self.enter(phase, (at, since), done);
    }

    /// Records and publishes the start of a phase that the harness drives.
    pub(super) fn enter(&self, phase: &str, when: (Nanos, Nanos), done: ProgressCounts) {
        let name = phase.to_owned();
        self.record(when, None, MigrationChange::Entered { phase: name, done });
        self.progress.send_modify(|progress| {
            progress.entered.push(phase.to_owned());
            progress.done = done;
        });
    }

    /// Marks the run inconclusive because it did not exercise what the scenario intended.
    pub(super) fn mark_inconclusive(&self, text: String) {
        self.nodes.note(HarnessKind::NotTriggered, text);
    }

    /// Adds a warning to the run's summary, because the system does not show the operation's effect.
    pub(super) fn warn_unconfirmed(&self, text: &str) {
        self.nodes
            .note(HarnessKind::Unconfirmed, format!("{}: {text}", self.fault.id()));
    }
}
