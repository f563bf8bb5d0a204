//! Converts a run's result to `firedrill.v1` messages. No other module does.

use firedrill::{
    analysis::metrics::{
        Measurement,
        recovery::{ALL_CLIENTS, Row, Stage},
    },
    controller::RunOutcome,
};
use firedrill_analysis::{
    checks::{Finding, Verdict},
    verdict::BudgetResult,
};
use firedrill_proto::firedrill::v1 as wire;

/// Returns the name that `run.json` uses for a run's verdict.
pub(crate) fn verdict_name(ended: &wire::RunEnded) -> &'static str {
    match ended.verdict() {
        wire::Verdict::Pass => Verdict::Pass,
        wire::Verdict::Fail => Verdict::Fail,
        _ => Verdict::Unknown,
    }
    .as_str()
}

pub(super) fn run_ended(ended: RunOutcome) -> wire::RunEnded {
    let mut converted = wire::RunEnded {
        verdict: verdict(ended.verdict.unwrap_or(Verdict::Unknown)),
        exit_code: ended.exit_code,
        reasons: ended.reasons,
        summary: ended.summary,
        summary_coloured: ended.summary_coloured,
        ..wire::RunEnded::default()
    };
    if let Some(results) = ended.results {
        // The same result was already serialized for the run directory, so this cannot fail.
        converted.run_json = results.to_json().unwrap_or_default();
        converted.checks = results.findings.iter().map(check).collect();
        converted.budgets = results.budgets.iter().map(budget).collect();
        let rows = results.rows().filter(|row| row.group == ALL_CLIENTS);
        converted.recovery = rows.map(recovery).collect();
        converted.data_loss = Some(wire::DataLoss {
            acknowledged: results.writes.acknowledged,
            lost: results.writes.lost,
            unverified: results.writes.unverified,
        });
    }
    converted
}

fn verdict(verdict: Verdict) -> i32 {
    match verdict {
        Verdict::Pass => wire::Verdict::Pass,
        Verdict::Fail => wire::Verdict::Fail,
        Verdict::Unknown => wire::Verdict::Inconclusive,
        Verdict::NotExercised => wire::Verdict::NotExercised,
    }
    .into()
}

fn check(finding: &Finding) -> wire::Check {
    let detail = finding.counterexample.as_ref().or(finding.reason.as_ref());
    wire::Check {
        name: finding.name.to_owned(),
        verdict: verdict(finding.verdict),
        assertions: finding.assertions,
        violations: finding.violated,
        detail: detail.cloned().unwrap_or_default(),
    }
}

fn budget(budget: &BudgetResult) -> wire::Budget {
    wire::Budget {
        expression: budget.expr.clone(),
        verdict: verdict(budget.verdict.into()),
        actual: Some(measurement(budget.actual)),
        detail: budget.why.clone(),
    }
}

fn measurement(measurement: Measurement) -> wire::Measurement {
    use wire::{NotMeasured, measurement::Result};
    let result = match measurement {
        Measurement::Value { value, below, above } => Result::Measured(wire::Interval {
            value,
            bound: below.max(above),
        }),
        Measurement::None => Result::NotMeasured(NotMeasured::NotApplicable.into()),
        Measurement::Never => Result::NotMeasured(NotMeasured::Never.into()),
        Measurement::Unresolved => Result::NotMeasured(NotMeasured::Unresolved.into()),
    };
    wire::Measurement { result: Some(result) }
}

fn stage(stage: &Stage) -> wire::Stage {
    wire::Stage {
        kind: stage.kind.name().to_owned(),
        from_ms: stage.from_ms,
        to_ms: stage.to_ms,
        length_ms: Some(measurement(stage.length())),
        evidence: stage.evidence.clone(),
    }
}

pub(super) fn recovery(row: &Row) -> wire::Recovery {
    /// The fields have the same names on both sides.
    macro_rules! with_metrics {
        ($($name:ident),*) => {
            wire::Recovery {
                fault: row.fault.clone(),
                system: row.system.clone(),
                operation_class: row.class.to_string(),
                stages: row.stages.iter().map(stage).collect(),
                $($name: Some(measurement(row.$name)),)*
            }
        };
    }
    with_metrics!(
        time_to_impact_ms,
        detect_ms,
        failover_ms,
        time_to_first_success_ms,
        time_to_recover_ms,
        time_to_first_success_after_heal_ms,
        time_to_recover_after_heal_ms,
        drained_after_heal_ms,
        sessions_back_after_heal_ms,
        replica_catch_up_ms,
        time_to_full_recovery_ms,
        worst_gap_ms,
        downtime_ms,
        relapses,
        goodput,
        amplification
    )
}
