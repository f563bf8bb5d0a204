//! Decides whether the host was overloaded, and which exceeded budgets that or the generator's lag may explain.
//!
//! Only load from outside the run counts. An overload never excuses a safety violation. It voids a run that passes only if it
//! may have [raised the baseline](super::baseline).

use std::{collections::BTreeMap, ops::Range, time::Duration};

use firedrill_core::{
    base::{
        Nanos,
        expr::{EVERY_FAULT, Expr, Metric, Scope, Unit},
        millis,
    },
    history::{Class, HostSample, Phase},
};

use crate::{
    metrics::{
        load::LoadSummary,
        recovery::{BLIP_MAX, RUN, SystemRecovery},
    },
    verdict::budget::{BudgetResult, BudgetVerdict, Measured, evaluate_budgets},
    window::{
        History,
        host::{cpu_delay_ms, delay_ms, length_ms, overloaded_ms, slow_disk_ms, steal},
    },
};

/// A run that moves this many bytes per second may have slowed the disk itself.
const OWN_DISK_RATE_MAX: f64 = 8_000_000.0;
/// A thread that waits for this share of the time cannot keep up, so queues may grow for as long as that lasts.
const STARVED_MIN: f64 = 0.75;
/// The smallest tolerance of a comparison of times.
const NOTICEABLE_MS: f64 = 250.0;
/// Metrics that are at least as long as any time without a success during a fault.
const OUTAGE_METRICS: [Metric; 3] = [Metric::Downtime, Metric::WorstGap, Metric::TimeToRecover];

/// The intervals of a run in which the host was overloaded.
#[derive(Clone, Debug)]
pub(crate) struct Overload {
    intervals: Vec<Interval>,
    /// The length of all sampled intervals.
    sampled_ms: f64,
    /// For how long some task waited for a processor while other programs kept the host busy.
    contended_ms: f64,
    /// What was measured, as a sentence.
    pub(crate) cause: String,
    /// False once [`Self::widen`] has shown that it changed no recovery time by [`NOTICEABLE_MS`] or more.
    pub(super) is_noticeable: bool,
}

#[derive(Clone, Debug)]
struct Interval {
    during: Range<Nanos>,
    /// By how much the host may have delayed the run in it.
    lost_ms: f64,
    /// For how much of it the host was overloaded. After a burst, that is less than its length.
    overloaded_ms: f64,
}

impl Interval {
    fn length_ms(&self) -> f64 {
        millis(self.during.end.since(self.during.start))
    }

    fn is_starved(&self) -> bool {
        self.lost_ms >= self.length_ms() * STARVED_MIN
    }
}

#[expect(clippy::cast_precision_loss, reason = "counts are far below 2^52")]
fn mean(values: impl Iterator<Item = f64>) -> Option<f64> {
    let (sum, count) = values.fold((0.0, 0_usize), |(sum, count), it| (sum + it, count + 1));
    (count > 0).then(|| sum / count as f64)
}

impl Overload {
    /// Returns the overload in the measured part of the run, or in all of it if the steady phase never began.
    #[expect(clippy::cast_precision_loss, reason = "byte counts are far below 2^52")]
    pub(crate) fn of(history: &History) -> Option<Self> {
        let from = history.phases.start(Phase::Steady).unwrap_or_default();
        let samples = history.host.iter();
        let samples = samples.filter(|it| it.at > from.max(it.from) && it.from < history.tear_down());
        let sampled_ms: f64 = samples.clone().map(length_ms).sum();
        let own_rate = samples.clone().map(|it| it.own_disk_bytes as f64).sum::<f64>() / (sampled_ms / 1e3);
        let disk = |it: &HostSample| slow_disk_ms(it).filter(|_| own_rate < OWN_DISK_RATE_MAX);
        let interval = |it: &HostSample| {
            Some(Interval {
                during: it.from..it.at,
                lost_ms: delay_ms(it, disk(it))?,
                overloaded_ms: overloaded_ms(it, disk(it)),
            })
        };
        let intervals: Vec<Interval> = samples.clone().filter_map(interval).collect();
        let busy = samples.clone().filter(|it| cpu_delay_ms(it).is_some());
        let contended_ms = busy
            .clone()
            .filter_map(|it| Some(it.cpu_pressure? * length_ms(it)))
            .sum();
        let pressure = mean(busy.clone().filter_map(|it| it.cpu_pressure));
        let pressure = pressure.map_or_else(String::new, |it| format!(" (CPU pressure {:.0} %)", it * 100.0));
        let processors = samples.clone().next()?.processors;
        let causes = [
            mean(busy.filter_map(|it| it.other_processors))
                .map(|it| format!("other programs used {it:.1} of {processors} processors{pressure}")),
            mean(samples.clone().filter_map(steal)).map(|it| format!("steal time was {:.0} %", it * 100.0)),
            mean(samples.filter_map(disk)).map(|it| format!("disk latency was {it:.0} ms")),
        ];
        let cause = format!(
            "the host was overloaded for {:.1} of {:.1} s: {}",
            intervals.iter().map(|it| it.overloaded_ms).sum::<f64>() / 1e3,
            sampled_ms / 1e3,
            Vec::from_iter(causes.into_iter().flatten()).join(", ")
        );
        (!intervals.is_empty()).then_some(Self {
            intervals,
            sampled_ms,
            contended_ms,
            cause,
            is_noticeable: true,
        })
    }

