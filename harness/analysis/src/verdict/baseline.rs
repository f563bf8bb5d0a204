//! Withdraws the results that rest on a baseline which the steady phase could not establish.
//!
//! For example, a busy host raises the steady p99 from 2 ms to 80 ms, and so the derived latency limit from 22 ms to 240 ms. If
//! the host is then calm and a fault slows the service to 150 ms, no outage is measured. The run must not pass for that reason.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use firedrill_core::{
    base::{
        Nanos,
        expr::{Expr, Metric, Scope, Unit},
        millis,
    },
    history::{Class, Phase, p99_max, p99_max_ms},
};

use super::{
    budget::{BudgetResult, BudgetVerdict, Measured},
    host::{Overload, exceeded},
};
use crate::metrics::{
    Bucket,
    recovery::{Baseline, SUCCESS_MIN, SystemRecovery},
};

/// A limit is in doubt if the host may have raised it by more than this factor.
const RAISED_MAX: f64 = 1.5;

/// The time in which a class did worse than a calm host would have allowed, although no outage was measured.
pub(super) struct Hidden {
    system: String,
    class: Class,
    /// Whether only the usual backlog is in doubt, and not the baseline.
    is_backlog: bool,
    /// From the first fault to the last such operations.
    during: Range<Nanos>,
    /// Whether the load ended too soon after them to show a recovery.
    pub(super) is_open: bool,
}

impl Hidden {
    pub(super) fn describe(&self) -> String {
        format!(
            "the overloaded host may have raised the baseline of {} on {}, which would hide slow or failed operations up to \
             {:.1} s",
            self.class,
            self.system,
            self.during.end.as_millis_f64() / 1e3
        )
    }

    /// Makes the budgets inconclusive that were met, but might not be with a stricter baseline.
    pub(super) fn doubt(&self, budgets: &mut [BudgetResult]) {
        let span_ms = millis(self.during.end.since(self.during.start));
        let may_break = |expr: Expr, budget: &BudgetResult| {
            let has_room = expr.metric.unit == Unit::Millis
                && !self.is_open
                && budget.actual.high().is_some_and(|high| expr.holds(high + span_ms));
            let is_about_backlog = matches!(expr.metric.id, Metric::Drained | Metric::TimeToFullRecovery);
            is_about(&expr, &self.system, self.class) && (is_about_backlog || !self.is_backlog) && !has_room
        };
        for budget in budgets.iter_mut().filter(|it| it.verdict == BudgetVerdict::Pass) {
            if budget.expr.parse().is_ok_and(|expr| may_break(expr, budget)) {
                (budget.verdict, budget.why) = (BudgetVerdict::Unknown, self.describe());
            }
        }
    }
}

fn is_about(expr: &Expr, system: &str, class: Class) -> bool {
    expr.metric.scope == Scope::Recovery && expr.is_about(class) && expr.system().is_none_or(|it| it == system)
}

