//! Withdraws the results that rest on a baseline which a disturbed steady phase could not establish.
//!
//! A budget is met only if it would also be met with the strictest baseline that the steady phase allows. It is exceeded only if
//! it would also be exceeded with the laxest one.

use std::{collections::BTreeMap, time::Duration};

use firedrill_core::{
    base::{
        expr::{Expr, Metric, Scope, Unit},
        millis,
    },
    history::{Class, Phase},
};

use super::{
    budget::{BudgetResult, BudgetVerdict, Measured, evaluate_budgets},
    host::exceeded,
};
use crate::{
    metrics::recovery::{ALL_CLIENTS, BLIP_MAX, Outage, Suspects, SystemRecovery, WINDOW},
    window::History,
};

/// Operations after the first fault that may be an outage or a backlog, although none was measured.
pub(super) struct Hidden {
    system: String,
    class: Class,
    group: String,
    suspects: Suspects,
    /// The most that they can add to a recovery time: the time from the first fault to the last of them, or else the time by
    /// which they would lengthen a measured outage.
    span: Duration,
    /// Whether the load ended too soon after them to show a recovery.
    is_open: bool,
}

impl Hidden {
    pub(super) fn of(history: &History, recovery: &BTreeMap<String, SystemRecovery>) -> Vec<Self> {
        let (from, to) = history.phases.window(Phase::Steady, history.ended).unwrap_or_default();
        let (load_end, mut hidden) = (history.load_end(), Vec::new());
        for (system, found) in recovery {
            let faults = history.faults_affecting(&history.systems[system]);
            let Some(first_fault) = faults.filter_map(|it| it.requested).min() else {
                continue;
            };
            for (class, group, suspects) in found.suspects.iter().filter(|(.., it)| it.during.end >= first_fault) {
                let during = &suspects.during;
                let mut outages = found.downtime.get(class).into_iter().flatten();
                let is_around = |it: &&Outage| {
                    it.from <= during.start.plus(BLIP_MAX) && during.end <= it.end(load_end).plus(BLIP_MAX)
                };
                let around = outages
                    .find(is_around)
                    .filter(|_| group == ALL_CLIENTS && !suspects.is_backlog);
                let longer_by = around.map(|it| it.from.since(during.start) + during.end.since(it.end(load_end)));
                // One operation is no outage in a window of at least a hundred.
                let operations = found.baselines.get(class).map_or(0, |it| it.operations);
                let is_dense = WINDOW.saturating_mul(operations.try_into().unwrap_or(u32::MAX)) >= 100 * to.since(from);
                let is_stray = suspects.count == 1 && is_dense && group == ALL_CLIENTS;
                if longer_by != Some(Duration::ZERO) && !is_stray {
                    hidden.push(Self {
                        system: system.clone(),
                        class: *class,
                        group: group.clone(),
                        suspects: suspects.clone(),
                        span: longer_by.unwrap_or_else(|| during.end.since(first_fault)),
                        is_open: !suspects.is_backlog && during.end.plus(history.stable_for()) > load_end,
                    });
                }
            }
        }
        hidden
    }

    pub(super) fn describe(&self) -> String {
        format!(
            "a busy host, a stall or the first fault may have raised the baseline of {} on {}, which would hide slow or \
             failed operations up to {:.1} s",
            self.class,
            self.system,
            self.suspects.during.end.as_millis_f64() / 1e3
        )
    }

    /// Describes it if the service may never have recovered.
    pub(super) fn unless_recovered(&self) -> Option<String> {
        (self.is_open && self.group == ALL_CLIENTS).then(|| self.describe())
    }

    fn affects(&self, expr: &Expr) -> bool {
        let is_about_backlog = matches!(expr.metric.id, Metric::Drained | Metric::TimeToFullRecovery);
        expr.metric.scope == Scope::Recovery
            && expr.is_about(self.class)
            && expr.group() == self.group
            && expr.system().is_none_or(|it| it == self.system)
            && (is_about_backlog || !self.suspects.is_backlog)
    }
}

/// Makes the budgets inconclusive that were met, but might not be with a stricter baseline.
pub(super) fn doubt_lax_limits(hidden: &[Hidden], budgets: &mut [BudgetResult]) {
    for budget in budgets.iter_mut().filter(|it| it.verdict == BudgetVerdict::Pass) {
        let Ok(expr) = budget.expr.parse::<Expr>() else {
            continue;
        };
        let hidden = Vec::from_iter(hidden.iter().filter(|it| it.affects(&expr)));
        let added_ms: f64 = hidden.iter().map(|it| millis(it.span)).sum();
        // A time may also be shorter: hidden operations make `time_to_impact` earlier.
        let holds_anyway = |high: f64| expr.holds(0.0) && expr.holds(high + added_ms);
        let has_room = expr.metric.unit == Unit::Millis
            && hidden.iter().all(|it| !it.is_open)
            && budget.actual.high().is_some_and(holds_anyway);
        if let Some(last) = hidden.last().filter(|_| !has_room) {
            (budget.verdict, budget.why) = (BudgetVerdict::Unknown, last.describe());
        }
    }
}

/// Makes the budgets inconclusive that are exceeded only if the operations that the baseline leaves out were not normal.
pub(super) fn excuse_strict_limits(
    measured: Measured<'_>,
    recovery: &BTreeMap<String, SystemRecovery>,
    budgets: &mut [BudgetResult],
) {
    let mut relaxed = BTreeMap::new();
    for (index, expr, budget) in exceeded(budgets).filter(|(_, expr, _)| expr.metric.scope == Scope::Recovery) {
        let margins = budget
            .exceeded_on
            .iter()
            .flat_map(|system| &recovery[system].too_strict_by);
        let margins = margins.filter(|(class, group, _)| expr.is_about(*class) && expr.group() == *group);
        let Some(margin) = margins.map(|(.., margin)| *margin).max() else {
            continue;
        };
        let evaluate = || evaluate_budgets(measured, &measured.metrics.recovery(measured.history, margin));
        if relaxed.entry(margin).or_insert_with(evaluate)[index].verdict != BudgetVerdict::Fail {
            budget.verdict = BudgetVerdict::Unknown;
            budget.why = format!(
                "a stall or the first fault met slow operations of the steady phase, so the normal latency is unknown; \
                 lengthen that phase, or add `{}.p99` to `steady_state.require`",
                expr.class
            );
        }
    }
}