    fn length_ms(&self) -> f64 {
        self.intervals.iter().map(Interval::length_ms).sum()
    }

    /// Returns the most that the host delayed the run `during` this time.
    fn lost_ms(&self, during: &Range<Nanos>) -> f64 {
        let later = &self.intervals[self.intervals.partition_point(|it| it.during.end <= during.start)..];
        let overlapping = later.iter().take_while(|it| it.during.start < during.end);
        overlapping.map(|it| it.lost_ms).sum()
    }

    /// Returns whether the overload was more than a moment of the run.
    pub(crate) fn is_sustained(&self) -> bool {
        self.is_more_than_a_moment(self.intervals.iter().map(|it| it.overloaded_ms).sum())
    }

    fn is_more_than_a_moment(&self, overloaded_ms: f64) -> bool {
        overloaded_ms >= (self.sampled_ms / 10.0).min(5000.0) || self.delay_ms(0.0) >= 1000.0
    }

    fn starved_share(&self) -> f64 {
        let starved = self.intervals.iter().filter(|it| it.is_starved());
        starved.map(Interval::length_ms).sum::<f64>() / self.sampled_ms
    }

    /// Returns whether the run lost so much time that the system may never have had a chance to recover.
    pub(crate) fn is_severe(&self) -> bool {
        self.intervals.iter().map(|it| it.lost_ms).sum::<f64>() >= self.sampled_ms / 2.0
    }

    /// Returns whether a node may have lacked the processor time to start. The harness only waits then, so it loses little time itself.
    pub(super) fn may_starve_a_start(&self) -> bool {
        self.contended_ms >= self.sampled_ms * STARVED_MIN
    }

    /// Returns the most that the host may have added to a time that was measured as `span_ms`.
    fn delay_ms(&self, span_ms: f64) -> f64 {
        let (mut longest, mut lost, mut first) = (0.0_f64, 0.0, 0);
        for interval in &self.intervals {
            lost += interval.lost_ms;
            while millis(interval.during.start.since(self.intervals[first].during.end)) > span_ms {
                lost -= self.intervals[first].lost_ms;
                first += 1;
            }
            longest = longest.max(lost);
        }
        let continues = |a: &Interval, b: &Interval| a.is_starved() && b.is_starved() && a.during.end == b.during.start;
        let stretches = self.intervals.chunk_by(continues);
        let stretches = stretches.map(|stretch| stretch.iter().map(|it| it.lost_ms).sum());
        stretches.fold(longest, f64::max)
    }

    /// Returns the longest time without a success during a selected fault, less what the host took of that very time.
    fn outage_floor_ms(&self, recovery: &BTreeMap<String, SystemRecovery>, expr: &Expr) -> f64 {
        let Some(class) = Class::named(&expr.class).filter(|_| OUTAGE_METRICS.contains(&expr.metric.id)) else {
            return 0.0;
        };
        let systems = recovery
            .iter()
            .filter(|(name, _)| expr.system().is_none_or(|wanted| wanted == *name));
        let silences = systems.filter_map(|(_, it)| it.silences.get(&class)).flatten();
        let selected = silences.filter(|(fault, _)| [RUN, EVERY_FAULT, fault].contains(&expr.fault()));
        let floors = selected.map(|(_, gap)| millis(gap.end.since(gap.start)) - self.lost_ms(gap));
        floors.fold(0.0, f64::max)
    }

    /// Returns whether the host was overloaded during an outage of the budget's class. Such an outage may be only the host's
    /// delay, and yet count as a relapse long after the fault.
    fn meets_an_outage(&self, recovery: &BTreeMap<String, SystemRecovery>, expr: &Expr) -> bool {
        let classes = recovery.values().flat_map(|it| &it.downtime);
        let mut outages = classes
            .filter(|(class, _)| expr.is_about(**class))
            .flat_map(|(_, it)| it);
        outages.any(|it| {
            it.to
                .is_some_and(|to| self.lost_ms(&(it.from..to.plus(BLIP_MAX))) > 0.0)
        })
    }

    /// Returns whether the host's delays can account for the whole excess of a budget.
    fn explains(&self, expr: &Expr, budget: &BudgetResult) -> bool {
        match (expr.metric.unit, budget.actual.low()) {
            // As with `lost-acked`, a slow host does not excuse a proven loss.
            _ if expr.metric.id == Metric::Lost => false,
            (Unit::Millis, Some(low)) => expr.holds((low - self.delay_ms(low)).max(0.0)),
            (Unit::Ratio, Some(_)) => is_within(expr, budget, self.starved_share()),
            _ => self.is_severe(),
        }
    }

