//! Measures the service levels that the scenario's budgets name, over the whole load or during single faults.
//!
//! For example, `send.p99 < 50ms` needs the latencies of all sends, and `send[fault:every].success >= 99%` needs the successes and
//! failures between each fault's effect and its heal.
//!
//! An operation that a long stall of the harness delayed might have had the other outcome, and the intervals allow for that.

use std::{ops::Range, time::Duration};

use firedrill_core::{
    base::{
        LookupMap, Nanos,
        expr::{Expr, Metric, Scope},
        millis,
    },
    history::{Class, OVERLOADED_ERROR},
    plan::RecordedPlan,
};

use super::{
    Measurement, Quantiles,
    recovery::{ALL_CLIENTS, LateSends, RUN, StoredSample, load_window},
};
use crate::window::{History, LogicalOp, Slices, SystemView};

/// Returns the quantile of a latency percentile, in thousandths. Failed operations count as infinitely slow.
const fn per_mille(metric: Metric) -> Option<usize> {
    match metric {
        Metric::P50 => Some(500),
        Metric::P90 => Some(900),
        Metric::P99 => Some(990),
        Metric::P999 => Some(999),
        _ => None,
    }
}

/// What one budget has seen in a slice of time. Only the fields that its metric needs are filled.
#[derive(Default)]
struct Sums {
    all: Counts,
    users: LookupMap<u64, Counts>,
    latencies: Quantiles,
    /// The same latencies less the harness's lag, which is not the system's doing.
    without_lag: Quantiles,
}

#[derive(Clone, Copy, Default)]
struct Counts {
    all: usize,
    ok: usize,
    /// The successes and the failures that might have had the other outcome without a stall of the harness.
    doubtful_ok: usize,
    doubtful_failed: usize,
}

impl Counts {
    const fn add(&mut self, other: Self) {
        (self.all, self.ok) = (self.all + other.all, self.ok + other.ok);
        self.doubtful_ok += other.doubtful_ok;
        self.doubtful_failed += other.doubtful_failed;
    }

    /// Returns the number of successes, and its lower and upper limit.
    const fn successes(self) -> [usize; 3] {
        [self.ok, self.ok - self.doubtful_ok, self.ok + self.doubtful_failed]
    }
}

/// The measurements for one budget on one system.
pub(crate) struct ServiceLevel {
    budget: String,
    metric: Metric,
    class: Class,
    /// `None` stands for all clients.
    group: Option<String>,
    is_by_fault: bool,
    has_samples: bool,
    late: LateSends,
    slices: Slices<Sums>,
}

impl ServiceLevel {
    fn selects(&self, system: &SystemView, class: Class, session: u64) -> bool {
        let is_member = |group| system.session_groups.get(&session).is_some_and(|it| it.contains(group));
        class.is(self.class) && self.group.as_ref().is_none_or(is_member)
    }

    fn slice_at(&mut self, history: &History, scheduled: Nanos) -> &mut Sums {
        let cuts = if self.is_by_fault { &history.changes[..] } else { &[] };
        self.slices.at(cuts, scheduled, |_| Sums::default())
    }

    fn add(&mut self, history: &History, system: &SystemView, sample: &StoredSample, normal_lag: Duration) {
        self.has_samples = true;
        let effects = history.faults_affecting(system).filter_map(|it| it.effective);
        let is_doubtful = self
            .late
            .is_late((sample.intended, sample.first_left), normal_lag, effects)
            || (sample.is_timeout && sample.lag > normal_lag);
        let counts = Counts {
            all: 1,
            ok: sample.ok.into(),
            doubtful_ok: (is_doubtful && sample.ok).into(),
            doubtful_failed: (is_doubtful && !sample.ok).into(),
        };
        match self.metric {
            Metric::Success => self.slice_at(history, sample.intended).all.add(counts),
            Metric::UsersWithinSlo if !sample.probe => {
                self.slice_at(history, sample.intended)
                    .users
                    .entry(sample.session)
                    .or_default()
                    .add(counts);
            }
            metric if per_mille(metric).is_some() => {
                let sums = self.slice_at(history, sample.intended);
                sums.all.add(counts);
                if sample.ok {
                    sums.latencies.add(sample.latency());
                    sums.without_lag.add(sample.latency().saturating_sub(sample.lag));
                }
            }
            _ => {}
        }
    }

