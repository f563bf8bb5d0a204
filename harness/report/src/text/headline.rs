//! The three results that lead the summary and the reports: time to recover, downtime and data loss.

use firedrill_analysis::{
    checks::{DataLoss, Verdict, lost_writes},
    metrics::{Measurement, recovery::Row},
    verdict::{
        RunAnalysis,
        headline::{SlowestRecovery, fails_at_end, run_rows, slowest_recoveries},
        validity::driver_failure,
    },
    window::History,
};
use firedrill_core::{
    base::{Exit, expr::Metric},
    history::{Class, HarnessKind},
};
use serde::Serialize;

/// The columns of the recovery table.
pub(crate) const TABLE_METRICS: [Metric; 7] = [
    Metric::Failover,
    Metric::TimeToFirstSuccess,
    Metric::TimeToRecover,
    Metric::TimeToRecoverAfterHeal,
    Metric::Drained,
    Metric::WorstGap,
    Metric::Downtime,
];

/// Says why a run has no recovery metrics.
fn why_unmeasured(analysis: &RunAnalysis) -> &'static str {
    match analysis.history.has_event(HarnessKind::FailedFast) {
        true => "not measured: the run was stopped at its first violation",
        false => "not measured: no traffic in a steady state",
    }
}

/// One of the three results.
#[derive(Debug, Serialize)]
pub(crate) struct Answer {
    pub(crate) label: &'static str,
    /// The values, the worst first. Empty if there is no result.
    pub(crate) values: Vec<AnswerValue>,
    /// Without values, one or two words to show in their place.
    pub(crate) status: &'static str,
    /// Without values, the reason.
    pub(crate) reason: String,
    /// Whether the result is bad news whatever the budgets allow.
    pub(crate) alarming: bool,
}

/// A formatted value, and what it applies to.
#[derive(Debug, Serialize)]
pub(crate) struct AnswerValue {
    pub(crate) text: String,
    pub(crate) scope: String,
}

impl Answer {
    fn missing(label: &'static str, status: &'static str, reason: impl Into<String>) -> Self {
        Self {
            status,
            reason: reason.into(),
            ..Self::of(label, Vec::new(), false)
        }
    }

    const fn of(label: &'static str, values: Vec<AnswerValue>, alarming: bool) -> Self {
        Self {
            label,
            values,
            status: "",
            reason: String::new(),
            alarming,
        }
    }

    /// Formats the result as one line.
    pub(crate) fn line(&self) -> String {
        if self.values.is_empty() {
            return self.reason.clone();
        }
        let values = self.values.iter().map(|it| format!("{} ({})", it.text, it.scope));
        values.collect::<Vec<_>>().join(" · ")
    }
}

/// Returns time to recover, downtime and data loss.
pub(crate) fn answers(analysis: &RunAnalysis) -> [Answer; 3] {
    let [time, down] = match driver_failure(&analysis.history) {
        Some(_) => ["time to recover", "downtime"]
            .map(|label| Answer::missing(label, "not measured", "not measured: the driver failed")),
        None => [time_to_recover(analysis), downtime(analysis)],
    };
    [time, down, writes_lost(analysis)]
}

/// Returns the worst time to recover, the worst downtime and the lost writes, each in a few words.
#[must_use]
pub fn headline_cells(analysis: &RunAnalysis) -> [String; 3] {
    answers(analysis).map(|it| it.values.first().map_or(it.status, |it| &it.text).to_owned())
}

/// Returns the verdict as the reports show it.
pub(crate) fn verdict_word(analysis: &RunAnalysis) -> &'static str {
    match (analysis.verdict, analysis.exit()) {
        (Verdict::Pass, _) => "pass",
        (Verdict::Fail, _) => "fail",
        (_, Exit::Inconclusive) => "inconclusive",
        (_, Exit::Interrupted) => "interrupted",
        (_, Exit::HealFailed) => "heal failed",
        _ => "harness error",
    }
}

/// Returns a sentence per system on its full recovery, as clients saw it and as the status page reported it.
pub(crate) fn full_recovery(analysis: &RunAnalysis) -> Vec<String> {
    let summaries = || analysis.rows().filter(|row| row.is_summary());
    let sentence = |row: &Row| {
        let any_down = summaries().any(|it| it.system == row.system && it.time_to_recover_ms == Measurement::Never);
        let system = analysis.history.systems.get(&row.system);
        let any_down = any_down || system.is_some_and(|it| fails_at_end(&analysis.history, it));
        let clients = match row.time_to_full_recovery_ms {
            Measurement::None | Measurement::Unresolved => return None,
            time @ Measurement::Value { .. } if !any_down => format!(
                "fully recovered {} after the last heal: at baseline, sessions connected, no backlog",
                time.with_bound()
            ),
            _ => "not fully recovered within the run".to_owned(),
        };
        let page = match row.all_clear_after_heal_ms {
            Measurement::None | Measurement::Unresolved => String::new(),
            Measurement::Never => "; the status page never reports recovery".to_owned(),
            time => format!("; the status page reports recovery after {}", time.with_bound()),
        };
        Some(match analysis.history.systems.len() {
            1 => format!("{clients}{page}"),
            _ => format!("{} is {clients}{page}", row.system),
        })
    };
    let deliveries = summaries().filter(|row| row.class == Class::Deliver);
    deliveries.filter_map(sentence).collect()
}

