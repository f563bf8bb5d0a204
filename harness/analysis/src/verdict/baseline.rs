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
    metrics::recovery::{ALL_CLIENTS, BLIP_MAX, Suspects, SystemRecovery, WINDOW},
    window::History,
};

/// Operations after the first fault that may be an outage or a backlog, although none was measured.
pub(super) struct Hidden {
    system: String,
    class: Class,
    group: String,
    suspects: Suspects,
    /// The time from the first fault to the last of them.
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
                let mut outages = found.outages.get(class).into_iter().flatten();
                let is_measured = outages
                    .any(|it| it.from <= during.start.plus(BLIP_MAX) && during.end <= it.end(load_end).plus(BLIP_MAX));
                // One operation is no outage in a window of at least a hundred.
                let operations = found.baselines.get(class).map_or(0, |it| it.operations);
                let is_dense = WINDOW.saturating_mul(operations.try_into().unwrap_or(u32::MAX)) >= 100 * to.since(from);
                let is_stray = suspects.count == 1 && is_dense && group == ALL_CLIENTS;
                if suspects.is_backlog || !(is_measured || is_stray) {
                    hidden.push(Self {
                        system: system.clone(),
                        class: *class,
                        group: group.clone(),
                        suspects: suspects.clone(),
                        span: during.end.since(first_fault),
                        is_open: !suspects.is_backlog && during.end.plus(history.stable_for()) > load_end,
                    });
                }
            }
        }
        hidden
    }

    fn describe(&self) -> String {
        format!(
            "a busy host or a stall in the steady phase may have raised the baseline of {} on {}, which would hide slow or \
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

    /// Makes the budgets inconclusive that were met, but might not be with a stricter baseline.
    pub(super) fn doubt(&self, budgets: &mut [BudgetResult]) {
        let may_break = |expr: Expr, budget: &BudgetResult| {
            let is_selected = expr.metric.scope == Scope::Recovery
                && expr.is_about(self.class)
                && expr.group() == self.group
                && expr.system().is_none_or(|it| it == self.system);
            let is_about_backlog = matches!(expr.metric.id, Metric::Drained | Metric::TimeToFullRecovery);
            let highest = budget.actual.high().map(|high| high + millis(self.span));
            let has_room =
                expr.metric.unit == Unit::Millis && !self.is_open && highest.is_some_and(|it| expr.holds(it));
            is_selected && (is_about_backlog || !self.suspects.is_backlog) && !has_room
        };
        for budget in budgets.iter_mut().filter(|it| it.verdict == BudgetVerdict::Pass) {
            if budget.expr.parse().is_ok_and(|expr| may_break(expr, budget)) {
                (budget.verdict, budget.why) = (BudgetVerdict::Unknown, self.describe());
            }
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
