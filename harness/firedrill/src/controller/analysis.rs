//! The analysis of a run in progress. It follows the recorder, publishes snapshots of the load, reports violations as they are
//! found, answers questions about recovery and gives the verdict.
//!
//! Only recorded events move its time forward. It therefore sees exactly what `firedrill check` sees in the file.

use std::{
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
    sync::{Arc, Mutex, OnceLock, Weak},
    time::Duration,
};

use firedrill_analysis::{
    metrics::recovery::{self, Row},
    verdict::{Analyzer, RunAnalysis},
};
use firedrill_core::{
    base::{Nanos, RunClock, lock, panic_message, virtual_time},
    history::{
        Event, HarnessEvent, HarnessKind, Header, Recorder, Snapshot, Snapshots, Subscription, Violation, read_each,
    },
};

use tokio::sync::watch;

use super::error::Halt;

/// How often new events are read. Waking for each event would slow the load generator.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The shortest pause between two computations of the recovery metrics.
const QUERY_PAUSE_MIN: Duration = Duration::from_millis(500);
/// The pause for each operation or sample that the last computation took: about ten times what it costs. A measured cost would keep a
/// simulation from repeating.
const QUERY_PAUSE_PER_ROW: Duration = Duration::from_micros(3);

/// The pause after each millisecond of a long computation.
const WORK_PAUSE: Duration = Duration::from_micros(700);

/// Why the analysis has no answer.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum AnalysisError {
    #[error("the analysis panicked: {0}")]
    Panicked(String),
    #[error("the analysis is not running")]
    NotRunning,
    #[error("the analysis failed to read the history again: {0}")]
    Unreadable(String),
}

/// A handle to the analysis of one run. Cheap to clone.
#[derive(Clone)]
pub(super) struct LiveAnalysis(Arc<Shared>);

struct Shared {
    recorder: Recorder,
    /// `None` before the start, after a panic and after the end.
    follower: Mutex<Option<Follower>>,
    // These are not in `follower`, whose lock can be held for seconds.
    first_violation: OnceLock<Violation>,
    panic: OnceLock<String>,
    snapshots: watch::Sender<Arc<Snapshot>>,
}

struct Follower {
    events: Subscription,
    analyzer: Analyzer,
    clock: RunClock,
}

impl Follower {
    fn catch_up(&mut self) {
        self.events.drain(|event| self.analyzer.observe(event));
    }
}

impl LiveAnalysis {
    pub(super) fn new(recorder: Recorder) -> Self {
        Self(Arc::new(Shared {
            recorder,
            follower: Mutex::default(),
            first_violation: OnceLock::new(),
            panic: OnceLock::new(),
            snapshots: watch::Sender::default(),
        }))
    }

    /// Returns the snapshots of the load. They are empty until the analysis starts.
    pub(super) fn snapshots(&self) -> Snapshots {
        self.0.snapshots.subscribe()
    }

    /// Follows the recorder from its first event, which it must still hold: on a thread of its own, or in a simulation
    /// as one of its tasks.
    pub(super) fn start(&self, header: Header, clock: RunClock) -> io::Result<()> {
        let mut analyzer = Analyzer::live(header);
        if !clock.is_virtual() {
            analyzer.pause_with(leave_processor_to_nodes);
        }
        *lock(&self.0.follower) = Some(Follower {
            events: self.0.recorder.subscribe(0),
            analyzer,
            clock,
        });
        let shared = Arc::downgrade(&self.0);
        let poll = move || Weak::upgrade(&shared).is_some_and(|shared| Self(shared).read(|_| ()).is_ok());
        if clock.is_virtual() {
            tokio::spawn(async move {
                while poll() {
                    clock.sleep(POLL_INTERVAL).await;
                }
            });
        } else {
            std::thread::Builder::new().name("analysis".to_owned()).spawn(move || {
                while poll() {
                    clock.block_until(clock.now().plus(POLL_INTERVAL));
                }
            })?;
        }
        Ok(())
    }

    /// Analyzes what was recorded so far, records any new violations, and then calls `read`. Blocks. A panic ends the
    /// analysis.
    pub(super) fn read<T>(&self, read: impl FnOnce(&mut Analyzer) -> T) -> Result<T, AnalysisError> {
        let mut slot = lock(&self.0.follower);
        let follower = slot.as_mut().ok_or_else(|| self.why_ended())?;
        let result = catch_unwind(AssertUnwindSafe(|| {
            let now = follower.clock.now();
            follower.catch_up();
            self.0.snapshots.send_replace(follower.analyzer.snapshot(now).into());
            for found in follower.analyzer.take_violations() {
                let violation = Violation {
                    at: found.at,
                    system: found.system,
                    check: found.check.to_owned(),
                    text: found.text,
                };
                self.0.recorder.record(Event::Violation(violation.clone()));
                self.0.first_violation.get_or_init(|| violation);
            }
            read(&mut follower.analyzer)
        }));
        result.map_err(|panic| {
            self.0.panic.get_or_init(|| panic_message(panic.as_ref()));
            // Otherwise the recorder would keep every further event for it.
            *slot = None;
            self.why_ended()
        })
    }

