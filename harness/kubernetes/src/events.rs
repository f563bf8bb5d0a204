//! What the backend writes to the run's history.

use std::sync::OnceLock;

use firedrill_core::{
    base::RunClock,
    history::{Event, HarnessEvent, HarnessKind, ProcessChange, ProcessEvent, Recorder},
};
use tokio::sync::broadcast;

/// Process events that a slow subscriber may lag behind.
const PROCESS_EVENTS: usize = 1024;

/// The events of one system.
pub(crate) struct Events {
    pub(crate) system: String,
    pub(crate) clock: RunClock,
    pub(crate) recorder: OnceLock<Recorder>,
    pub(crate) processes: broadcast::Sender<ProcessEvent>,
}

impl Events {
    pub(crate) fn new(system: String, clock: RunClock) -> Self {
        Self {
            system,
            clock,
            recorder: OnceLock::new(),
            processes: broadcast::Sender::new(PROCESS_EVENTS),
        }
    }

    pub(crate) fn record(&self, event: Event) {
        if let Some(recorder) = self.recorder.get() {
            recorder.record(event);
        }
    }

    pub(crate) fn note(&self, kind: HarnessKind, text: String) {
        let at = self.clock.now();
        self.record(Event::Harness(HarnessEvent { at, kind, text }));
    }

    /// Makes the run inconclusive, because a fault did not act as the scenario says.
    pub(crate) fn inconclusive(&self, text: String) {
        self.note(HarnessKind::NotTriggered, text);
    }

    pub(crate) fn process(&self, node: &str, pid: u32, change: ProcessChange) {
        // There is no subscriber after the teardown.
        let _ = self.processes.send(ProcessEvent {
            at: self.clock.now(),
            system: self.system.clone(),
            node: node.to_owned(),
            pid,
            change,
        });
    }
}
