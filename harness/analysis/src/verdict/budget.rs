//! Evaluates the scenario's budgets against the measured metrics.

#[cfg(test)]
mod selector_tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

use firedrill_core::{
    base::{
        Nanos,
        expr::{EVERY_FAULT, Expr, Metric, Op, Scope, Unit},
        millis,
    },
    history::{Class, FaultWindow, Phase, SessionChange},
};
use serde::{Deserialize, Serialize};

use crate::{
    checks::{DataLoss, Verdict},
    metrics::{
        Measurement, Metrics,
        admin::OperationMetrics,
        recovery::{ALL_CLIENTS, RUN, SystemRecovery},
    },
    window::{History, SystemView},
};

/// The verdict for one budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum BudgetVerdict {
    /// The budget was met.
    Pass,
    /// The measurements are insufficient to decide.
    Unknown,
    /// The budget was exceeded.
    Fail,
}

impl From<BudgetVerdict> for Verdict {
    fn from(verdict: BudgetVerdict) -> Self {
        match verdict {
            BudgetVerdict::Pass => Self::Pass,
            BudgetVerdict::Unknown => Self::Unknown,
            BudgetVerdict::Fail => Self::Fail,
        }
    }
}

/// A budget with its measurement and verdict.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct BudgetResult {
    /// The budget as written in the scenario.
    pub expr: String,
    /// The measurement, in the metric's unit: a ratio, milliseconds or a count. Null if the metric does not apply.
    pub actual: Measurement,
    /// The verdict.
    pub verdict: BudgetVerdict,
    /// Reason for the verdict. Empty if it follows from a plain comparison.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub why: String,
    /// The systems on which the budget was exceeded. A budget without a `system` selector applies to each system.
    #[serde(skip)]
    pub exceeded_on: BTreeSet<String>,
}

impl BudgetResult {
    /// Formats the measurement for display.
    #[must_use]
    pub fn format_actual(&self) -> String {
        let unit = self.expr.parse::<Expr>().map_or(Unit::Millis, |expr| expr.metric.unit);
        match (unit, self.actual.value()) {
            (Unit::Ratio, Some(_)) if self.verdict == BudgetVerdict::Unknown => with_unit(unit, self.actual),
            (Unit::Ratio, Some(ratio)) => format!("{:.3} %", ratio * 100.0),
            (Unit::Count, Some(count)) if self.actual.high() > Some(count) => {
                format!("{count} to {}", self.actual.high().unwrap_or(count))
            }
            (Unit::Count, Some(count)) => format!("{count}"),
            _ => self.actual.with_bound(),
        }
    }
}

/// What the budgets are compared with, apart from the recovery metrics.
#[derive(Clone, Copy)]
pub(super) struct Measured<'a> {
    pub(super) history: &'a History,
    pub(super) metrics: &'a Metrics,
    pub(super) operations: &'a [OperationMetrics],
}

/// Evaluates every budget in the plan.
pub(super) fn evaluate_budgets(
    measured: Measured<'_>,
    recovery: &BTreeMap<String, SystemRecovery>,
) -> Vec<BudgetResult> {
    let expect = &measured.history.plan().expect;
    let budgets = expect.recovery.iter().chain(&expect.slo).chain(&expect.operations);
    budgets.map(|expr| evaluate_budget(measured, recovery, expr)).collect()
}