    /// Makes the exceeded budgets inconclusive that the host may have broken. Returns whether there were any.
    pub(super) fn excuse(
        &self,
        measured: Measured<'_>,
        recovery: &BTreeMap<String, SystemRecovery>,
        budgets: &mut [BudgetResult],
    ) -> bool {
        // The intervals of these metrics already allow for a backlog that the host may have caused.
        let is_about_backlog = |it: Expr| matches!(it.metric.id, Metric::Drained | Metric::TimeToFullRecovery);
        let was_widened = |it: &&BudgetResult| {
            let below = it.actual.value().zip(it.actual.low()).map(|(value, low)| value - low);
            it.verdict == BudgetVerdict::Unknown && below >= Some(NOTICEABLE_MS)
        };
        let mut any = budgets
            .iter()
            .filter(was_widened)
            .any(|it| it.expr.parse().is_ok_and(is_about_backlog));
        let mut relaxed = None;
        for (index, expr, budget) in exceeded(budgets) {
            let floor = self.outage_floor_ms(recovery, &expr);
            if floor > 0.0 && !expr.holds(floor) {
                continue;
            }
            // Slow answers count as an outage, so a small delay can prolong one for as long as the overload lasts.
            let may_be_prolonged = expr.metric.unit == Unit::Millis
                && budget.actual.low().map_or_else(
                    || self.is_more_than_a_moment(self.length_ms()),
                    |low| expr.holds((low - self.length_ms()).max(0.0)),
                );
            let may_be_slowness =
                expr.metric.scope == Scope::Recovery && (may_be_prolonged || self.meets_an_outage(recovery, &expr));
            let mut is_slowness = || {
                let relaxed =
                    &relaxed.get_or_insert_with(|| evaluate_budgets(measured, &self.relaxed(measured)))[index];
                relaxed.verdict != BudgetVerdict::Fail || self.explains(&expr, relaxed)
            };
            if self.explains(&expr, budget) || (may_be_slowness && is_slowness()) {
                make_inconclusive(budget, "the overloaded host");
                any = true;
            }
        }
        any
    }

    /// Returns the recovery metrics with baselines that allow for the host's delay of a single operation.
    fn relaxed(&self, measured: Measured<'_>) -> BTreeMap<String, SystemRecovery> {
        let margin = Duration::try_from_secs_f64(self.delay_ms(0.0) / 1e3).unwrap_or_default();
        measured.metrics.recovery(measured.history, margin)
    }

    /// Widens the intervals of the recovery times by the outages that may only be the host's slowness, and notes whether the
    /// host may have changed any of those times noticeably.
    pub(super) fn widen(&mut self, measured: Measured<'_>, recovery: &mut BTreeMap<String, SystemRecovery>) {
        let (relaxed, mut changes_ms) = (self.relaxed(measured), Vec::new());
        // Both analyses have the same rows in the same order.
        for (own, relaxed) in recovery.values_mut().zip(relaxed.values()) {
            for (own, relaxed) in own.rows.iter_mut().zip(&relaxed.rows) {
                let before = own.intervals_ms.clone();
                own.lower_limits_to(relaxed);
                let times = before.values().zip(own.intervals_ms.values());
                changes_ms.extend(times.map(|([low, high], [widened, _])| low - widened + self.delay_ms(*high)));
            }
        }
        self.is_noticeable = changes_ms
            .into_iter()
            .reduce(f64::max)
            .is_none_or(|ms| ms >= NOTICEABLE_MS);
    }
}

/// Makes the budgets inconclusive that are exceeded by less than the generator lagged, if it lagged beyond its limit.
pub(super) fn excuse_lag(measured: Measured<'_>, load: &LoadSummary, budgets: &mut [BudgetResult]) {
    let limit = millis(measured.history.plan().validity.lag_p99.get());
    for (_, expr, budget) in exceeded(budgets).filter(|_| load.lag_p99_ms > limit) {
        let margin = match expr.metric.unit {
            Unit::Millis => load.lag_p99_ms,
            // Late operations arrive in a burst, which the system may rightly refuse.
            Unit::Ratio => measured.metrics.load.late_share(),
            Unit::Count => 0.0,
        };
        if is_within(&expr, budget, margin) {
            make_inconclusive(budget, "the generator's lag");
        }
    }
}

pub(super) fn exceeded(budgets: &mut [BudgetResult]) -> impl Iterator<Item = (usize, Expr, &mut BudgetResult)> {
    let failed = budgets
        .iter_mut()
        .enumerate()
        .filter(|(_, it)| it.verdict == BudgetVerdict::Fail);
    failed.filter_map(|(index, it)| Some((index, it.expr.parse().ok()?, it)))
}

/// Returns whether the budget may hold if its measurement is wrong by `margin` more.
fn is_within(expr: &Expr, budget: &BudgetResult, margin: f64) -> bool {
    let ends = [
        budget.actual.low().map(|it| (it - margin).max(0.0)),
        budget.actual.high().map(|it| it + margin),
    ];
    ends.into_iter().flatten().any(|it| expr.holds(it))
}

fn make_inconclusive(budget: &mut BudgetResult, cause: &str) {
    budget.verdict = BudgetVerdict::Unknown;
    budget.why = format!("measured {}, which {cause} may have caused", budget.format_actual());
}