/// Returns the rows worth a line in a table. With one fault, its rows would repeat the run's.
pub(crate) fn distinct_rows(analysis: &RunAnalysis) -> impl Iterator<Item = &Row> {
    let mut faults = analysis.history.faults.iter().filter(|it| it.parent.is_none());
    let only = faults.next().filter(|_| faults.next().is_none());
    analysis
        .rows()
        .filter(move |row| only.is_none_or(|fault| fault.id != row.fault))
}

/// Returns the row's class, with its system if there are several.
pub(crate) fn class_label(history: &History, row: &Row) -> String {
    match history.systems.len() {
        1 => row.class.to_string(),
        _ => format!("{}.{}", row.system, row.class),
    }
}

fn time_to_recover(analysis: &RunAnalysis) -> Answer {
    let (label, history) = ("time to recover", &analysis.history);
    if history.faults.iter().all(|fault| fault.effective.is_none()) {
        return Answer::missing(label, "not measured", "not measured: no fault took effect");
    }
    let mut slowest = slowest_recoveries(analysis);
    slowest.sort_by(|a, b| b.time.rank().total_cmp(&a.time.rank()));
    let Some(worst) = slowest.first() else {
        return Answer::missing(label, "not measured", why_unmeasured(analysis));
    };
    let value = |it: &SlowestRecovery<'_>| {
        let mut scope = class_label(history, it.row);
        if it.faults > 1 && it.time.rank() > 0.0 {
            scope = format!("{scope}, worst: {}", it.row.fault);
        }
        let text = describe_time(it.time);
        AnswerValue { text, scope }
    };
    let values = slowest.iter().map(value).collect();
    Answer::of(label, values, worst.time == Measurement::Never)
}

fn downtime(analysis: &RunAnalysis) -> Answer {
    let mut rows: Vec<&Row> = run_rows(analysis).collect();
    if rows.is_empty() {
        return Answer::missing("downtime", "not measured", why_unmeasured(analysis));
    }
    rows.sort_by(|a, b| b.downtime_ms.rank().total_cmp(&a.downtime_ms.rank()));
    let value = |row: &&Row| AnswerValue {
        text: format!("{}{}", downtime_prefix(row), describe_time(row.downtime_ms)),
        scope: class_label(&analysis.history, row),
    };
    let still_down = rows.iter().any(|row| row.time_to_recover_ms == Measurement::Never);
    Answer::of("downtime", rows.iter().map(value).collect(), still_down)
}

/// Returns the prefix that marks the downtime as a lower bound, if the outage outlasted the run.
fn downtime_prefix(row: &Row) -> &'static str {
    match (row.time_to_recover_ms, row.downtime_ms) {
        (Measurement::Never, Measurement::Value { .. }) => "≥ ",
        _ => "",
    }
}

fn describe_time(time: Measurement) -> String {
    match time {
        Measurement::Never => "not recovered".to_owned(),
        Measurement::None => "not measured".to_owned(),
        _ => time.with_bound(),
    }
}

/// Describes the data loss. The count is 0 only if `lost-acked` passed.
fn writes_lost(analysis: &RunAnalysis) -> Answer {
    let label = "acknowledged writes lost";
    let DataLoss {
        acknowledged,
        lost,
        unverified,
        delivery_only,
    } = match analysis.checked_data_loss() {
        Ok(loss) => loss,
        Err(reason) => return Answer::missing(label, "not checked", format!("data loss was not checked: {reason}")),
    };
    let mut scope = match (lost, unverified, analysis.loss_verdict()) {
        // With acknowledged writes, the check is not exercised only if the guarantee allows loss.
        (0, 0, Some(Verdict::Pass | Verdict::NotExercised)) | (1.., 0, _) => "exact".to_owned(),
        (1.., _, _) => format!("up to {unverified} more could not be verified"),
        (0, _, Some(Verdict::Fail)) => {
            let reason = "`lost-acked` is violated, although no acknowledged write is missing from the final read";
            return Answer {
                alarming: true,
                ..Answer::missing(label, "check violated", reason)
            };
        }
        (0, 0, _) => {
            let reason = format!("unknown: all {acknowledged} are stored, but `lost-acked` is inconclusive");
            return Answer::missing(label, "unknown", reason);
        }
        (0, _, _) => {
            let reason = format!("unknown: {unverified} of {acknowledged} could not be verified");
            return Answer::missing(label, "unknown", reason);
        }
    };
    let systems = analysis.history.systems.values();
    if delivery_only == acknowledged {
        scope.push_str("; delivery only");
    } else if delivery_only > 0 {
        scope = format!("{scope}; delivery only for {delivery_only}");
    } else if lost > 0 && systems.clone().any(|it| it.has_consumer()) {
        let unstored = systems.flat_map(lost_writes).count() as u64;
        let undelivered = lost.saturating_sub(unstored);
        scope = format!("{scope}; {unstored} not stored, {undelivered} stored but not delivered");
    }
    let text = format!("{lost} of {acknowledged}");
    Answer::of(label, vec![AnswerValue { text, scope }], lost > 0)
}
