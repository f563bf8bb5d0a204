//! Turns schedules into jobs, and their outcomes into trials. The search depends only on those, so it resumes by asking the
//! scheduler for the same jobs again.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    time::Duration,
};

use firedrill::analysis::{checks::Verdict, verdict::BudgetVerdict};
use firedrill_core::{
    base::Exit,
    history::{Class, HarnessKind},
};

use super::schedule::Schedule;
use crate::{
    error::{Ended, OrExit as _},
    output::note,
    scheduler::{Job, Outcome, Scheduler},
};

/// In a trial's directory.
pub(super) const SCHEDULE: &str = "schedule.yaml";

/// A violated check, or an exceeded budget on loss or progress.
#[derive(Clone, Debug)]
pub(super) struct Failure {
    /// The check's name, or the budget.
    pub(super) check: String,
    pub(super) detail: String,
    pub(super) is_budget: bool,
}

/// The result of one run.
#[derive(Clone, Debug, Default)]
pub(super) struct Trial {
    /// The directories of the schedule and of this run of it, below the search's directory.
    pub(super) dir: PathBuf,
    pub(super) run: PathBuf,
    pub(super) took_ms: u64,
    pub(super) failures: Vec<Failure>,
    /// Why it neither passed nor failed.
    pub(super) no_verdict: Option<String>,
    /// The lower limit of its longest time from a heal to full recovery.
    pub(super) recovery_ms: Option<f64>,
    /// See [`Outcome::may_hide_failure`].
    pub(super) may_hide_failure: bool,
    /// Whether it has no verdict, and one of its faults met none of the system's traffic.
    pub(super) missed_traffic: bool,
    /// The systems whose nodes reported a leader. Only for a run without faults or without a verdict.
    pub(super) with_leader: BTreeSet<String>,
    /// Whether messages were delivered. Only for the same runs.
    pub(super) has_deliveries: bool,
}

impl Trial {
    pub(super) fn violates(&self, check: &str) -> bool {
        self.failures.iter().any(|it| it.check == check)
    }

    pub(super) fn describe(&self) -> String {
        let checks = Vec::from_iter(BTreeSet::from_iter(self.failures.iter().map(|it| &*it.check))).join(", ");
        match (&self.no_verdict, self.recovery_ms) {
            _ if !checks.is_empty() => format!("violates {checks}"),
            (Some(why), _) => format!("no verdict: {}", why.lines().next().unwrap_or_default()),
            (None, Some(ms)) => format!("passed, recovered in {:.1} s", ms / 1e3),
            (None, None) => "passed".to_owned(),
        }
    }

    fn of(outcome: &Outcome) -> Self {
        let (exit, result) = (outcome.exit, outcome.result.clone().unwrap_or_default());
        let checks = result.findings.iter().filter(|it| it.verdict == Verdict::Fail);
        let checks = checks.map(|it| Failure {
            check: it.name.to_owned(),
            detail: it.counterexample.clone().unwrap_or_default(),
            is_budget: false,
        });
        let budgets = result.budgets.iter().filter(|it| it.verdict == BudgetVerdict::Fail);
        let budgets = budgets.map(|it| Failure {
            // The budget on progress names its fault by a number that shrinking changes.
            check: match it.expr.parse::<firedrill_core::base::Expr>() {
                Ok(expr) if expr.select.contains_key("fault") => "progress_within".to_owned(),
                _ => it.expr.clone(),
            },
            detail: outcome.reasons.join("; "),
            is_budget: true,
        });
        let (failures, rows) = (Vec::from_iter(checks.chain(budgets)), &result.rows);
        let times = rows.iter().flat_map(|row| {
            ["time_to_full_recovery_ms", "time_to_recover_after_heal_ms"].map(|it| row.intervals_ms.get(it))
        });
        Self {
            no_verdict: (exit != Exit::Pass && failures.is_empty()).then(|| outcome.reasons.join("\n")),
            took_ms: outcome.duration_ms() as u64,
            recovery_ms: times.flatten().map(|[low, _]| low.max(0.0).round()).reduce(f64::max),
            may_hide_failure: outcome.may_hide_failure(),
            failures,
            ..Self::default()
        }
    }
}

