//! Records the events of one operation in the history.

use firedrill_core::{
    base::{Nanos, RunClock},
    history::{
        Event, FaultChange, FaultEvent, HarnessEvent, HarnessKind, MigrationChange, MigrationEvent, ProgressCounts,
        Recorder,
    },
};
use tokio::sync::watch;

use super::{interrupt::interrupt_id, progress::ObservedProgress};

/// Records the events of one operation.
#[derive(Clone)]
pub(super) struct OperationRecorder {
    pub(super) recorder: Recorder,
    pub(super) clock: RunClock,
    pub(super) id: String,
    pub(super) kind: &'static str,
    pub(super) system: String,
}

impl OperationRecorder {
    /// Records a change that happened after `since` and was observed at `at`.
    pub(super) fn record(&self, (at, since): (Nanos, Nanos), operation: Option<u64>, change: MigrationChange) {
        self.recorder.record(Event::Migration(MigrationEvent {
            at,
            since,
            id: self.id.clone(),
            kind: self.kind.to_owned(),
            system: self.system.clone(),
            operation,
            change,
        }));
    }

    /// Records the start of a phase that the harness drives, and publishes it in `progress`.
    pub(super) fn enter(
        &self,
        progress: &watch::Sender<ObservedProgress>,
        phase: &str,
        when: (Nanos, Nanos),
        done: ProgressCounts,
    ) {
        let change = MigrationChange::Entered {
            phase: phase.to_owned(),
            done,
        };
        self.record(when, None, change);
        progress.send_modify(|progress| {
            progress.entered.push(phase.to_owned());
            progress.done = done;
        });
    }

    /// Records an event for an interrupt that does not go through the fault engine.
    pub(super) fn record_interrupt(&self, (kind, target): (&str, &str), change: FaultChange) {
        self.recorder.record(Event::Fault(FaultEvent {
            at: self.clock.now(),
            id: interrupt_id(&self.id),
            kind: kind.to_owned(),
            system: self.system.clone(),
            targets: vec![target.to_owned()],
            shards: Vec::new(),
            resolved: None,
            change,
        }));
    }

    /// Marks the run inconclusive because it did not exercise what the scenario intended.
    pub(super) fn mark_inconclusive(&self, text: String) {
        self.note(HarnessKind::NotTriggered, text);
    }

    /// Adds a warning to the run's summary, because the system does not show the operation's effect.
    pub(super) fn warn_unconfirmed(&self, text: &str) {
        self.note(HarnessKind::Unconfirmed, format!("{}: {text}", self.id));
    }

    fn note(&self, kind: HarnessKind, text: String) {
        let at = self.clock.now();
        self.recorder.record(Event::Harness(HarnessEvent { at, kind, text }));
    }
}
