//! The event feed of a run: replays past events, then follows new ones.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc};

use firedrill_analysis::{checks::Verdict, verdict::RunResult};
use firedrill_core::{
    base::{Nanos, boxed},
    history::{
        self, Event, FaultChange, FaultEvent, HarnessKind, MigrationChange, MigrationEvent, PhaseEvent, ProgressCounts,
        Recorder, Violation,
    },
};
use firedrill_workload::Progress;
use tokio::sync::{mpsc, watch};

/// Events buffered for a slow watcher. A full buffer blocks the feed, but not the run.
const BUFFER: usize = 256;

/// An event delivered to a watcher.
#[derive(Clone, Debug)]
pub enum LiveEvent {
    /// The run entered a phase.
    Phase(PhaseEvent),
    /// A fault changed state.
    Fault(FaultEvent),
    /// An admin operation changed state.
    Operation(OperationUpdate),
    /// A check is violated. Sent once per check and system, for the checks that need not wait for the end of the run.
    Violation(Violation),
    /// Workload progress. A slow watcher skips older updates.
    Progress(Tick),
    /// A message from the harness.
    Note {
        /// Time of the message.
        at: Nanos,
        /// The message.
        text: String,
        /// Whether it is a warning rather than information.
        warning: bool,
    },
    /// Traces or metrics did not reach the collector.
    TelemetryWarning(Nanos, String),
    /// The run ended. This is the last event.
    RunOutcome(RunOutcome),
}

/// A change in an admin operation, with the operation's state at that time.
#[derive(Clone, Debug, PartialEq)]
pub struct OperationUpdate {
    /// The change.
    pub event: MigrationEvent,
    /// The current or last phase.
    pub phase: String,
    /// Total progress.
    pub done: ProgressCounts,
}

/// A snapshot of workload progress.
#[derive(Clone, Debug, Default)]
pub struct Tick {
    /// Time of the snapshot.
    pub at: Nanos,
    /// Progress of all systems combined.
    pub progress: Progress,
    /// Number of active faults.
    pub faults_active: u32,
    /// When the last step is planned to end. `None` before the steps begin, and in a run without a timeline.
    pub steps_end: Option<Nanos>,
}

/// The outcome of a run.
#[derive(Clone, Debug, Default)]
pub struct RunOutcome {
    /// Time at which the run ended.
    pub at: Nanos,
    /// The verdict. `None` if the run was not analyzed.
    pub verdict: Option<Verdict>,
    /// The exit code that `firedrill run` reports.
    pub exit_code: i32,
    /// Why the run did not pass.
    pub reasons: Vec<String>,
    /// The human-readable summary. Empty if the run was not analyzed.
    pub summary: String,
    /// The summary with terminal colours.
    pub summary_coloured: String,
    /// The checks, budgets and metrics, as in `run.json`. `None` if the run was not analyzed.
    pub results: Option<Arc<RunResult>>,
    /// Whether the run was asked to stop.
    pub interrupted: bool,
    /// Why traces or metrics did not reach the collector. It has no effect on the verdict.
    pub telemetry_warning: Option<String>,
}

/// The observable state of a run.
#[derive(Clone, Debug)]
pub struct Feed {
    /// The run directory.
    pub dir: PathBuf,
    /// The history recorder. `None` before recording starts and after analysis, when the history is in the run
    /// directory.
    pub recorder: watch::Receiver<Option<Recorder>>,
    /// The latest progress snapshot.
    pub progress: watch::Receiver<Tick>,
    /// Set once, when the run ends.
    pub ended: watch::Receiver<Option<RunOutcome>>,
}

impl Feed {
    /// Streams the run's events from its start to its end. Apart from progress, every call yields the same events.
    #[must_use]
    pub fn follow(self) -> mpsc::Receiver<LiveEvent> {
        let (events, receiver) = mpsc::channel(BUFFER);
        tokio::spawn(boxed(async move {
            // An error means that the watcher disconnected.
            let _ = self.run(&events).await;
        }));
        receiver
    }