/// Returns what an overload in the steady phase may have hidden, for each class.
pub(super) fn hidden_by(
    overload: &Overload,
    measured: Measured<'_>,
    recovery: &BTreeMap<String, SystemRecovery>,
) -> Vec<Hidden> {
    let history = measured.history;
    let Some((from, to)) = history.phases.window(Phase::Steady, history.ended) else {
        return Vec::new();
    };
    let (steady_lost_ms, load_end, mut hidden) = (overload.lost_ms(&(from..to)), history.load_end(), Vec::new());
    for (system, found) in recovery.iter().filter(|_| steady_lost_ms > 0.0) {
        let faults = history.faults_affecting(&history.systems[system]);
        let Some(first_fault) = faults.filter_map(|it| it.requested).min() else {
            continue;
        };
        let series = &measured.metrics.series[system];
        for (class, baseline) in &found.baselines {
            let starts = std::iter::successors(Some(Nanos(0)), |at| Some(at.plus(series.width)));
            let buckets = starts.zip(series.classes.get(class).into_iter().flatten());
            let buckets = buckets.map(|(at, bucket)| (at..at.plus(series.width), bucket));
            // The part of a bucket's p99 that the host does not explain.
            let own_ms = |during: &Range<Nanos>, bucket: &Bucket| {
                let ms = bucket.p99_ms?;
                let in_flight = during.start..during.end.plus(Duration::from_secs_f64(ms / 1e3));
                Some((ms - overload.lost_ms(&in_flight)).max(0.0))
            };
            let steady = buckets.clone().filter(|(it, _)| from < it.end && it.start < to);
            let mut own = Vec::from_iter(steady.clone().filter_map(|(during, it)| own_ms(&during, it)));
            own.sort_by(f64::total_cmp);
            // A queue outlasts the overload that caused it, so the highest of them could still be the host's doing.
            let usual_ms = own.get(own.len() / 2).copied().unwrap_or_default();

            let is_in_outage = |during: &Range<Nanos>| {
                let mut outages = found.outages.get(class).into_iter().flatten();
                outages.any(|it| it.from < during.end && during.start < it.end(load_end))
            };
            let later = buckets.filter(|(it, _)| first_fault < it.end && it.start < load_end && !is_in_outage(it));
            // The end of the last bucket that is within a limit only if the host raised it.
            let slow_until = |steady_ms: f64, limit_ms: f64| {
                let calm_limit_ms = p99_max_ms(usual_ms.max(steady_ms - steady_lost_ms));
                let is_hidden = |(during, it): &(_, &Bucket)| {
                    it.p99_ms <= Some(limit_ms) && own_ms(during, it) > Some(calm_limit_ms)
                };
                let is_raised = limit_ms > calm_limit_ms * RAISED_MAX;
                later
                    .clone()
                    .filter(|it| is_raised && is_hidden(it))
                    .last()
                    .map(|it| it.0.end)
            };
            let slow = slow_until(millis(baseline.p99), millis(baseline.p99_max));
            let failing = later.clone().filter(|(_, it)| it.failed + it.unknown > 0);
            let failing = failing
                .last()
                .map(|it| it.0.end)
                .filter(|_| tolerates_steady_errors(baseline));
            let highest_ms = steady.filter_map(|(_, it)| it.p99_ms).fold(0.0, f64::max);
            let backlog = slow_until(highest_ms, highest_ms).filter(|_| *class == Class::Deliver);

            let outage = slow.filter(|_| baseline.p99_max == p99_max(baseline.p99)).max(failing);
            for (until, is_backlog) in [(outage, false), (backlog, true)] {
                hidden.extend(until.map(|until| Hidden {
                    system: system.clone(),
                    class: *class,
                    is_backlog,
                    during: first_fault..until,
                    is_open: !is_backlog && until.plus(history.stable_for()) > load_end,
                }));
            }
        }
    }
    hidden
}

/// Returns whether the success ratio was derived from a steady phase with errors, and not required by the scenario.
fn tolerates_steady_errors(baseline: &Baseline) -> bool {
    baseline.success < SUCCESS_MIN && baseline.success_min.to_bits() == baseline.success.to_bits()
}

/// Makes the exceeded budgets inconclusive whose latency limit [may be too strict](Baseline::may_be_too_strict).
pub(super) fn excuse_strict_limits(recovery: &BTreeMap<String, SystemRecovery>, budgets: &mut [BudgetResult]) {
    for (_, expr, budget) in exceeded(budgets) {
        let is_strict = |system: &String| {
            let mut baselines = recovery[system].baselines.iter();
            baselines.any(|(class, it)| it.may_be_too_strict && is_about(&expr, system, *class))
        };
        if !budget.exceeded_on.is_empty() && budget.exceeded_on.iter().all(is_strict) {
            budget.verdict = BudgetVerdict::Unknown;
            budget.why = format!(
                "slow operations of the steady phase were still in flight at the first fault, so the normal latency is \
                 unknown; lengthen that phase, or add `{}.p99` to `steady_state.require`",
                expr.class
            );
        }
    }
}