fn evaluate_budget(measured: Measured<'_>, recovery: &BTreeMap<String, SystemRecovery>, expr: &Expr) -> BudgetResult {
    let history = measured.history;
    let systems = recovery
        .iter()
        .filter(|(name, _)| expr.system().is_none_or(|wanted| wanted == *name));
    // The row of a flap spans all of its bursts, which have their own rows.
    let has_bursts = |id: &str| history.faults.iter().any(|fault| fault.id == id && fault.bursts > 0);
    let measurements: Vec<(&str, Measurement)> = match expr.metric.scope {
        Scope::Recovery => systems
            .flat_map(|(_, found)| &found.rows)
            .filter(|row| expr.is_about(row.class) && row.group == expr.group())
            .filter(|row| match expr.fault() {
                EVERY_FAULT => row.fault != RUN && !has_bursts(&row.fault),
                fault => row.fault == fault,
            })
            .filter_map(|row| Some((row, *row.measurement(expr.metric.id)?)))
            // A harmless fault needs no election or heal, as long as another row has a measurement.
            .filter(|(row, measurement)| {
                *measurement != Measurement::None || row.time_to_impact_ms != Measurement::None
            })
            .map(|(row, measurement)| {
                // The downtime of an outage that outlasted the run is only a lower bound.
                let is_open = expr.metric.id == Metric::Downtime && row.time_to_recover_ms == Measurement::Never;
                let is_unresolved = measurement
                    .low()
                    .is_some_and(|low| is_open && is_at_most(expr) == expr.holds(low));
                (
                    row.system.as_str(),
                    if is_unresolved {
                        Measurement::Unresolved
                    } else {
                        measurement
                    },
                )
            })
            .collect(),
        Scope::Service => systems
            .flat_map(|(name, _)| {
                std::iter::repeat(name.as_str()).zip(service_metrics(measured, &history.systems[name], expr))
            })
            .collect(),
        Scope::Operation => {
            let is_selected = |it: &&OperationMetrics| {
                expr.system().is_none_or(|wanted| wanted == it.system)
                    && (matches!(expr.fault(), RUN | EVERY_FAULT) || expr.fault() == it.id)
            };
            measured
                .operations
                .iter()
                .filter(is_selected)
                .map(|it| (it.system.as_str(), operation_metric(it, expr)))
                .collect()
        }
    };
    let judge = |(system, measurement)| (system, measurement, evaluate(history, expr, measurement));
    let judged = Vec::from_iter(measurements.into_iter().map(judge));
    let exceeded = judged
        .iter()
        .filter(|(.., (verdict, _))| *verdict == BudgetVerdict::Fail);
    let exceeded_on = exceeded.map(|(system, ..)| (*system).to_owned()).collect();
    // The verdict ranks first: a smaller value with a wider bound may be the one that does not pass.
    let (_, actual, (verdict, why)) = judged
        .into_iter()
        .max_by(|(_, a, (first, _)), (_, b, (second, _))| {
            first.cmp(second).then(rank(expr, a).total_cmp(&rank(expr, b)))
        })
        .unwrap_or_else(|| judge(("", Measurement::None)));
    BudgetResult {
        expr: expr.text.clone(),
        actual,
        verdict,
        why,
        exceeded_on,
    }
}

/// Returns the verdict for one measurement, and the reason unless it is a plain comparison.
fn evaluate(history: &History, expr: &Expr, measurement: Measurement) -> (BudgetVerdict, String) {
    let result = match measurement {
        Measurement::Value { .. } => compare_with_limit(expr, measurement),
        Measurement::Never if outlasts_run(history, expr) => (
            BudgetVerdict::Unknown,
            "the run ended before the budget was used up; raise `settle.timeout`".to_owned(),
        ),
        Measurement::Never if is_at_most(expr) => (BudgetVerdict::Fail, "not within the run".to_owned()),
        Measurement::Never => (BudgetVerdict::Pass, "not within the run".to_owned()),
        Measurement::Unresolved => (
            BudgetVerdict::Unknown,
            "too few reliable observations to measure it".to_owned(),
        ),
        Measurement::None => (BudgetVerdict::Unknown, why_missing(history, expr).to_owned()),
    };
    let several = history.faults.iter().filter(|fault| fault.parent.is_none()).count() > 1;
    if several
        && expr.metric.id == Metric::TimeToRecover
        && expr.fault() == RUN
        && measurement.value().is_some()
        && result.0 == BudgetVerdict::Fail
    {
        return (
            result.0,
            "counted from the first fault; select `[fault:every]` to limit each fault".to_owned(),
        );
    }
    let no_fault = history.faults.iter().all(|fault| fault.effective.is_none());
    if expr.metric.scope == Scope::Recovery && no_fault && result.0 != BudgetVerdict::Fail {
        return (
            BudgetVerdict::Unknown,
            "no fault took effect, so no recovery was measured".to_owned(),
        );
    }
    result
}

