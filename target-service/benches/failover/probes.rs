//! Reads the outcomes of the measured writes from the history.

use std::time::Duration;

use firedrill::{
    base::Nanos,
    history::{Class, Event, FaultChange, Outcome, Recorder},
};

/// Events read per batch.
const BATCH: usize = 4096;

/// A completed write, including all its attempts.
#[derive(Clone, Debug)]
pub(crate) struct Probe {
    /// Scheduled time of the first attempt.
    pub(crate) intended: Nanos,
    pub(crate) sent: Nanos,
    pub(crate) done: Nanos,
    /// Whether it was acknowledged.
    pub(crate) ok: bool,
    /// The node that answered.
    pub(crate) answered_by: Option<String>,
}

/// Incremental reader of the writes in the history.
pub(crate) struct Probes {
    recorder: Recorder,
    /// Whether to read the regular load's writes, which are retried, instead of probe writes.
    retried: bool,
    next: usize,
    completed: Vec<Probe>,
    /// How late each write without a retry was sent.
    lags: Vec<Duration>,
}

impl Probes {
    pub(crate) const fn new(recorder: Recorder, retried: bool) -> Self {
        Self {
            recorder,
            retried,
            next: 0,
            completed: Vec::new(),
            lags: Vec::new(),
        }
    }

    /// Reads new events and returns all completed writes that have not been discarded.
    pub(crate) fn all(&mut self) -> &[Probe] {
        loop {
            let events = self.recorder.slice(self.next, BATCH);
            self.next += events.len();
            for event in &events {
                if let Event::Op(op) = &**event
                    && matches!(op.class, Class::Send | Class::Put)
                    && op.probe != self.retried
                    && op.last
                {
                    self.lags.extend((op.attempt == 1).then(|| op.sent.since(op.intended)));
                    self.completed.push(Probe {
                        intended: op.intended,
                        sent: op.sent,
                        done: op.done,
                        ok: op.outcome == Outcome::Ok,
                        answered_by: op.answered_by.clone(),
                    });
                }
            }
            if events.is_empty() {
                return &self.completed;
            }
        }
    }

    /// Returns the 99th percentile of how late the writes were sent.
    pub(crate) fn lag_p99(&mut self) -> Duration {
        self.lags.sort_unstable();
        self.lags.get(self.lags.len() * 99 / 100).copied().unwrap_or_default()
    }

    /// Discards writes that completed before `at`.
    pub(crate) fn forget(&mut self, at: Nanos) {
        self.completed.retain(|probe| probe.done >= at);
    }

    /// Returns whether at least `count` writes completed in the `window` before `now` and all were acknowledged.
    pub(crate) fn is_healthy(&mut self, now: Nanos, window: Duration, count: u128) -> bool {
        let from = now.minus(window);
        let recent = || self.completed.iter().filter(|probe| probe.done >= from);
        recent().all(|probe| probe.ok) && recent().count() as u128 >= count
    }

    /// Returns the time at which fault `id` was requested.
    pub(crate) fn requested_at(&self, id: &str) -> Option<Nanos> {
        // Search backwards: the latest fault is near the end.
        let mut end = self.recorder.len();
        while end > 0 {
            let from = end.saturating_sub(BATCH);
            for event in self.recorder.slice(from, end - from).iter().rev() {
                if let Event::Fault(fault) = &**event
                    && fault.id == id
                    && fault.change == FaultChange::Requested
                {
                    return Some(fault.at);
                }
            }
            end = from;
        }
        None
    }
}

/// Returns the adjacent pair in the sorted `instants` that is furthest apart.
pub(crate) fn longest_gap(instants: &[Nanos]) -> (Nanos, Nanos) {
    let gaps = instants.array_windows().map(|&[from, to]| (from, to));
    gaps.max_by_key(|(from, to)| to.since(*from)).unwrap_or_default()
}
