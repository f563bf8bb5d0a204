//! A workload's live statistics: the analysis's [`Snapshot`], plus what the history cannot show yet.
//!
//! An operation is recorded only when it ends. So one that was scheduled more than a second ago and has not ended counts as a
//! failure, with its latency so far. Otherwise a service that hangs would look healthy until its clients time out.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex},
    time::Duration,
};

use firedrill_core::{
    base::{Expr, Nanos, RunClock, expr::Metric, lock, millis},
    history::{Class, ClassSnapshot, Outcome, RECENT, Snapshot, Snapshots, p99_max_ms},
};

use crate::{ClassProgress, Progress, overdue::PendingDeliveries};

/// An older snapshot shows no recent operations, so that nothing relies on an analysis that has fallen behind.
const SNAPSHOT_AGE_MAX: Duration = Duration::from_secs(5);

/// What a workload's clients are still waiting for.
#[derive(Debug, Default)]
pub(crate) struct Unfinished {
    /// The number of operations in flight, by class and scheduled time. Bounded by the workload's in-flight limit.
    operations: BTreeMap<(Class, Nanos), usize>,
    /// Empty unless the workload has a consumer.
    pub(crate) deliveries: PendingDeliveries,
    /// The deliveries for which sessions have stopped waiting. They count as failures.
    pub(crate) timed_out: ClassSnapshot,
    /// `None` until the run's analysis is known.
    snapshots: Option<Snapshots>,
}

impl Unfinished {
    /// Counts an operation scheduled at `intended` as in flight until [`Unfinished::close`].
    pub(crate) fn open(&mut self, class: Class, intended: Nanos) {
        *self.operations.entry((class, intended)).or_default() += 1;
    }

    /// Stops counting an operation passed to [`Unfinished::open`], whatever its outcome.
    pub(crate) fn close(&mut self, class: Class, intended: Nanos) {
        if let Some(count @ 2..) = self.operations.remove(&(class, intended)) {
            self.operations.insert((class, intended), count - 1);
        }
    }

    /// Returns the age of each operation that was scheduled more than a second before `now`.
    fn hanging(&self, now: Nanos) -> BTreeMap<Class, Vec<Duration>> {
        let mut ages = BTreeMap::<Class, Vec<Duration>>::new();
        for (&(class, intended), &count) in self.operations.iter().filter(|((_, at), _)| now.since(*at) > RECENT) {
            ages.entry(class)
                .or_default()
                .extend(std::iter::repeat_n(now.since(intended), count));
        }
        ages
    }
}

/// Reads a workload's live statistics. It is cheap to clone and may outlive the workload.
#[derive(Clone)]
pub struct WorkloadStats {
    system: String,
    unfinished: Arc<Mutex<Unfinished>>,
    clock: RunClock,
}

impl WorkloadStats {
    pub(crate) fn new(system: &str, unfinished: Arc<Mutex<Unfinished>>, clock: RunClock) -> Self {
        Self {
            system: system.to_owned(),
            unfinished,
            clock,
        }
    }

    /// Makes the workload's statistics follow the `snapshots` of the run's analysis. Until then, they have no ended operations.
    pub fn follow(&self, snapshots: Snapshots) {
        lock(&self.unfinished).snapshots = Some(snapshots);
    }

    /// Returns the current per-class statistics and the generator's lag. Pending deliveries are not included.
    #[must_use]
    pub fn progress(&self) -> Progress {
        let (now, mut unfinished) = (self.clock.now(), lock(&self.unfinished));
        let snapshot: Arc<Snapshot> = unfinished
            .snapshots
            .as_ref()
            .map(|it| it.borrow().clone())
            .unwrap_or_default();
        let (mut waiting, overdue) = (unfinished.hanging(now), unfinished.deliveries.overdue(now));
        unfinished.timed_out.recent.retain(|(at, _)| now.since(*at) <= RECENT);
        let timed_out = unfinished.timed_out.clone();
        // Sorting latencies under the lock would delay the load.
        drop(unfinished);

        let mut load = snapshot.systems.get(&self.system).cloned().unwrap_or_default();
        if now.since(snapshot.at) > SNAPSHOT_AGE_MAX {
            load.classes.values_mut().for_each(|it| it.recent.clear());
        }
        if !overdue.is_empty() || !timed_out.totals.is_empty() {
            waiting.entry(Class::Deliver).or_default().extend(&overdue);
            let deliveries = load.classes.entry(Class::Deliver).or_default();
            deliveries.recent.extend(timed_out.recent);
            deliveries.totals.extend(timed_out.totals);
        }
        for class in waiting.keys() {
            load.classes.entry(*class).or_default();
        }
        let classes = load.classes.into_iter().map(|(class, ended)| {
            let overdue = if class == Class::Deliver {
                overdue.len() as u64
            } else {
                0
            };
            (
                class,
                ClassProgress {
                    overdue,
                    ..summarize(&ended, waiting.remove(&class).unwrap_or_default())
                },
            )
        });
        Progress {
            age: now.since(snapshot.at),
            lag_p99_ms: load.lag_p99_ms,
            classes: classes.collect(),
            ..Progress::default()
        }
    }

    /// Returns the age at which a delivery is overdue, or `None` if the baseline had no deliveries.
    #[must_use]
    pub fn delivery_limit(&self) -> Option<Duration> {
        lock(&self.unfinished).deliveries.limit.map(|(_, limit)| limit)
    }