    /// Returns the metric over the operations that were scheduled during `period`. It is unresolved if there were none.
    pub(crate) fn measure(&self, period: Range<Nanos>) -> Measurement {
        let mut sum = Sums::default();
        for slice in self.slices.during(period) {
            sum.all.add(slice.all);
            slice
                .users
                .iter()
                .for_each(|(user, counts)| sum.users.entry(*user).or_default().add(*counts));
            sum.latencies.merge(&slice.latencies);
            sum.without_lag.merge(&slice.without_lag);
        }
        match self.metric {
            Metric::Success => ratio(sum.all.successes(), sum.all.all),
            Metric::UsersWithinSlo => {
                let served = |limit: usize| {
                    let is_served = |it: &&Counts| (it.all - it.successes()[limit]) * 1000 <= it.all;
                    sum.users.values().filter(is_served).count()
                };
                ratio([0, 1, 2].map(served), sum.users.len())
            }
            metric if per_mille(metric).is_some() && sum.all.all > 0 => {
                let rank = (sum.all.all * per_mille(metric).unwrap_or_default())
                    .div_ceil(1000)
                    .max(1)
                    - 1;
                let at_rank = |latencies: &mut Quantiles, rank| match latencies.at_rank(rank) {
                    Some((_, high)) => Measurement::millis(millis(high), 0.0),
                    None => Measurement::Never,
                };
                let lowest = sum.without_lag.at_rank(rank.saturating_sub(sum.all.doubtful_failed));
                match (at_rank(&mut sum.latencies, rank), lowest) {
                    (_, None) => Measurement::Never,
                    (Measurement::Never, _) => Measurement::Unresolved,
                    (seen, Some((low, _))) => seen
                        .including(millis(low))
                        .up_to(at_rank(&mut sum.latencies, rank + sum.all.doubtful_ok)),
                }
            }
            Metric::RefusedP99 => sum
                .latencies
                .percentile(99)
                .map_or(Measurement::Unresolved, |(low, high)| {
                    Measurement::interval(millis(high), millis(high.saturating_sub(low)), 0.0)
                }),
            _ => Measurement::Unresolved,
        }
    }
}

/// Returns `part / whole`, rounded down to millionths. `parts` are that part, and its lower and upper limit.
#[expect(clippy::cast_precision_loss, reason = "counts of operations are far below 2^52")]
fn ratio(parts: [usize; 3], whole: usize) -> Measurement {
    let [value, low, high] = parts.map(|part| (part as f64 / whole as f64 * 1e6).floor() / 1e6);
    match whole {
        0 => Measurement::Unresolved,
        _ => Measurement::Value {
            value,
            below: value - low,
            above: high - value,
        },
    }
}

/// The service levels of one system.
pub(crate) struct ServiceLevels(Vec<ServiceLevel>);

impl ServiceLevels {
    pub(crate) fn new(plan: &RecordedPlan) -> Self {
        let level = |budget: &Expr| {
            Some(ServiceLevel {
                budget: budget.text.clone(),
                metric: (budget.metric.scope == Scope::Service).then_some(budget.metric.id)?,
                class: Class::named(&budget.class)?,
                group: Some(budget.group()).filter(|it| it != ALL_CLIENTS),
                is_by_fault: budget.fault() != RUN,
                has_samples: false,
                late: LateSends::default(),
                slices: Slices::default(),
            })
        };
        let expect = &plan.expect;
        Self(
            expect
                .recovery
                .iter()
                .chain(&expect.slo)
                .chain(&expect.operations)
                .filter_map(level)
                .collect(),
        )
    }

    /// Takes the next samples. A longer lag than `normal_lag` is a stall of the harness.
    pub(crate) fn add(
        &mut self,
        history: &History,
        system: &SystemView,
        samples: &[(Class, StoredSample)],
        normal_lag: Duration,
    ) {
        let load = load_window(history);
        for level in &mut self.0 {
            for (class, sample) in samples {
                if load.contains(&sample.intended) && level.selects(system, *class, sample.session) {
                    level.add(history, system, sample, normal_lag);
                }
            }
        }
    }

    /// Takes the next finished operations, for their attempts that were rejected while the load ran.
    pub(crate) fn add_refusals(&mut self, history: &History, system: &SystemView, operations: &[LogicalOp<'_>]) {
        for level in self.0.iter_mut().filter(|it| it.metric == Metric::RefusedP99) {
            for attempt in operations.iter().flat_map(|it| system.attempts_of(it)) {
                let is_refused =
                    attempt.error.as_deref() == Some(OVERLOADED_ERROR) && attempt.done < history.load_end();
                if is_refused && level.selects(system, attempt.class, attempt.session) {
                    level
                        .slice_at(history, attempt.intended)
                        .latencies
                        .add(attempt.done.since(attempt.sent));
                }
            }
        }
    }

    /// Returns the measurements for `budget`, or `None` if the system has no operations of its class and group.
    pub(crate) fn of(&self, budget: &Expr) -> Option<&ServiceLevel> {
        self.0.iter().find(|it| it.budget == budget.text && it.has_samples)
    }
}