/// Gives the search the results of schedules.
pub(super) trait Runner {
    /// `label` starts the line that shows the progress.
    async fn run(&mut self, schedule: &Schedule, label: &str, time_left: Option<Duration>) -> Ended<Trial>;

    /// Names the schedules that the search expects to run next, so that they can start early.
    fn prepare<'a>(&mut self, schedules: impl Iterator<Item = &'a Schedule>) -> Ended<()>;

    /// Returns whether the next run of `schedule` has begun, early or before an interruption.
    fn has_started(&self, schedule: &Schedule) -> bool;

    fn elapsed_ms(&self) -> u64;
}

/// Runs schedules as the jobs `seed-SEED-HASH/run-N`.
pub(super) struct ScheduledRunner<'a> {
    pub(super) scheduler: Scheduler<'a>,
    backend: &'a str,
    /// How many runs of each schedule the search has seen, by directory.
    seen: BTreeMap<String, usize>,
    slowest_ms: Option<f64>,
}

impl<'a> ScheduledRunner<'a> {
    pub(super) const fn new(scheduler: Scheduler<'a>, backend: &'a str) -> Self {
        Self {
            scheduler,
            backend,
            seen: BTreeMap::new(),
            slowest_ms: None,
        }
    }

    /// Returns the name of the next job in `dir`, after skipping some.
    fn job_name(&self, dir: &str, skipped: usize) -> String {
        format!("{dir}/run-{}", self.seen.get(dir).unwrap_or(&0) + skipped + 1)
    }

    fn job(&self, schedule: &Schedule, name: String) -> Result<Job, String> {
        schedule.plan(self.backend)?;
        Ok(Job {
            path: self
                .scheduler
                .root()
                .join(&name)
                .with_file_name(SCHEDULE)
                .display()
                .to_string(),
            generated: Some(schedule.yaml()),
            name,
            ..Job::new(&schedule.load()?, schedule.seed())
        })
    }

    /// Also removes the files that a long search has no room for.
    fn evaluate(&mut self, schedule: &Schedule, outcome: &Outcome) -> Trial {
        let mut trial = Trial::of(outcome);
        if (schedule.steps().is_empty() || trial.no_verdict.is_some())
            && let Ok(analysis) = firedrill_analysis::verdict::analyze(&outcome.dir)
        {
            trial.missed_traffic = analysis.history.has_event(HarnessKind::NotTriggered);
            trial.has_deliveries = analysis
                .recovery
                .values()
                .any(|it| it.baselines.contains_key(&Class::Deliver));
            let systems = analysis.history.systems.into_values();
            trial.with_leader = systems
                .filter(|it| it.observed.iter().flat_map(|it| it.groups()).any(|it| it.leader))
                .map(|it| it.name)
                .collect();
        } else if outcome.exit == Exit::Pass && trial.recovery_ms <= self.slowest_ms {
            outcome.prune();
        }
        let _ = outcome
            .dir
            .canonicalize()
            .and_then(|dir| firedrill::controller::remove_node_data(&dir));
        if trial.no_verdict.is_none() && trial.recovery_ms > self.slowest_ms {
            self.slowest_ms = trial.recovery_ms;
        }
        trial.run = outcome
            .dir
            .strip_prefix(self.scheduler.root())
            .unwrap_or(&outcome.dir)
            .into();
        trial
    }
}

