//! Puts the results of the checks and the metrics together, and lists every reason against a pass.
//!
//! A result stands only if the run could have shown otherwise. For example, `liveness` is not violated but inconclusive if the
//! harness had given up waiting for a node to start.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use firedrill_core::{
    base::expr::Metric,
    history::{Class, FaultOutcome, HarnessKind},
};

use super::{
    baseline::{Hidden, doubt_lax_limits, excuse_strict_limits},
    budget::{BudgetResult, BudgetVerdict, Measured, evaluate_budgets},
    cross_check::Answers,
    host::{Overload, exceeded, excuse_lag},
    reason::{Cause, Circumstances, Evidence, Reason, rank},
    reported_recovery,
    result::{RunResult, assemble},
    run_analysis::RunAnalysis,
    validity::{self, driver_failure},
};
use crate::{
    checks::{self, Checker as _, Checks, Finding, Policy, Verdict},
    metrics::{LoadSummary, Measurement, Metrics, admin::operations, recovery::SystemRecovery},
    window::{History, SystemView},
};

/// The host counts as saturated if no processor was idle for this share of the load. An average of the idle time would hide that,
/// because a system often idles during a fault, and is busiest while it recovers.
const SATURATED_SHARE_MIN: f64 = 0.5;

const DRIVER_FAILED: &str = "the driver failed";
const STOPPED: &str = "the run was stopped at its first violation";

type Recovery = BTreeMap<String, SystemRecovery>;

/// Completes the checks, evaluates the budgets and decides the verdict.
pub(super) fn decide(
    history: History,
    checks: Checks,
    metrics: Metrics,
    answers: &Answers,
    torn: Option<&str>,
) -> RunAnalysis {
    let policies = Vec::from_iter(checks.checkers().iter().map(|it| it.policy()));
    let mut findings = checks.finish(&history);
    let mut recovery = metrics.recovery(&history, Duration::ZERO);
    let evidence = evidence(&history);
    let overload = Overload::of(&history);
    for (finding, policy) in findings.iter_mut().zip(policies) {
        doubt_finding(finding, policy, &history, &recovery, overload.as_ref());
    }

    let (load, operations) = (metrics.load.summary(&history), operations(&history));
    let measured = Measured {
        history: &history,
        metrics: &metrics,
        operations: &operations,
    };
    let hidden = Hidden::of(&history, &recovery);
    let (mut budgets, overload) = judge_budgets(measured, &load, &mut recovery, overload, &hidden);
    if evidence != Evidence::WholeLoad {
        // A failed driver's delays cannot be told from the system's, and a stopped run had no time to recover.
        recovery.values_mut().for_each(|it| *it = SystemRecovery::default());
        for budget in &mut budgets {
            (budget.verdict, budget.actual) = (BudgetVerdict::Unknown, Measurement::None);
            if evidence == Evidence::Harness {
                DRIVER_FAILED
            } else {
                STOPPED
            }
            .clone_into(&mut budget.why);
        }
    }

    let mut lag = validity::excessive_lag(&history, &load);
    let host_was_slow = overload.as_ref().is_some_and(|it| it.is_noticeable) || lag.is_some() || !hidden.is_empty();
    let is_too_close = |it: &BudgetResult| it.verdict == BudgetVerdict::Unknown && it.actual.value().is_some();
    let decisive_lag = lag.take_if(|_| budgets.iter().any(is_too_close));
    let invalid = [
        missing_checkers(&history),
        validity::setup_problems(&history, answers, torn),
    ];
    let contradicted_recoveries = reported_recovery::contradictions(&history, &recovery);
    let unreliable = [
        contradicted_recoveries.clone(),
        validity::timing_problems(&history, &recovery, &metrics.load),
        Vec::from_iter(hidden.iter().filter_map(Hidden::unless_recovered)),
    ];
    let mut reasons = mishaps(&history, overload.as_ref());
    reasons.extend(
        invalid
            .into_iter()
            .flatten()
            .map(|text| Cause::InvalidRun.because(text)),
    );
    reasons.extend(
        unreliable
            .into_iter()
            .flatten()
            .map(|text| Cause::Unreliable.because(text)),
    );
    reasons.extend(unlimited_storage_loss(&history));
    reasons.extend(decisive_lag.map(|text| Cause::GeneratorLagged.because(text)));
    reasons.extend(reasons_from_checks(&history, &findings, overload.as_ref()));
    reasons.extend(budgets.iter().filter_map(reason_from_budget));
    let circumstances = Circumstances {
        evidence,
        overload: overload.map(|it| it.cause),
        saturation: saturation(&load),
        has_skipped_fault: history.faults.iter().any(|it| it.outcome == FaultOutcome::Skipped),
    };
    let ranked = rank(reasons, circumstances);
    // Even if no budget depends on it, the recovery times may be too short.
    let lax_baseline = hidden.last().map(Hidden::describe);
    let lax_baseline = lax_baseline.filter(|text| !ranked.reasons.iter().any(|it| it.contains(text)));

    let judged = RunResult {
        rows: recovery.values().flat_map(|it| it.rows.clone()).collect(),
        reasons: ranked.reasons,
        host_was_slow,
        consequences: ranked.consequences.into_iter().map(|it| it.text).collect(),
        warnings: ranked
            .harmless_overload
            .into_iter()
            .chain(lag)
            .chain(lax_baseline)
            .collect(),
        operations,
        findings,
        budgets,
        load,
        contradicted_recoveries,
        ..RunResult::default()
    };
    RunAnalysis {
        result: assemble(&history, judged),
        history,
        torn: torn.map(str::to_owned),
        recovery,
        series: metrics.series,
        latency_log: metrics.latency_log,
    }
}