    #[expect(clippy::result_large_err, reason = "it returns once")]
    async fn run(mut self, events: &mpsc::Sender<LiveEvent>) -> Result<(), mpsc::error::SendError<LiveEvent>> {
        if let Some(recorder) = self.recorder().await {
            let mut history = recorder.follow_timeline();
            let mut mapper = EventMapper::default();
            let mut ticking = true;
            loop {
                tokio::select! {
                    biased;
                    batch = history.next() => {
                        let Some(batch) = batch else { break };
                        for event in batch.iter().filter_map(|event| mapper.convert(event)) {
                            events.send(event).await?;
                        }
                    }
                    changed = self.progress.changed(), if ticking => {
                        ticking = changed.is_ok();
                        let tick = self.progress.borrow_and_update().clone();
                        events.send(LiveEvent::Progress(tick)).await?;
                    }
                }
            }
        } else {
            for event in self.read_from_disk().await {
                events.send(event).await?;
            }
        }
        let ended = self.outcome().await;
        if let Some(text) = ended.telemetry_warning.clone() {
            events.send(LiveEvent::TelemetryWarning(ended.at, text)).await?;
        }
        events.send(LiveEvent::RunOutcome(ended)).await
    }

    /// Waits for the run to end.
    pub async fn outcome(&self) -> RunOutcome {
        let mut ended = self.ended.clone();
        let ended = ended.wait_for(Option::is_some).await.ok().and_then(|it| it.clone());
        ended.unwrap_or_else(|| RunOutcome {
            exit_code: 1,
            reasons: vec!["the controller ended before the run did".to_owned()],
            ..RunOutcome::default()
        })
    }

    /// Reads the events of a finished run from its directory. Returns none if it has no history file.
    async fn read_from_disk(&self) -> Vec<LiveEvent> {
        let path = self.dir.join(history::FILE_NAME);
        let read = tokio::task::spawn_blocking(move || {
            if !path.exists() {
                return Ok(Vec::new());
            }
            let (mut mapper, mut events) = (EventMapper::default(), Vec::new());
            let read = history::read_each(&path, &mut |event| events.extend(mapper.convert(event)));
            read.map(|_| events).map_err(|error| error.to_string())
        });
        let read = read.await.unwrap_or_else(|error| Err(error.to_string()));
        read.unwrap_or_else(|error: String| {
            vec![LiveEvent::Note {
                at: Nanos(0),
                text: format!("failed to replay the run's events: {error}"),
                warning: true,
            }]
        })
    }

    /// Waits for the recorder. Returns `None` if the run ended without one or was already analyzed.
    async fn recorder(&mut self) -> Option<Recorder> {
        tokio::select! {
            biased;
            recorder = self.recorder.wait_for(Option::is_some) => recorder.ok().and_then(|recorder| recorder.clone()),
            _ = self.ended.wait_for(Option::is_some) => None,
        }
    }
}

/// Converts history events to live events. Tracks each operation's phase and progress, which not every change carries.
#[derive(Default)]
struct EventMapper {
    /// Keyed by system and operation ID.
    operations: BTreeMap<(String, String), (String, ProgressCounts)>,
}

impl EventMapper {
    fn convert(&mut self, event: &Event) -> Option<LiveEvent> {
        match event {
            Event::Phase(event) => Some(LiveEvent::Phase(event.clone())),
            Event::Fault(event) => {
                // Reports date a fault at its effect, not at its confirmation.
                let at = match event.change {
                    FaultChange::Installed { effective, .. } => effective,
                    FaultChange::Healed { healed, .. } => healed,
                    _ => event.at,
                };
                Some(LiveEvent::Fault(FaultEvent { at, ..event.clone() }))
            }
            Event::Migration(event) => Some(LiveEvent::Operation(self.operation_update(event))),
            Event::Violation(violation) => Some(LiveEvent::Violation(violation.clone())),
            Event::Harness(event) => Some(LiveEvent::Note {
                at: event.at,
                text: event.text.clone(),
                warning: event.kind != HarnessKind::Note,
            }),
            _ => None,
        }
    }

    fn operation_update(&mut self, event: &MigrationEvent) -> OperationUpdate {
        let known = self.operations.entry((event.system.clone(), event.id.clone()));
        let (phase, done) = known.or_default();
        match &event.change {
            MigrationChange::Entered { phase: new, done: now } => {
                phase.clone_from(new);
                *done = *now;
            }
            MigrationChange::Advanced { done: now } | MigrationChange::Ended { done: now, .. } => *done = *now,
            _ => {}
        }
        OperationUpdate {
            event: event.clone(),
            phase: phase.clone(),
            done: *done,
        }
    }
}