impl Runner for ScheduledRunner<'_> {
    async fn run(&mut self, schedule: &Schedule, label: &str, time_left: Option<Duration>) -> Ended<Trial> {
        let (dir, line) = (schedule.directory(), format!("{label} {}", schedule.outline()));
        let left = time_left.map(|it| format!("about {} left ", indicatif::HumanDuration(it)));
        self.scheduler.activity = Some(left.unwrap_or_default() + &line);
        let trial = match self.job(schedule, self.job_name(&dir, 0)) {
            Ok(job) => {
                let outcome = Box::pin(self.scheduler.wait(job)).await?;
                self.evaluate(schedule, &outcome)
            }
            Err(why) => {
                // If a program of the system has gone, no later schedule can run either.
                schedule
                    .with_steps(Vec::new())
                    .plan(self.backend)
                    .or_exit(Exit::Capability)?;
                self.scheduler.record_unplannable(self.job_name(&dir, 0))?;
                Trial {
                    no_verdict: Some(why),
                    ..Trial::default()
                }
            }
        };
        note(&format!("{line}: {} ({dir})", trial.describe()));
        *self.seen.entry(dir.clone()).or_default() += 1;
        Ok(Trial {
            dir: dir.into(),
            ..trial
        })
    }

    fn prepare<'a>(&mut self, schedules: impl Iterator<Item = &'a Schedule>) -> Ended<()> {
        let (mut dirs, mut names) = (Vec::new(), Vec::new());
        for schedule in schedules.take(self.scheduler.lookahead()) {
            let dir = schedule.directory();
            let name = self.job_name(&dir, dirs.iter().filter(|it| **it == dir).count());
            if !self.scheduler.is_submitted(&name)
                && let Ok(job) = self.job(schedule, name.clone())
            {
                self.scheduler.submit(job)?;
            }
            dirs.push(dir);
            names.push(name);
        }
        self.scheduler.withdraw_except(&names);
        Ok(())
    }

    fn has_started(&self, schedule: &Schedule) -> bool {
        self.scheduler.has_started(&self.job_name(&schedule.directory(), 0))
    }

    fn elapsed_ms(&self) -> u64 {
        self.scheduler.elapsed_ms()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_that_was_cut_off_may_hide_an_outage_without_an_end() {
        let cut_off = Outcome {
            exit: Exit::Inconclusive,
            ..Outcome::new(Job::default(), PathBuf::new(), Default::default())
        };
        assert!(Trial::of(&cut_off).may_hide_failure && !cut_off.may_be_replaced());
    }

    #[test]
    fn run_that_lost_stored_messages_or_whose_operation_timed_out_is_not_repeated() {
        use firedrill_analysis::verdict::{Cause, Reason, RunResult};
        let replaceable = [Cause::UnlimitedLoss, Cause::OperationTimedOut, Cause::GeneratorLagged].map(|cause| {
            let mut result = Box::<RunResult>::default();
            result.reasons.push(Reason {
                cause,
                text: String::new(),
            });
            let run = Outcome {
                exit: Exit::Inconclusive,
                result: Some(result),
                ..Outcome::new(Job::default(), PathBuf::new(), Default::default())
            };
            run.may_be_replaced()
        });
        assert_eq!(replaceable, [false, false, true]);
    }

    #[test]
    fn operation_that_did_not_end_may_be_a_hang() {
        let hangs = [("move_replica", "indeterminate"), ("move_replica", "skipped"), ("delay", "indeterminate")].map(|(kind, outcome)| {
            let fault = serde_json::json!({
                "id": "1", "kind": kind, "system": "main", "targets": [], "shards": [], "outcome": outcome, "evidence": "",
            });
            let mut result = Box::<firedrill_analysis::verdict::RunResult>::default();
            result.faults.push(serde_json::from_value(fault).unwrap());
            let run = Outcome {
                exit: Exit::Inconclusive,
                result: Some(result),
                ..Outcome::new(Job::default(), PathBuf::new(), Default::default())
            };
            Trial::of(&run).may_hide_failure
        });
        assert_eq!(hangs, [true, false, false]);
    }
}