/// Returns the most that the verdict may rest on.
fn evidence(history: &History) -> Evidence {
    if history.has_event(HarnessKind::DriverFailed) {
        Evidence::Harness
    } else if history.has_event(HarnessKind::FailedFast) {
        Evidence::Answers
    } else {
        Evidence::WholeLoad
    }
}

/// Withdraws the result of a check if something other than the system may be behind it.
fn doubt_finding(
    finding: &mut Finding,
    policy: Policy,
    history: &History,
    recovery: &Recovery,
    overload: Option<&Overload>,
) {
    if policy.depends_on_speed && history.has_event(HarnessKind::FailedFast) {
        (finding.verdict, finding.reason) = (Verdict::NotExercised, Some(STOPPED.to_owned()));
        (finding.assertions, finding.violated, finding.counterexample) = (0, 0, None);
    } else if finding.verdict == Verdict::Pass && history.has_event(HarnessKind::DriverFailed) {
        (finding.verdict, finding.reason) = (Verdict::Unknown, Some(DRIVER_FAILED.to_owned()));
    } else if finding.verdict == Verdict::Fail {
        let overloaded = overload
            .filter(|it| it.is_severe())
            .map(|_| "the host was overloaded".to_owned());
        let too_slow = validity::harm_by_harness(history)
            .or(overloaded)
            .filter(|_| policy.depends_on_speed);
        let unexplained = || validity::unexplained_outage(history, recovery).filter(|_| policy.attributes_outages);
        // For example, a server may exit because a botched clock fault has moved its monotonic clock.
        let distortion = history.harness.iter().find(|it| it.kind == HarnessKind::Distorted);
        let distortion = distortion
            .filter(|_| finding.name == checks::NodeExit.name())
            .map(|it| it.text.clone());
        if let Some(problem) = driver_failure(history).or(too_slow).or(distortion).or_else(unexplained) {
            let counterexample = finding.counterexample.take().unwrap_or_default();
            (finding.verdict, finding.reason) = (Verdict::Unknown, Some(format!("{counterexample}; but {problem}")));
        }
    }
}

