//! The last second of a run's load, as the analysis has read it from the history.
//!
//! The analysis publishes a [`Snapshot`] twenty times a second. The progress display, the steady gate, settling, the health gates,
//! the waits for recovery and the telemetry all read it.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use super::{Class, Outcome};
use crate::base::Nanos;

/// The length of the window for recent operations.
pub const RECENT: Duration = Duration::from_secs(1);

/// Receives the latest snapshot of a run.
pub type Snapshots = tokio::sync::watch::Receiver<Arc<Snapshot>>;

/// The load of all systems at one time.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    /// It includes the events that were recorded before this time.
    pub at: Nanos,
    /// By the name of the system.
    pub systems: BTreeMap<String, LoadSnapshot>,
}

/// The load of one system.
#[derive(Clone, Debug, Default)]
pub struct LoadSnapshot {
    /// Each class that has had traffic.
    pub classes: BTreeMap<Class, ClassSnapshot>,
    /// The 99th percentile of how late the first attempts so far were sent, in milliseconds.
    pub lag_p99_ms: f64,
}

/// The operations of one class. Each counts by its last attempt, and a refusal by an application rule counts as a success.
#[derive(Clone, Debug, Default)]
pub struct ClassSnapshot {
    /// The number of operations with each outcome, since the start of the run.
    pub totals: BTreeMap<Outcome, u64>,
    /// The deliveries to sessions that arrived after the load's timeout. They are not in `totals`, because the sessions have
    /// already counted them as failures.
    pub late: u64,
    /// When each recent operation ended, and its latency from the scheduled time if it succeeded.
    pub recent: Vec<(Nanos, Option<Duration>)>,
    /// The 99th percentile of the latencies in the steady phase so far, in milliseconds. `None` if nothing succeeded in it.
    pub steady_p99_ms: Option<f64>,
}

impl ClassSnapshot {
    /// Adds an operation that was scheduled for `intended` and ended at `done`.
    pub fn add(&mut self, outcome: Outcome, intended: Nanos, done: Nanos) {
        *self.totals.entry(outcome).or_default() += 1;
        self.recent
            .push((done, (outcome == Outcome::Ok).then(|| done.since(intended))));
    }
}

impl Snapshot {
    /// Moves the snapshot's time to `now`, and drops the operations that ended more than [`RECENT`] before that.
    pub fn advance(&mut self, now: Nanos) {
        self.at = now;
        for class in self.systems.values_mut().flat_map(|it| it.classes.values_mut()) {
            class.recent.retain(|(done, _)| *done >= now.minus(RECENT));
        }
    }
}