    /// Ends the steady phase, whose statistics are `steady`. From now on, a delivery is overdue after a second, or after the p99
    /// that `conditions` or the steady phase allow if that is longer.
    pub fn end_baseline(&self, steady: &Progress, conditions: &[Expr]) {
        let is_limit = |it: &&Expr| it.is_about(Class::Deliver) && it.metric.id == Metric::P99;
        let required = conditions.iter().filter(is_limit).map(|it| it.value).reduce(f64::min);
        let usual = steady.classes.get(&Class::Deliver).and_then(|it| it.steady_p99_ms);
        lock(&self.unfinished).deliveries.limit = usual.map(|usual| {
            let limit = Duration::from_secs_f64(required.unwrap_or(p99_max_ms(usual)) / 1e3);
            (self.clock.now(), limit.max(RECENT))
        });
    }
}

/// Returns the statistics of a class, given the ages of its operations that are `waiting` for too long.
#[expect(clippy::cast_precision_loss, reason = "counts are far below 2^52")]
fn summarize(ended: &ClassSnapshot, waiting: Vec<Duration>) -> ClassProgress {
    let (all, hanging, mut took) = (ended.recent.len() + waiting.len(), waiting.len(), waiting);
    took.extend(ended.recent.iter().filter_map(|(_, latency)| *latency));
    // The nearest rank, as in the analysis.
    let [p50_ms, p99_ms] = [50, 99].map(|percent| {
        let rank = (took.len() * percent).div_ceil(100).checked_sub(1)?;
        Some(millis(*took.select_nth_unstable(rank).1))
    });
    let total = |outcome| ended.totals.get(&outcome).copied().unwrap_or(0);
    ClassProgress {
        ok: total(Outcome::Ok),
        failed: total(Outcome::Failed),
        unknown: total(Outcome::Unknown),
        shed: total(Outcome::Shed),
        recent: ended.recent.len() as u64,
        overdue: 0,
        success: (all > 0).then(|| (took.len() - hanging) as f64 / all as f64),
        p50_ms,
        p99_ms,
        steady_p99_ms: ended.steady_p99_ms,
    }
}

impl fmt::Debug for WorkloadStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WorkloadStats")
    }
}

#[cfg(any(test, feature = "testing"))]
impl WorkloadStats {
    /// Creates statistics that a test feeds manually.
    pub fn for_test(clock: RunClock) -> Self {
        Self::new("main", Arc::default(), clock)
    }

    /// Records an operation that ends now with zero latency.
    pub fn record_outcome(&self, class: Class, outcome: Outcome) {
        let now = self.clock.now();
        self.change_snapshot(|load| load.classes.entry(class).or_default().add(outcome, now, now));
    }

    /// Records an operation that starts now and never ends.
    pub fn record_hanging(&self, class: Class) {
        self.change_snapshot(|_| {});
        lock(&self.unfinished).open(class, self.clock.now());
    }

    fn change_snapshot(&self, change: impl FnOnce(&mut firedrill_core::history::LoadSnapshot)) {
        let latest = lock(&self.unfinished).snapshots.take();
        let mut snapshot = latest.map(|it| Snapshot::clone(&it.borrow())).unwrap_or_default();
        change(snapshot.systems.entry(self.system.clone()).or_default());
        snapshot.advance(self.clock.now());
        self.follow(tokio::sync::watch::channel(snapshot.into()).1);
    }

    /// Analyzes the events of `recorder` so far, as the analysis of a run does twenty times a second.
    #[cfg(test)]
    pub(crate) fn analyze(&self, recorder: &firedrill_core::history::Recorder) {
        let recorded = recorder.recorded();
        let mut analyzer = firedrill_analysis::verdict::Analyzer::live(recorded.header);
        recorded.events.iter().for_each(|event| analyzer.observe(event));
        self.follow(tokio::sync::watch::channel(analyzer.snapshot(self.clock.now()).into()).1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn hanging_operations_count_as_slow_failures() {
        let clock = RunClock::start_virtual();
        let stats = WorkloadStats::for_test(clock);
        let sends = || stats.progress().classes.get(&Class::Send).copied().unwrap_or_default();
        (0..30).for_each(|_| stats.record_hanging(Class::Send));
        clock.sleep(RECENT).await;
        assert_eq!(sends().success, None, "none was scheduled more than a second ago");
        clock.sleep(RECENT).await;
        (0..90).for_each(|_| stats.record_outcome(Class::Send, Outcome::Ok));
        assert_eq!((sends().recent, sends().success), (90, Some(0.75)));
        assert_eq!((sends().p50_ms, sends().p99_ms), (Some(0.0), Some(2000.0)));
        (0..20).for_each(|_| lock(&stats.unfinished).close(Class::Send, Nanos(0)));
        assert_eq!(sends().success, Some(0.9));
    }

    #[tokio::test(start_paused = true)]
    async fn success_ratio_counts_every_outcome_until_the_snapshot_is_too_old() {
        let clock = RunClock::start_virtual();
        let stats = WorkloadStats::for_test(clock);
        for (outcome, count) in [
            (Outcome::Ok, 6),
            (Outcome::Failed, 1),
            (Outcome::Unknown, 1),
            (Outcome::Shed, 2),
        ] {
            (0..count).for_each(|_| stats.record_outcome(Class::Put, outcome));
        }
        let puts = || stats.progress().classes[&Class::Put];
        assert_eq!(puts().success, Some(0.6));
        clock.sleep(SNAPSHOT_AGE_MAX * 2).await;
        assert_eq!((puts().success, puts().ok, puts().shed), (None, 6, 2));
    }
}