/// Returns whether the load ended too early to show that a recovery budget was exceeded.
fn outlasts_run(history: &History, expr: &Expr) -> bool {
    let selected = |fault: &&FaultWindow| {
        let system = expr.system().and_then(|name| history.systems.get(name));
        system.is_none_or(|it| it.name == fault.system || it.affected_by.contains(&fault.system))
            && (matches!(expr.fault(), RUN | EVERY_FAULT) || expr.fault() == fault.id)
    };
    let faults = history.faults.iter().filter(selected);
    let effect = faults.clone().filter_map(|fault| fault.effective).min();
    let heals = faults
        .filter_map(|fault| fault.healed)
        .filter(|at| *at < history.load_end());
    let origin = match (counts_from_heal(expr), expr.fault()) {
        (false, _) => effect,
        (true, EVERY_FAULT) => heals.min().or(effect),
        (true, _) => heals.max().or(effect),
    };
    // A return to the baseline is confirmed only after `settle.stable_for`, so one in the last window goes unseen.
    let unconfirmed = match expr.metric.id {
        Metric::TimeToRecover | Metric::TimeToRecoverAfterHeal | Metric::TimeToFullRecovery => history.stable_for(),
        _ => Duration::ZERO,
    };
    let observed_until = history.load_end().minus(unconfirmed);
    expr.metric.scope == Scope::Recovery
        && expr.metric.unit == Unit::Millis
        && origin.is_some_and(|at| millis(observed_until.since(at)) < expr.value)
}

/// Returns whether the budget's metric is a time since the heal.
fn counts_from_heal(expr: &Expr) -> bool {
    matches!(
        expr.metric.id,
        Metric::TimeToFirstSuccessAfterHeal
            | Metric::TimeToRecoverAfterHeal
            | Metric::Drained
            | Metric::TimeToFullRecovery
            | Metric::SessionsBack
            | Metric::ReplicaCatchUp
            | Metric::AllClear
    )
}

/// Explains why the budget's metric has no measurement.
fn why_missing(history: &History, expr: &Expr) -> &'static str {
    let healed = |fault: &FaultWindow| fault.healed.is_some_and(|at| at < history.load_end());
    match expr.metric.id {
        Metric::Detect | Metric::Failover => {
            "no election was observed; aim the fault at a leader, or budget `time_to_first_success`"
        }
        Metric::TimeToImpact => "the fault had no impact on these clients",
        _ if counts_from_heal(expr) && !history.faults.iter().any(healed) => {
            "no fault was healed under load; set `heal_after`"
        }
        Metric::Drained | Metric::TimeToFullRecovery => "no deliveries were observed",
        Metric::Disconnects => "the load has no sessions; use a `send` load",
        Metric::SessionsBack => "no session was open before the fault",
        Metric::ReplicaCatchUp => "no node reported its replicas",
        Metric::AllClear => "no status page reported an incident",
        Metric::CatchUp => "no replica had to catch up",
        _ if expr.metric.scope == Scope::Operation => "no such operation ran",
        _ if expr.metric.scope == Scope::Service && expr.fault() == RUN => "no matching operation was scheduled",
        _ => "no matching traffic met the fault; check the class and the selector",
    }
}