    fn why_ended(&self) -> AnalysisError {
        let panic = self.0.panic.get().cloned();
        panic.map_or(AnalysisError::NotRunning, AnalysisError::Panicked)
    }

    /// Fails if the analysis has panicked or, with `fail_fast`, has found a violation.
    pub(super) fn check(&self, fail_fast: bool) -> Result<(), Halt> {
        if self.0.panic.get().is_some() {
            return Err(self.why_ended().into());
        }
        match self.0.first_violation.get().filter(|_| fail_fast) {
            Some(violation) => Err(Halt::Violated(violation.check.clone())),
            None => Ok(()),
        }
    }

    /// Closes the history, whose file is `path`, and returns the final analysis. Blocks.
    pub(super) fn finish(&self, path: &Path) -> Result<RunAnalysis, AnalysisError> {
        // The last violations must be recorded before the history closes.
        let caught_up = self.read(|_| ());
        let unfinished = self.0.recorder.finish().err();
        caught_up?;
        let follower = lock(&self.0.follower).take();
        let mut follower = follower.ok_or_else(|| self.why_ended())?;
        follower.catch_up();
        let failure = unfinished.map(|error| {
            let last = self.0.recorder.timeline(0).pop();
            Event::Harness(HarnessEvent {
                at: last.map(|event| event.at()).unwrap_or_default(),
                kind: HarnessKind::Failure,
                text: format!(
                    "failed to finish the history file, so `firedrill check` will give a different result: {error}"
                ),
            })
        });
        failure.iter().for_each(|event| follower.analyzer.observe(event));
        let analysis = follower.analyzer.finish(None, |each| {
            read_each(path, each).map(|_| failure.iter().for_each(each))
        });
        analysis.map_err(|error| AnalysisError::Unreadable(error.to_string()))
    }
}

/// Asks the analysis, repeatedly, how the planned classes have recovered from one fault.
pub(super) struct RecoveryQuery {
    analysis: LiveAnalysis,
    clock: RunClock,
    fault: String,
    /// For how long a message may be on its way. The newest ones are left out, or they would count as undelivered.
    pub(super) in_transit: Option<Duration>,
    next: Nanos,
}

impl RecoveryQuery {
    /// `fault` is a fault's ID, or [`recovery::RUN`] for the whole run.
    pub(super) const fn new(
        analysis: LiveAnalysis,
        clock: RunClock,
        fault: String,
        in_transit: Option<Duration>,
    ) -> Self {
        Self {
            analysis,
            clock,
            fault,
            in_transit,
            next: Nanos(0),
        }
    }

    /// Returns whether the pause after the last call of [`RecoveryQuery::rows`] is over.
    pub(super) fn is_due(&self, now: Nanos) -> bool {
        now >= self.next
    }

    /// Returns the metrics over all clients, as the final analysis would if the load ended now.
    pub(super) async fn rows(&mut self) -> Result<Vec<Row>, AnalysisError> {
        let (analysis, fault) = (self.analysis.clone(), self.fault.clone());
        let until = self.in_transit.map(|time| self.clock.now().minus(time));
        let query = move |analyzer: &mut Analyzer| {
            let found = analyzer.recovery_so_far(until);
            (recovery::rows_of(found.history, &fault, found.rows), found.work)
        };
        let answer = virtual_time::blocking(move || analysis.read(query)).await;
        let (rows, size) = answer.map_err(|_| AnalysisError::NotRunning)??;
        self.next = self.clock.now().plus(query_pause(size));
        Ok(rows)
    }
}

/// Sleeps briefly. While the analysis keeps one processor busy, the kernel leaves a node waiting behind the real-time load generator
/// on another, whatever the priority of the analysis. At a high rate, that looks like an outage.
fn leave_processor_to_nodes() {
    let clock = RunClock::start();
    clock.block_until(clock.now().plus(WORK_PAUSE));
}

fn query_pause(rows: usize) -> Duration {
    QUERY_PAUSE_MIN.max(QUERY_PAUSE_PER_ROW * u32::try_from(rows).unwrap_or(u32::MAX))
}
