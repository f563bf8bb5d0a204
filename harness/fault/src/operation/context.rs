//! What the successive controllers of one operation share, and how they record its events.

use std::{sync::Arc, time::Duration};

use firedrill_core::{
    base::{Nanos, RunClock},
    history::{Event, HarnessKind, MigrationChange, MigrationEnd, MigrationEvent, ProgressCounts},
};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::{checkpoint::CheckpointStore, progress::ObservedProgress};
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
        }
    }

    /// Returns an end that is observed now. If polling found it, `since` is the last poll that did not.
    pub(super) fn outcome(
        &self,
        end: MigrationEnd,
        since: Option<Nanos>,
        done: ProgressCounts,
        text: String,
    ) -> OperationOutcome {
        let at = self.clock.now();
        OperationOutcome {
            end,
            at,
            since: since.unwrap_or(at),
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