/// Evaluates the budgets, and makes those inconclusive that the generator or the host may have broken. Returns the overload if
/// it matters, after widening the intervals of the recovery times by what it may have added.
fn judge_budgets(
    measured: Measured<'_>,
    load: &LoadSummary,
    recovery: &mut Recovery,
    overload: Option<Overload>,
    hidden: &[Hidden],
) -> (Vec<BudgetResult>, Option<Overload>) {
    let mut budgets = evaluate_budgets(measured, recovery);
    if let Some(why) = validity::why_metrics_invalid(measured.history, &measured.metrics.load) {
        // Neither shed load nor an unsteady baseline loses a message. A node that the harness gave up on may only seem to have
        // lost one.
        let doubts_loss = validity::harm_by_harness(measured.history).is_some();
        for (_, _, budget) in
            exceeded(&mut budgets).filter(|(_, expr, _)| doubts_loss || expr.metric.id != Metric::Lost)
        {
            budget.verdict = BudgetVerdict::Unknown;
            budget.why.clone_from(&why);
        }
    }
    excuse_lag(measured, load, &mut budgets);
    excuse_strict_limits(measured, recovery, &mut budgets);
    doubt_lax_limits(hidden, &mut budgets);
    // A moment of overload is named as the cause only if it may have broken a budget or raised a baseline.
    let mut overload =
        overload.filter(|it| it.excuse(measured, recovery, &mut budgets) || it.is_sustained() || !hidden.is_empty());
    if let Some(overload) = &mut overload {
        overload.widen(measured, recovery);
        // A budget shows the same interval as the table.
        for (budget, widened) in budgets.iter_mut().zip(evaluate_budgets(measured, recovery)) {
            budget.actual = widened.actual;
        }
    }
    (budgets, overload)
}

/// Returns what went wrong in the harness itself or in a driver, and what the harness gave up waiting for.
fn mishaps(history: &History, overload: Option<&Overload>) -> Vec<Reason> {
    let unhealed = history.faults.iter().filter(|it| it.bursts == 0).filter_map(|fault| {
        let why = fault.heal_failed.as_ref()?;
        Some(Cause::CleanupFailed.because(format!("fault {} could not be healed: {why}", fault.id)))
    });
    let noted = history.harness.iter().filter_map(|event| match event.kind {
        HarnessKind::Interrupted => Some(Cause::Interrupted.because(format!("interrupted: {}", event.text))),
        HarnessKind::DriverFailed => Some(Cause::DriverFailed.because(&event.text)),
        HarnessKind::TimedOut | HarnessKind::NotFenced | HarnessKind::NotReadBack
            if overload.is_some_and(Overload::is_severe) =>
        {
            Some(Cause::Unreliable.because(&event.text))
        }
        HarnessKind::TimedOut if history.faults.is_empty() && overload.is_some_and(Overload::may_starve_a_start) => {
            Some(Cause::Unreliable.because(&event.text))
        }
        HarnessKind::TimedOut => Some(Cause::NodeTimedOut.because(&event.text)),
        HarnessKind::NotFenced | HarnessKind::NotReadBack => Some(Cause::NotReadBack.because(&event.text)),
        HarnessKind::OperationTimedOut => Some(Cause::OperationTimedOut.because(&event.text)),
        HarnessKind::Dirty => Some(Cause::CleanupFailed.because(&event.text)),
        HarnessKind::Failure => Some(Cause::HarnessFailed.because(format!("the run could not go on: {}", event.text))),
        _ => None,
    });
    unhealed.chain(noted).collect()
}

/// Describes the checkers that the scenario lists, or that the recording program had, and that this program lacks.
fn missing_checkers(history: &History) -> Vec<String> {
    let registered = checks::registered_names();
    let wanted = history
        .plan()
        .expect
        .checks
        .listed()
        .iter()
        .chain(&history.header.registered_checks);
    let missing = wanted.filter(|name| checks::checker_named(name).is_none() && !registered.contains(&name.as_str()));
    let describe =
        |name| format!("check {name} is not part of this program; analyze the run with the program that recorded it");
    BTreeSet::from_iter(missing).into_iter().map(describe).collect()
}

