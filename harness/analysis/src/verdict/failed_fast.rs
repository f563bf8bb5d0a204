//! The result of a run that `--fail-fast` stopped. Its system was given no time to recover, so only safety is judged.

use std::collections::BTreeMap;

use firedrill_core::{base::Exit, history::HarnessKind};

use crate::{
    checks::{Finding, Verdict, checker_named},
    metrics::{Measurement, recovery::SystemRecovery},
    verdict::{
        RunAnalysis,
        budget::{BudgetResult, BudgetVerdict},
        violation,
    },
    window::History,
};

const STOPPED: &str = "the run was stopped at its first violation";

/// Returns whether the run was stopped at a violation.
pub fn has_failed_fast(history: &History) -> bool {
    history.has_event(HarnessKind::FailedFast)
}

/// Discards the results that need the whole load.
pub(crate) fn discard_unfinished(
    findings: &mut [Finding],
    recovery: &mut BTreeMap<String, SystemRecovery>,
    budgets: &mut [BudgetResult],
) {
    let needs_time = |name| checker_named(name).is_some_and(|it| it.policy().depends_on_speed);
    for finding in findings.iter_mut().filter(|it| needs_time(it.name)) {
        (finding.verdict, finding.reason) = (Verdict::NotExercised, Some(STOPPED.to_owned()));
        (finding.assertions, finding.violated, finding.counterexample) = (0, 0, None);
    }
    recovery.values_mut().for_each(|it| *it = SystemRecovery::default());
    for budget in budgets {
        (budget.verdict, budget.actual) = (BudgetVerdict::Unknown, Measurement::None);
        STOPPED.clone_into(&mut budget.why);
    }
}

/// Returns the violated checks, starting with the one that stopped the run. Never empty, so that the run cannot pass.
pub(crate) fn reasons(analysis: &RunAnalysis) -> Vec<(Exit, String)> {
    let cause = analysis.history.violations.first();
    let mut violated = Vec::from_iter(analysis.findings.iter().filter(|it| it.verdict == Verdict::Fail));
    violated.sort_by_key(|finding| cause.is_none_or(|it| it.check != finding.name));
    match violated.is_empty() {
        true => vec![(
            Exit::Inconclusive,
            format!("{STOPPED}, which this analysis does not confirm"),
        )],
        false => violated.into_iter().map(violation).collect(),
    }
}
