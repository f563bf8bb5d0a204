//! The analysis as one fold over the events. `run` and `check` share it, so they always agree.
//!
//! ```text
//! let mut analyzer = Analyzer::new(header);
//! events.iter().for_each(|event| analyzer.observe(event));
//! let analysis = analyzer.finish(None, |each| Ok(events.iter().for_each(each)))?;
//! ```

use std::{convert::Infallible, ops::ControlFlow, path::Path};

use firedrill_core::{
    base::Nanos,
    history::{Event, FILE_NAME, Header, HistoryError, Reader, Snapshot, read_each},
};

use super::{cross_check::Answers, decide::decide, run_analysis::RunAnalysis};
use crate::{
    checks::{self, Checks, Violated},
    metrics::{MetricsFold, recent::RecentLoad, recovery::Row},
    window::{History, HistoryBuilder, Input, SystemView},
};

/// Analyzes the history in a run directory.
///
/// # Errors
/// Fails if the history cannot be read.
pub fn analyze(dir: &Path) -> Result<RunAnalysis, HistoryError> {
    let path = dir.join(FILE_NAME);
    let reader = Reader::open(&path)?;
    let mut analyzer = Analyzer::new(reader.header().clone());
    let ControlFlow::Continue(torn) = reader.try_for_each(&mut |event| {
        analyzer.observe(event);
        ControlFlow::<Infallible>::Continue(())
    })?;
    analyzer.finish(torn.as_deref(), |each| read_each(&path, each).map(drop))
}

/// Analyzes events in any order. `torn` describes where their file was truncated, if it was.
#[must_use]
pub fn analyze_events(header: Header, mut events: Vec<Event>, torn: Option<&str>) -> RunAnalysis {
    events.sort_by_key(Event::at);
    let replay = |each: &mut dyn FnMut(&Event)| {
        events.iter().for_each(each);
        Ok::<_, Infallible>(())
    };
    let mut analyzer = Analyzer::new(header);
    events.iter().for_each(|event| analyzer.observe(event));
    let Ok(analysis) = analyzer.finish(torn, replay);
    analysis
}

/// Everything that follows the window.
struct Observers {
    checks: Checks,
    metrics: MetricsFold,
    answers: Answers,
}

impl Observers {
    fn observe(&mut self, history: &History, system: &SystemView, inputs: &[Input<'_>]) {
        self.checks.observe(history, system, inputs);
        self.metrics.observe(history, system, inputs);
        if let [Input::Operations(operations)] = inputs {
            self.answers.add(history, system, operations);
        }
    }
}

/// The recovery metrics of a run in progress.
#[derive(Debug)]
pub struct RecoverySoFar<'a> {
    /// The history so far.
    pub history: &'a History,
    /// The rows over all clients.
    pub rows: Vec<Row>,
    /// The number of operations and samples that went into the rows, to which the time for computing them is proportional.
    pub work: usize,
}

/// The analysis of a run, fed with its events in the order recorded: while it runs, or from its history file.
pub struct Analyzer {
    header: Header,
    pub(super) builder: HistoryBuilder,
    observers: Observers,
    /// Only a run in progress has snapshots.
    recent: Option<RecentLoad>,
}

impl Analyzer {
    /// Starts the analysis, with the checks that the plan lists and the mandatory ones.
    #[must_use]
    pub fn new(header: Header) -> Self {
        Self::with_window(header, HistoryBuilder::new)
    }

    /// Makes the analysis call `pause` about every millisecond while it works through many operations. A run uses that to leave
    /// the processor to its nodes.
    pub fn pause_with(&mut self, pause: fn()) {
        self.builder.set_pause(Some(pause));
    }

    /// Like [`Analyzer::new`], for a run in progress. Its caller must take a [`Analyzer::snapshot`] regularly.
    #[must_use]
    pub fn live(header: Header) -> Self {
        Self {
            recent: Some(RecentLoad::default()),
            ..Self::new(header)
        }
    }

    pub(super) fn with_window(header: Header, window: fn(Header) -> HistoryBuilder) -> Self {
        let wanted = &header.plan.expect.checks;
        let checkers = checks::all().iter().copied();
        let checkers = checkers.filter(|it| wanted.includes(it.name()) || it.policy().mandatory);
        let (checks, mut builder) = (Checks::new(checkers.collect()), window(header.clone()));
        builder.digests_writes = checks.accept_digests();
        Self {
            observers: Observers {
                checks,
                metrics: MetricsFold::default(),
                answers: Answers::default(),
            },
            builder,
            header,
            recent: None,
        }
    }

    /// Adds the next event. Checkers see most events half a second later, in the events' own time.
    pub fn observe(&mut self, event: &Event) {
        self.builder.add(event, &mut |history, system, inputs| {
            self.observers.observe(history, system, inputs)
        });
        if let Some(recent) = &mut self.recent {
            recent.observe(self.builder.history(), event);
        }
    }

    /// Returns the last second of the load, given the events that were recorded before `now`. It is empty unless the analyzer is
    /// [live](Analyzer::live).
    pub fn snapshot(&mut self, now: Nanos) -> Snapshot {
        self.recent.as_mut().map(|it| it.snapshot(now)).unwrap_or_default()
    }

    /// Returns the violations since the last call, see [`Checks::take_violations`].
    pub fn take_violations(&mut self) -> Vec<Violated> {
        self.observers.checks.take_violations()
    }

    /// Returns the recovery metrics as the final analysis would compute them if the load had ended at `until`, or else now.
    pub fn recovery_so_far(&mut self, until: Option<Nanos>) -> RecoverySoFar<'_> {
        let mut preview = match self.builder.must_start_over(until) {
            true => MetricsFold::default().preview(),
            false => self.observers.metrics.preview(),
        };
        let history = self.builder.so_far(until, &mut |history, system, inputs| {
            preview.observe(history, system, inputs)
        });
        let (rows, work) = preview.finish(history);
        RecoverySoFar { history, rows, work }
    }

    /// Completes the checks and metrics, and decides the verdict. `torn` describes where the history's file was truncated, if
    /// it was.
    ///
    /// `replay` must pass all events to its argument once more. It is called only if an event came too late for the fold, such
    /// as an operation that a client reported long after its timeout, or if a result needs what the fold has forgotten, such as a
    /// write that the final read lacks.
    ///
    /// # Errors
    /// Fails if `replay` does.
    pub fn finish<E>(
        mut self,
        torn: Option<&str>,
        replay: impl FnOnce(&mut dyn FnMut(&Event)) -> Result<(), E>,
    ) -> Result<RunAnalysis, E> {
        let mut again = Self::with_window(self.header.clone(), HistoryBuilder::holding);
        let first = (!self.builder.is_outdated()).then(move || self.conclude(torn));
        if let Some(analysis) = first.filter(|it| !it.history.has_missed_events()) {
            return Ok(analysis);
        }
        replay(&mut |event| again.observe(event))?;
        Ok(again.conclude(torn))
    }

    pub(super) fn conclude(self, torn: Option<&str>) -> RunAnalysis {
        let Self {
            builder, mut observers, ..
        } = self;
        let history = builder.finish(&mut |history, system, inputs| observers.observe(history, system, inputs));
        let metrics = observers.metrics.finish(&history);
        decide(history, observers.checks, metrics, &observers.answers, torn)
    }
}