/// Describes each system that has lost stored messages, which its guarantee allows but no budget limits.
fn unlimited_storage_loss(history: &History) -> Vec<Reason> {
    let is_limited = |system: &SystemView| {
        let mut budgets = history.plan().expect.slo.iter();
        budgets.any(|it| it.is_about(Class::Send) && it.limits_loss_of(&system.name))
    };
    let lossy = history
        .systems
        .values()
        .filter(|it| !it.sessions.is_empty() && it.guarantee.is_some_and(|it| it.allows_loss));
    let lost = lossy
        .filter(move |it| !is_limited(it))
        .map(|it| checks::lost_writes(it).count());
    lost.filter(|count| *count > 0).map(|count| {
        Cause::UnlimitedLoss.because(format!("{count} acknowledged messages are not stored, and `deliver.lost` does not count those; add a budget such as `send.lost < 100` to `expect.slo`"))
    }).collect()
}

/// Returns a reason for each check that is violated or undecided. A run that was stopped at a violation gets at least one.
fn reasons_from_checks(history: &History, findings: &[Finding], overload: Option<&Overload>) -> Vec<Reason> {
    let undecided = match history.systems.values().any(has_unread_log) && !overload.is_some_and(Overload::is_severe) {
        true => Cause::NotReadBack,
        false => Cause::CheckUndecided,
    };
    let is_stopped = history.has_event(HarnessKind::FailedFast);
    let stopped_by = history.violations.first().filter(|_| is_stopped);
    let mut findings = Vec::from_iter(findings);
    findings.sort_by_key(|finding| stopped_by.is_none_or(|it| it.check != finding.name));
    let is_requested = |name: &str| history.plan().expect.checks.listed().iter().any(|it| it == name);
    let is_unconfirmed = is_stopped && findings.iter().all(|it| it.verdict != Verdict::Fail);
    let reasons = findings.into_iter().filter_map(|finding| {
        let (name, why) = (finding.name, finding.reason.as_deref().unwrap_or_default());
        let counterexample = finding.counterexample.as_deref().unwrap_or_default();
        match finding.verdict {
            Verdict::Fail => Some(Cause::CheckViolated.because(format!("check {name} is violated: {counterexample}"))),
            Verdict::Unknown => Some(undecided.because(format!("check {name} is inconclusive: {why}"))),
            Verdict::NotExercised if is_requested(name) => {
                Some(Cause::CheckUndecided.because(format!("check {name} was requested but not exercised: {why}")))
            }
            Verdict::NotExercised | Verdict::Pass => None,
        }
    });
    let unconfirmed = Cause::StopUnconfirmed.because(format!("{STOPPED}, which this analysis does not confirm"));
    reasons.chain(is_unconfirmed.then_some(unconfirmed)).collect()
}

/// Returns whether the last read of any log failed.
fn has_unread_log(system: &SystemView) -> bool {
    let mut logs = BTreeSet::new();
    system.reads.iter().rev().any(|it| logs.insert(&it.log) && !it.complete)
}

fn reason_from_budget(budget: &BudgetResult) -> Option<Reason> {
    let (expr, actual, why) = (&budget.expr, budget.format_actual(), &budget.why);
    match budget.verdict {
        BudgetVerdict::Fail if budget.actual.value().is_some() && !why.is_empty() => {
            Some(Cause::BudgetExceeded.because(format!("budget {expr} is exceeded: {actual} ({why})")))
        }
        BudgetVerdict::Fail => Some(Cause::BudgetExceeded.because(format!("budget {expr} is exceeded: {actual}"))),
        BudgetVerdict::Unknown => Some(Cause::BudgetUndecided.because(format!("budget {expr} is inconclusive: {why}"))),
        BudgetVerdict::Pass => None,
    }
}

fn saturation(load: &LoadSummary) -> Option<String> {
    let percent = load.saturated_share.filter(|share| *share >= SATURATED_SHARE_MIN)? * 100.0;
    Some(format!(
        "the host was saturated for {percent:.0} % of the load, so the times include waiting for a processor; \
         stop any other programs, use more or faster processors, or lower the rate"
    ))
}
