//! Runs one schedule, and keeps a journal of the results. The search depends only on those, so it resumes by replaying
//! them.

use std::{
    collections::{BTreeSet, VecDeque},
    fs::{self, File},
    io::{Read as _, Write as _},
    path::{Path, PathBuf},
};

use firedrill::analysis::{
    metrics::{Measurement, recovery::Row},
    verdict::RunResult,
};
use firedrill_core::{
    base::{Exit, RunClock},
    history::HarnessKind,
};
use firedrill_proto::firedrill::v1::{RunEnded, Verdict};
use serde::{Deserialize, Serialize};

use super::schedule::Schedule;
use crate::{
    batch::{self, Job},
    error::{Ended, OrExit as _, fail},
    output::note,
    run,
    runtime::Signals,
    spinner::spinner,
};

const JOURNAL: &str = "trials.jsonl";
/// In a trial's directory.
pub(super) const SCHEDULE: &str = "schedule.yaml";
pub(super) const RUN: &str = "run";

/// A violated check, or an exceeded budget on loss.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Failure {
    /// The check's name, or the budget.
    pub(super) check: String,
    pub(super) detail: String,
    pub(super) is_budget: bool,
}

/// The result of one run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Trial {
    /// Identifies the backend and the scenario.
    pub(super) fingerprint: String,
    /// Below the search's directory.
    pub(super) dir: PathBuf,
    pub(super) took_ms: u64,
    pub(super) failures: Vec<Failure>,
    /// Why it neither passed nor failed.
    pub(super) no_verdict: Option<String>,
    /// The lower limit of its longest time from a heal to full recovery.
    pub(super) recovery_ms: Option<f64>,
    pub(super) never_recovered: bool,
    /// Whether it has no verdict, and one of its faults met none of the system's traffic.
    pub(super) missed_traffic: bool,
    /// The systems whose nodes reported a leader. Only for a run without faults or without a verdict.
    pub(super) with_leader: BTreeSet<String>,
}

impl Trial {
    pub(super) fn violates(&self, check: &str) -> bool {
        self.failures.iter().any(|it| it.check == check)
    }

    pub(super) fn describe(&self) -> String {
        let checks = Vec::from_iter(self.failures.iter().map(|it| &*it.check)).join(", ");
        match (&self.no_verdict, self.recovery_ms) {
            _ if !checks.is_empty() => format!("violates {checks}"),
            (Some(why), _) => format!("no verdict: {}", why.lines().next().unwrap_or_default()),
            (None, Some(ms)) => format!("passed, recovered in {:.1} s", ms / 1e3),
            (None, None) => "passed".to_owned(),
        }
    }

    fn of(exit: Exit, ended: &RunEnded) -> Self {
        let checks = ended.checks.iter().filter(|it| it.verdict() == Verdict::Fail);
        let checks = checks.map(|it| Failure {
            check: it.name.clone(),
            detail: it.detail.clone(),
            is_budget: false,
        });
        let budgets = ended.budgets.iter().filter(|it| it.verdict() == Verdict::Fail);
        let budgets = budgets.map(|it| Failure {
            check: it.expression.clone(),
            detail: ended.reasons.join("; "),
            is_budget: true,
        });
        let failures = Vec::from_iter(checks.chain(budgets));
        let rows = serde_json::from_str::<RunResult>(&ended.run_json)
            .map(|it| it.rows)
            .unwrap_or_default();
        let times = rows.iter().flat_map(|row| {
            ["time_to_full_recovery_ms", "time_to_recover_after_heal_ms"].map(|it| row.intervals_ms.get(it))
        });
        let is_stuck = |row: &Row| {
            [
                row.time_to_recover_ms,
                row.time_to_full_recovery_ms,
                row.replica_catch_up_ms,
            ]
            .contains(&Measurement::Never)
        };
        Self {
            no_verdict: (exit != Exit::Pass && failures.is_empty()).then(|| ended.reasons.join("\n")),
            recovery_ms: times.flatten().map(|[low, _]| low.max(0.0).round()).reduce(f64::max),
            never_recovered: exit != Exit::Pass && rows.iter().any(|row| row.is_summary() && is_stuck(row)),
            failures,
            ..Self::default()
        }
    }
}

/// Gives the search the results of schedules.
pub(super) trait Runner {
    /// `label` starts the line that shows the progress.
    async fn run(&mut self, schedule: &Schedule, label: &str) -> Ended<Trial>;

    /// Returns whether results from before an interruption are left.
    fn is_replaying(&self) -> bool;
}

/// Runs each schedule in a new directory below `dir`.
pub(super) struct JournalledRunner {
    dir: PathBuf,
    backend: String,
    signals: Signals,
    journal: File,
    recorded: VecDeque<Trial>,
    slowest_ms: Option<f64>,
}