/// Compares a value with the limit. The verdict is unknown if the limit lies within its error interval.
fn compare_with_limit(expr: &Expr, measurement: Measurement) -> (BudgetVerdict, String) {
    match [measurement.low(), measurement.high()].map(|end| end.is_some_and(|end| expr.holds(end))) {
        [true, true] => (BudgetVerdict::Pass, String::new()),
        [false, false] => (BudgetVerdict::Fail, String::new()),
        _ => (
            BudgetVerdict::Unknown,
            format!(
                "{} is too close to the limit to decide",
                with_unit(expr.metric.unit, measurement)
            ),
        ),
    }
}

fn with_unit(unit: Unit, measurement: Measurement) -> String {
    let [value, low, high] =
        [measurement.value(), measurement.low(), measurement.high()].map(Option::unwrap_or_default);
    match unit {
        Unit::Millis => measurement.with_bound(),
        Unit::Ratio => format!("{:.3} % [{:.3}, {:.3}]", value * 100.0, low * 100.0, high * 100.0),
        Unit::Count => format!("{low} to {high}"),
    }
}

/// Returns a sort key that is larger for measurements that are worse for this budget.
fn rank(expr: &Expr, measurement: &Measurement) -> f64 {
    let higher_is_worse = is_at_most(expr);
    match measurement {
        Measurement::None => f64::NEG_INFINITY,
        Measurement::Value { value, .. } if higher_is_worse => *value,
        Measurement::Value { value, .. } => -value,
        Measurement::Unresolved => f64::MAX,
        Measurement::Never if higher_is_worse => f64::INFINITY,
        Measurement::Never => f64::NEG_INFINITY,
    }
}

const fn is_at_most(expr: &Expr) -> bool {
    matches!(expr.op, Op::Less | Op::LessOrEqual)
}

/// Returns the budget's metric for one admin operation. A metric without traffic is unresolved rather than zero.
fn operation_metric(it: &OperationMetrics, expr: &Expr) -> Measurement {
    let measured =
        |value: Option<f64>, bound| value.map_or(Measurement::Unresolved, |value| Measurement::millis(value, bound));
    match expr.metric.id {
        // A gap that was still open at the end is only a lower bound.
        Metric::CutOverGap if it.cut_over_gap_open && it.cut_over_gap_ms.is_some_and(|gap| expr.holds(gap)) => {
            Measurement::Unresolved
        }
        Metric::CutOverGap => measured(it.cut_over_gap_ms, it.cut_over_gap_bound_ms),
        Metric::CutOverP99 if it.cut_over_p99_ms == Measurement::None => Measurement::Unresolved,
        Metric::CutOverP99 => it.cut_over_p99_ms,
        Metric::CopyExtraP99 => measured(it.copy_extra_p99_ms, 0.0),
        Metric::CatchUp if it.catch_up_ms.is_none() => Measurement::None,
        Metric::CatchUp => measured(it.catch_up_ms, it.catch_up_bound_ms),
        Metric::ReducedRedundancy => measured(it.reduced_redundancy_ms, it.reduced_redundancy_bound_ms),
        Metric::Lasted if it.ended_ms.is_none() => Measurement::Never,
        Metric::Lasted => measured(Some(it.lasted_ms), it.lasted_bound_ms),
        #[expect(clippy::cast_precision_loss, reason = "counts of operations are far below 2^52")]
        Metric::Failed => Measurement::count(it.failed as f64).including((it.failed + it.failed_bound) as f64),
        _ => Measurement::Unresolved,
    }
}

/// Returns the intervals of scheduled times that a service level covers: the whole run, or each selected fault from its
/// effect to its heal. A fault on any system counts.
fn selected_windows(history: &History, expr: &Expr) -> Vec<Range<Nanos>> {
    let end = history.load_end();
    let selected = history.faults.iter().filter(|fault| match expr.fault() {
        EVERY_FAULT => fault.bursts == 0,
        id => fault.id == id,
    });
    let whole_run = (expr.fault() == RUN).then_some(Nanos(0)..end);
    let windows = selected.filter_map(|fault| Some(fault.effective?..fault.ended().unwrap_or(end)));
    windows.chain(whole_run).collect()
}

