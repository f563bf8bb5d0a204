//! The result of a search, as text, JSON and JUnit.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use firedrill_core::base::{Exit, stats::percentile};
use quick_junit::{NonSuccessKind, Report, TestCase, TestCaseStatus, TestSuite};
use serde::Serialize;

use super::{
    schedule::Schedule,
    search::Findings,
    trial::{SCHEDULE, Trial},
};

/// With fewer verdicts than this, a search without a violation is inconclusive.
const VERDICTS_MIN_PERCENT: usize = 90;

/// What a search adds to summary.json.
#[derive(Debug, Serialize)]
pub(super) struct Summary {
    #[serde(skip)]
    pub(super) exit: Exit,
    exit_code: u8,
    elapsed_ms: u64,
    passed: usize,
    failed: usize,
    /// The directories of these trials.
    without_verdict: Vec<PathBuf>,
    may_hide_failure: Vec<PathBuf>,
    /// The kinds of fault and the settings that could be drawn, and were in no schedule with a verdict.
    untried: Vec<String>,
    /// The scenario's `expect.checks`. Empty if all checks ran.
    only_checks: Vec<String>,
    recovery: Option<Recovery>,
    pub(super) violations: Vec<Violation>,
}

/// The longest time from a heal to full recovery in each schedule.
#[derive(Debug, Serialize)]
struct Recovery {
    sorted_ms: Vec<f64>,
    worst_faults: String,
    worst_file: PathBuf,
}

#[derive(Debug, Serialize)]
pub(super) struct Violation {
    check: String,
    detail: String,
    faults: String,
    /// Number of steps before and after shrinking.
    steps_found: usize,
    steps: usize,
    is_minimal: bool,
    reproduced: usize,
    trials: usize,
    control: Option<String>,
    /// The shrunk scenario and the directory of its run.
    pub(super) file: PathBuf,
    run: PathBuf,
}

impl Summary {
    /// `stopped` is why the search ended early.
    pub(super) fn new(base: &Schedule, findings: &Findings, dir: &Path, stopped: Option<Exit>) -> Self {
        let trials = || findings.schedules.iter().map(|it| &it.1);
        let dirs = |wanted: fn(&&Trial) -> bool| Vec::from_iter(trials().filter(wanted).map(|it| dir.join(&it.dir)));
        let (without_verdict, may_hide_failure) = (dirs(|it| it.no_verdict.is_some()), dirs(|it| it.may_hide_failure));
        let (decided, failed) = (
            trials().len() - without_verdict.len(),
            dirs(|it| !it.failures.is_empty()).len(),
        );
        let is_conclusive =
            decided * 100 >= trials().len().max(1) * VERDICTS_MIN_PERCENT && may_hide_failure.is_empty();
        let failures = findings.violations.iter().map(|it| {
            if it.failure.is_budget {
                Exit::Budget
            } else {
                Exit::Violation
            }
        });
        let exit = stopped.unwrap_or(failures.reduce(|a, b| Exit::worst([a, b])).unwrap_or(if is_conclusive {
            Exit::Pass
        } else {
            Exit::Inconclusive
        }));
        let mut untried = Vec::from_iter(findings.kinds.iter().map(ToString::to_string));
        untried.extend(base.settings().map(|(setting, _)| setting));
        for (schedule, _) in findings.schedules.iter().filter(|it| it.1.no_verdict.is_none()) {
            let kinds = schedule.kinds();
            let has_setting = |wanted: &str| schedule.settings().any(|(setting, is_own)| is_own && setting == wanted);
            untried.retain(|it| !kinds.contains(it.as_str()) && !has_setting(it));
        }
        let times = findings.by_recovery();
        let violations = findings.violations.iter().map(|it| Violation {
            check: it.failure.check.clone(),
            detail: it.failure.detail.clone(),
            faults: it.schedule.outline(),
            steps_found: it.steps_found,
            steps: it.schedule.steps().len(),
            is_minimal: it.is_minimal,
            reproduced: it
                .repeats
                .iter()
                .filter(|trial| trial.violates(&it.failure.check))
                .count(),
            trials: it.repeats.len(),
            control: it.control.as_ref().map(Trial::describe),
            file: dir.join(&it.trial.dir).join(SCHEDULE),
            run: dir.join(&it.trial.run),
        });
        Self {
            exit,
            exit_code: exit.code(),
            elapsed_ms: findings.elapsed_ms,
            passed: decided - failed,
            failed,
            without_verdict,
            may_hide_failure,
            untried,
            only_checks: base.listed_checks(),
            recovery: times.last().map(|(_, schedule, trial)| Recovery {
                sorted_ms: times.iter().map(|it| it.0).collect(),
                worst_faults: schedule.outline(),
                worst_file: dir.join(&trial.dir).join(SCHEDULE),
            }),
            violations: violations.collect(),
        }
    }