impl JournalledRunner {
    pub(super) fn open(dir: &Path, backend: &str, resumes: bool) -> Ended<Self> {
        let (path, mut text) = (dir.join(JOURNAL), Vec::new());
        let action = format!("open the search's journal {}", path.display());
        let mut journal = File::options()
            .read(true)
            .append(true)
            .create_new(!resumes)
            .open(&path)
            .or_fail_to(&action, Exit::Usage)?;
        journal
            .try_lock()
            .or_else(|_| fail(Exit::Usage, format!("another search is using {}", dir.display())))?;
        journal.read_to_end(&mut text).or_fail_to(&action, Exit::Usage)?;
        // A crash may have torn the last line.
        text.truncate(text.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1));
        let recorded = serde_json::Deserializer::from_slice(&text)
            .into_iter()
            .collect::<Result<_, _>>()
            .or_fail_to(&action, Exit::Usage)?;
        journal.set_len(text.len() as u64).or_fail_to(&action, Exit::Internal)?;
        Ok(Self {
            dir: dir.to_owned(),
            backend: backend.to_owned(),
            signals: Signals::listen_or_report()?,
            journal,
            recorded,
            slowest_ms: None,
        })
    }

    async fn execute(&mut self, schedule: &Schedule, yaml: String) -> Ended<Trial> {
        let (dir, clock) = (
            batch::create_numbered_dir(&self.dir, "trial").or_exit(Exit::Internal)?,
            RunClock::start(),
        );
        let (file, run) = (dir.join(SCHEDULE), dir.join(RUN));
        fs::write(&file, schedule.yaml()).or_fail_to(format!("write {}", file.display()), Exit::Internal)?;
        let job = Job {
            yaml,
            path: file.display().to_string(),
            scenario: "explored".to_owned(),
            seed: schedule.seed(),
            dir: Some(run.clone()),
        };
        let ended = run::run_silently(&job, &self.backend, &mut self.signals).await;
        let (exit, ended) = ended.unwrap_or_else(|error| {
            (
                Exit::Invalid,
                RunEnded {
                    reasons: vec![error.to_string()],
                    ..RunEnded::default()
                },
            )
        });
        if exit == Exit::HealFailed {
            return fail(exit, ended.reasons.join("\n"));
        } else if exit == Exit::Interrupted || self.signals.any_received() {
            return fail(
                Exit::Interrupted,
                format!(
                    "interrupted; to continue, repeat the command with --resume {}",
                    self.dir.display()
                ),
            );
        }
        let mut trial = Trial::of(exit, &ended);
        if (schedule.steps().is_empty() || trial.no_verdict.is_some())
            && let Ok(analysis) = firedrill_analysis::verdict::analyze(&run)
        {
            trial.missed_traffic = analysis.history.has_event(HarnessKind::NotTriggered);
            let systems = analysis.history.systems.into_values();
            trial.with_leader = systems
                .filter(|it| it.observed.iter().flat_map(|it| it.groups()).any(|it| it.leader))
                .map(|it| it.name)
                .collect();
        } else if exit == Exit::Pass && trial.recovery_ms <= self.slowest_ms {
            let _ = fs::remove_dir_all(&run);
        }
        // A long search would fill the disk with the nodes' data.
        let _ = fs::remove_dir_all(run.join(firedrill::controller::NODE_DATA));
        Ok(Trial {
            dir: dir.file_name().unwrap_or_default().into(),
            took_ms: clock.now().0 / 1_000_000,
            ..trial
        })
    }
}

impl Runner for JournalledRunner {
    async fn run(&mut self, schedule: &Schedule, label: &str) -> Ended<Trial> {
        let yaml = schedule
            .load()
            .map_or_else(|_| schedule.yaml(), |it| it.standalone_text());
        let fingerprint = format!("{} {:016x}", self.backend, xxhash_rust::xxh3::xxh3_64(yaml.as_bytes()));
        let line = format!("{label} {}", schedule.outline());
        let trial = match self.recorded.pop_front() {
            Some(trial) if trial.fingerprint == fingerprint => trial,
            Some(_) => {
                return fail(
                    Exit::Usage,
                    format!(
                        "{} holds another search; only --for and --runs may change when resuming",
                        self.dir.display()
                    ),
                );
            }
            None => {
                let _spinner = spinner(line.clone());
                let trial = Trial {
                    fingerprint,
                    ..Box::pin(self.execute(schedule, yaml)).await?
                };
                let record = format!("{}\n", serde_json::json!(trial));
                self.journal
                    .write_all(record.as_bytes())
                    .or_fail_to("write the search's journal", Exit::Internal)?;
                trial
            }
        };
        if trial.no_verdict.is_none() && trial.recovery_ms > self.slowest_ms {
            self.slowest_ms = trial.recovery_ms;
        }
        note(&format!("{line}: {} ({})", trial.describe(), trial.dir.display()));
        Ok(trial)
    }

    fn is_replaying(&self) -> bool {
        !self.recorded.is_empty()
    }
}