/// Returns a service-level metric in each selected interval; nothing if the system lacks the class or the clients.
fn service_metrics(measured: Measured<'_>, system: &SystemView, expr: &Expr) -> Vec<Measurement> {
    let history = measured.history;
    let Some((level, class)) = measured.metrics.service_levels[&system.name]
        .of(expr)
        .zip(Class::named(&expr.class))
    else {
        return Vec::new();
    };
    let measure = |window: Range<Nanos>| match expr.metric.id {
        Metric::Lost => lost(history, system, class),
        Metric::Disconnects => disconnects(history, system, &expr.group(), &window),
        _ => level.measure(window),
    };
    selected_windows(history, expr).into_iter().map(measure).collect()
}

/// Returns the number lost. The upper limit includes those that could not be verified.
#[expect(clippy::cast_precision_loss, reason = "counts are far below 2^52")]
fn lost(history: &History, system: &SystemView, class: Class) -> Measurement {
    let loss = match class == Class::Deliver {
        true => DataLoss::of_deliveries(history, system),
        false => DataLoss::of(history, system),
    };
    match loss.acknowledged {
        0 => Measurement::Unresolved,
        _ => Measurement::Value {
            value: loss.lost as f64,
            below: 0.0,
            above: loss.unverified as f64,
        },
    }
}

/// Returns how often a session of `group` lost its connection during `window`, other than by a client fault.
///
/// A paused session notices the loss only when it resumes. The upper limit includes it if only part of the pause is in `window`.
fn disconnects(history: &History, system: &SystemView, group: &str, window: &Range<Nanos>) -> Measurement {
    /// A resumed session first reads what had arrived before the loss.
    const NOTICE_AFTER_PAUSE: Duration = Duration::from_secs(1);
    /// A session may record its resumption this long after the heal.
    const RESUME_DELAY: Duration = Duration::from_millis(250);
    if system.sessions.is_empty() {
        return Measurement::None;
    }
    let steady = history.phases.start(Phase::Steady).unwrap_or_default();
    // Sessions may notice a fault before it is confirmed.
    let faults = history.faults.iter().filter(|it| it.effective == Some(window.start));
    let from = faults
        .filter_map(|it| it.requested)
        .fold(window.start, Nanos::min)
        .max(steady);
    let is_member =
        |session| group == ALL_CLIENTS || system.session_groups.get(session).is_some_and(|it| it.contains(group));
    let mut pauses = BTreeMap::<u64, Vec<Range<Nanos>>>::new();
    for (update, held) in system
        .held_sessions()
        .into_iter()
        .filter(|it| it.0.change == SessionChange::Paused)
    {
        pauses.entry(update.session).or_default().push(held);
    }
    let (mut count, mut possible) = (0_u32, 0_u32);
    let own = system.sessions.iter().filter(|it| is_member(&it.session));
    for lost in own.filter(|it| matches!(it.change, SessionChange::Lost { .. }) && !it.change.is_requested()) {
        let is_explained = |since: Nanos| {
            history
                .faults
                .iter()
                .filter_map(|it| it.requested)
                .any(|at| (since..lost.at).contains(&at))
        };
        let mut earlier = pauses.get(&lost.session).into_iter().flatten().rev();
        let pause = earlier.find(|it| it.end <= lost.at);
        let pause = pause.filter(|it| lost.at.since(it.end) < NOTICE_AFTER_PAUSE && !is_explained(it.end));
        let is_during = |it: &Range<Nanos>| it.start >= from && it.end < window.end.plus(RESUME_DELAY);
        if (from..window.end).contains(&lost.at) || pause.is_some_and(is_during) {
            count += 1;
        } else if pause.is_some_and(|it| it.start < window.end && it.end > from) {
            possible += 1;
        }
    }
    Measurement::Value {
        value: count.into(),
        below: 0.0,
        above: possible.into(),
    }
}
