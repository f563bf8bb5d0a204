//! A shared handle to a workload's live statistics.

use std::{
    fmt,
    sync::{Arc, Mutex},
    time::Duration,
};

use firedrill_core::{
    base::{Expr, RunClock, expr::Metric, lock},
    history::{Class, p99_max_ms},
};

use crate::{
    Progress,
    meter::{Meter, RECENT},
};

/// Reads a workload's live statistics. It is cheap to clone and may outlive the workload.
#[derive(Clone)]
pub struct WorkloadStats {
    meter: Arc<Mutex<Meter>>,
    clock: RunClock,
}

impl WorkloadStats {
    pub(crate) const fn new(meter: Arc<Mutex<Meter>>, clock: RunClock) -> Self {
        Self { meter, clock }
    }

    /// Returns the current per-class statistics and the generator's lag. Pending deliveries are not included.
    #[must_use]
    pub fn progress(&self) -> Progress {
        let (lag_p99_ms, recent) = {
            let mut meter = lock(&self.meter);
            (meter.lag_p99_ms(), meter.recent(self.clock.now()))
        };
        Progress {
            lag_p99_ms,
            classes: recent.summarize(),
            ..Progress::default()
        }
    }

    /// Returns the age at which a delivery is overdue, or `None` if the baseline had no deliveries.
    #[must_use]
    pub fn delivery_limit(&self) -> Option<Duration> {
        lock(&self.meter).deliveries.limit.map(|(_, limit)| limit)
    }

    /// Starts a baseline over the operations scheduled from now on.
    pub fn begin_baseline(&self) {
        lock(&self.meter).begin_baseline(self.clock.now());
    }

    /// Returns `now` with each class's p99 replaced by that since [`WorkloadStats::begin_baseline`]. The analysis uses
    /// the same window for its baseline; with a looser one, a run could end before it has recovered.
    ///
    /// From now on, a delivery is overdue after a second, or after the p99 that `conditions` or the baseline allow if that
    /// is longer.
    #[must_use]
    pub fn end_baseline(&self, mut now: Progress, conditions: &[Expr]) -> Progress {
        let mut meter = lock(&self.meter);
        let p99_ms = meter.end_baseline();
        let is_limit = |it: &&Expr| it.class == Class::Deliver.name() && it.metric.id == Metric::P99;
        let required = conditions.iter().filter(is_limit).map(|it| it.value).reduce(f64::min);
        meter.deliveries.limit = p99_ms.get(&Class::Deliver).map(|usual| {
            let limit = Duration::from_secs_f64(required.unwrap_or(p99_max_ms(*usual)) / 1e3);
            (self.clock.now(), limit.max(RECENT))
        });
        for (class, class_progress) in &mut now.classes {
            class_progress.p99_ms = p99_ms.get(class).copied();
        }
        now
    }
}

impl fmt::Debug for WorkloadStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WorkloadStats")
    }
}

#[cfg(feature = "testing")]
impl WorkloadStats {
    /// Creates statistics that a test feeds manually.
    pub fn for_test(clock: RunClock) -> Self {
        Self::new(Arc::default(), clock)
    }

    /// Records an operation that ends now with zero latency.
    pub fn record_outcome(&self, class: Class, outcome: firedrill_core::history::Outcome) {
        let now = self.clock.now();
        lock(&self.meter).ended(class, outcome, now, now);
    }

    /// Records an operation that starts now and never ends.
    pub fn record_hanging(&self, class: Class) {
        lock(&self.meter).opened(class, self.clock.now());
    }
}