/// Returns the name and a description of a change in an admin operation.
#[must_use]
pub fn describe_operation_change(change: &MigrationChange) -> (&'static str, String) {
    match change {
        MigrationChange::Entered { .. } => ("entered", String::new()),
        MigrationChange::Advanced { .. } => ("advanced", String::new()),
        MigrationChange::Moved {
            group, from, to, phase, ..
        } => ("moved", format!("{group} from {from} to {to}: {phase}")),
        MigrationChange::Membership { node, member: true } => ("noted", format!("{node} is joining")),
        MigrationChange::Membership { node, member: false } => ("noted", format!("{node} is leaving")),
        MigrationChange::Covers { until } => (
            "noted",
            format!("covers writes acknowledged by {:.3} s", until.as_millis_f64() / 1e3),
        ),
        MigrationChange::BeginsFrom { backup } => ("noted", format!("restoring from {backup}")),
        MigrationChange::TakenOver { .. } => ("taken_over", "resumed by another controller".to_owned()),
        MigrationChange::Ended { how, reason, .. } => ("ended", format!("{}: {reason}", how.as_str())),
    }
}

/// Returns the name of a fault's state change and its evidence or reason.
#[must_use]
pub fn describe_fault_change(change: &FaultChange) -> (&'static str, &str) {
    match change {
        FaultChange::Requested => ("requested", ""),
        FaultChange::Installed { evidence, .. } => ("installed", evidence),
        FaultChange::Skipped { reason } => ("skipped", reason),
        FaultChange::Indeterminate { reason } => ("indeterminate", reason),
        FaultChange::HealRequested => ("heal_requested", ""),
        FaultChange::Healed { evidence, .. } => ("healed", evidence),
        FaultChange::HealFailed { reason } => ("heal_failed", reason),
    }
}

#[cfg(test)]
mod tests {
    use firedrill_core::history::MigrationEnd;

    use super::*;

    #[test]
    fn operation_updates_carry_phase_and_progress() {
        let amounts = |items| ProgressCounts {
            items,
            items_total: 9,
            bytes: items * 100,
        };
        let event = |id: &str, change| {
            Event::Migration(MigrationEvent {
                at: Nanos(2),
                since: Nanos(1),
                id: id.to_owned(),
                kind: "split_shard".to_owned(),
                system: "main".to_owned(),
                operation: Some(4),
                change,
            })
        };
        let entered = |id: &str, phase: &str, items| {
            let (phase, done) = (phase.to_owned(), amounts(items));
            event(id, MigrationChange::Entered { phase, done })
        };
        let mut mapper = EventMapper::default();
        let mut convert = |event: Event| match mapper.convert(&event) {
            Some(LiveEvent::Operation(it)) => {
                let (change, text) = describe_operation_change(&it.event.change);
                (change, it.phase, it.done.items, text)
            }
            other => panic!("{other:?}"),
        };
        let plain = |change, phase: &str, items| (change, phase.to_owned(), items, String::new());
        assert_eq!(convert(entered("1-a", "copy", 1)), plain("entered", "copy", 1));
        assert_eq!(convert(entered("2-b", "stop n1", 0)), plain("entered", "stop n1", 0));
        let further = MigrationChange::Advanced { done: amounts(5) };
        assert_eq!(convert(event("1-a", further)), plain("advanced", "copy", 5));
        let moved = MigrationChange::Moved {
            number: 8,
            group: "shard:3".to_owned(),
            from: "n1".to_owned(),
            to: "n2".to_owned(),
            phase: "done".to_owned(),
        };
        let (_, phase, items, text) = convert(event("1-a", moved));
        assert_eq!((&*phase, items, &*text), ("copy", 5, "shard:3 from n1 to n2: done"));
        let ended = MigrationChange::Ended {
            how: MigrationEnd::Completed,
            done: amounts(9),
            reason: "n3 says so".to_owned(),
        };
        assert_eq!(
            convert(event("1-a", ended)),
            ("ended", "copy".to_owned(), 9, "completed: n3 says so".to_owned())
        );
    }
}