    pub(super) fn text(&self, backend: &str) -> String {
        let verdict = match self.exit {
            Exit::Pass => "No violation found",
            Exit::Budget | Exit::Violation => "FAIL",
            _ if self.violations.is_empty() => "INCONCLUSIVE",
            _ => "FAIL",
        };
        let (undecided, seconds) = (self.without_verdict.len(), self.elapsed_ms / 1000);
        let mut text = format!(
            "{verdict}: in {seconds} s, {} schedules passed, {} failed and {undecided} had no verdict.\n",
            self.passed, self.failed
        );
        if !self.untried.is_empty() {
            text += &format!("In no schedule with a verdict yet: {}.\n", self.untried.join(", "));
        }
        if !self.only_checks.is_empty() {
            let checks = self.only_checks.join(", ");
            text += &format!("The scenario's `expect.checks` limited the search to: {checks}.\n");
        }
        if let Some(it) = &self.recovery {
            let [min, median, p90, max] =
                [0, 50, 90, 100].map(|percent| percentile(&it.sorted_ms, percent).unwrap_or(0.0) / 1e3);
            text += &format!(
                "Recovery after a heal: min {min:.1} s, median {median:.1} s, p90 {p90:.1} s, max {max:.1} s\n"
            );
            text += &format!("  slowest:    {} ({})\n", it.worst_faults, it.worst_file.display());
        }
        for dir in &self.may_hide_failure {
            text += &format!(
                "Never recovered, crashed, hung, lost messages, or was cut off: {}\n",
                dir.display()
            );
        }
        for it in &self.violations {
            let limit = if it.is_minimal { "" } else { ", and may shrink further" };
            text += &format!("\n{}: {}\n", it.check, it.detail);
            text += &format!(
                "  faults:     {} (shrunk from {} steps to {}{limit})\n",
                it.faults, it.steps_found, it.steps
            );
            text += &format!("  reproduced: {} of {} times\n", it.reproduced, it.trials);
            text += &format!("  control:    {}\n", it.control.as_deref().unwrap_or("not run"));
            text += &format!(
                "  rerun:      firedrill run --backend {backend} {}\n",
                it.file.display()
            );
            text += &format!("  report:     {}\n", it.run.join("report.html").display());
        }
        text
    }

    /// Returns one test case for the search, and one for each schedule.
    pub(super) fn junit(&self, findings: &Findings, text: &str) -> Report {
        let mut suite = TestSuite::new("explore");
        let mut add = |name: String, mut status: TestCaseStatus, message: &str, ms| {
            status.set_message(message);
            let mut case = TestCase::new(name, status);
            case.set_classname("firedrill.explore")
                .set_time(Duration::from_millis(ms));
            suite.add_test_case(case);
        };
        let status = match self.exit {
            Exit::Pass => TestCaseStatus::success(),
            _ if self.violations.is_empty() => TestCaseStatus::non_success(NonSuccessKind::Error),
            _ => TestCaseStatus::non_success(NonSuccessKind::Failure),
        };
        add("search".to_owned(), status, text, self.elapsed_ms);
        for (schedule, trial) in &findings.schedules {
            let status = match trial.no_verdict {
                Some(_) => TestCaseStatus::skipped(),
                None if trial.failures.is_empty() => TestCaseStatus::success(),
                None => TestCaseStatus::non_success(NonSuccessKind::Failure),
            };
            add(
                format!("seed {}: {}", schedule.seed(), schedule.outline()),
                status,
                &trial.describe(),
                trial.took_ms,
            );
        }
        let mut report = Report::new("firedrill");
        report.add_test_suite(suite);
        report
    }
}
