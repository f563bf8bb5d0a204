//! One run that the scheduler is asked for, and what came of it.

use std::path::{Path, PathBuf};

use firedrill::scenario::{LoadedScenario, Scenario, Settings};
use firedrill_analysis::{
    checks::Verdict,
    metrics::{Measurement, recovery::Row},
    verdict::{BudgetVerdict, Cause, RunResult, analyze},
};
use firedrill_core::{
    base::{
        Exit,
        expr::{Expr, Metric, Scope},
    },
    history::FaultOutcome,
};
use firedrill_fault::FaultGroup;
use firedrill_proto::firedrill::v1::RunEnded;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

/// A run to execute.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Job {
    /// Identifies the job in its batch, and is the path of its first attempt below the batch's directory.
    pub(crate) name: String,
    /// Contents of the scenario file.
    pub(crate) yaml: String,
    /// Path of the scenario file, as given.
    pub(crate) path: String,
    /// The text to write to `path` when the job starts, if the scenario was generated.
    pub(crate) generated: Option<String>,
    /// The scenario's name.
    pub(crate) scenario: String,
    pub(crate) settings: Settings,
    pub(crate) seed: u64,
    /// The exit code and the violated checks that count as success, with `--as-expected`.
    pub(crate) expected: Option<(u8, Vec<String>)>,
    /// By how much its load will rise at most, as a multiple of the first rate. For example, it is 2 for a load that triples.
    pub(crate) surge: f64,
    /// How long its steps take at most, or 0 if that is not known.
    pub(crate) steps_ms: u64,
}

impl Job {
    /// Creates the job `SCENARIO/SEED`, or in a sweep `SCENARIO/SETTINGS/SEED`.
    pub(crate) fn new(loaded: &LoadedScenario, seed: u64) -> Self {
        let (scenario, settings) = (loaded.scenario.name.to_string(), loaded.scenario.settings.clone());
        Self {
            name: match settings.is_empty() {
                true => format!("{scenario}/{seed}"),
                false => format!("{scenario}/{}/{seed}", directory_name(&settings)),
            },
            yaml: loaded.standalone_text(),
            path: loaded.path.clone(),
            scenario,
            settings,
            seed,
            surge: surge_of(&loaded.scenario),
            ..Self::default()
        }
    }

    /// Identifies what the job runs.
    pub(super) fn fingerprint(&self) -> String {
        format!("{:016x}-{}", xxh3_64(self.yaml.as_bytes()), self.seed)
    }
}

fn surge_of(scenario: &Scenario) -> f64 {
    let (mut first, mut peak) = (0.0_f64, 0.0);
    for rates in scenario.load.iter().map(|it| it.rate.rates()) {
        first += rates.first().unwrap_or(&0.0);
        peak += rates.into_iter().fold(0.0, f64::max);
    }
    let changes = scenario
        .steps
        .iter()
        .filter_map(|it| it.fault.get::<firedrill_fault::Load>());
    let factor = changes.map(|it| it.factor.get()).fold(1.0, f64::max);
    (factor * peak / first.max(1.0) - 1.0).max(0.0)
}

/// Returns text such as `nodes=3,rate=50/s`.
pub(crate) fn describe_settings(settings: &Settings) -> String {
    let each = settings
        .iter()
        .map(|(path, value)| format!("{}={value}", path.rsplit('.').next().unwrap_or(path)));
    Vec::from_iter(each).join(",")
}

fn directory_name(settings: &Settings) -> String {
    let text = describe_settings(settings);
    let safe = |it: char| {
        if it.is_ascii_alphanumeric() || "=,._-".contains(it) {
            it
        } else {
            '_'
        }
    };
    match String::from_iter(text.chars().map(safe).take(80)) {
        name if name == text => name,
        name => format!("{name}-{:06x}", xxh3_64(text.as_bytes()) >> 40),
    }
}

pub(super) fn exit_of(ended: &RunEnded) -> Exit {
    let code = u8::try_from(ended.exit_code).ok();
    code.and_then(Exit::from_code).unwrap_or(Exit::Internal)
}

fn may_hang_or_lose_data(result: &RunResult) -> bool {
    use Cause::{NodeTimedOut, NotReadBack, OperationTimedOut, UnlimitedLoss};
    let mut causes = result.reasons.iter().map(|it| it.cause);
    causes.any(|it| matches!(it, NodeTimedOut | OperationTimedOut | NotReadBack | UnlimitedLoss))
}

/// Returns whether an admin operation was not seen to end, for example because it was not accepted.
fn has_unfinished_operation(result: &RunResult) -> bool {
    let is_operation = |kind: &str| firedrill_fault::find(kind).is_some_and(|it| it.group == FaultGroup::Migration);
    let mut faults = result.faults.iter();
    faults.any(|it| it.outcome == FaultOutcome::Indeterminate && is_operation(&it.kind))
}

/// A finished run.
#[derive(Clone, Debug)]
pub(crate) struct Outcome {
    pub(crate) job: Job,
    pub(crate) dir: PathBuf,
    pub(crate) exit: Exit,
    /// Why it did not pass.
    pub(crate) reasons: Vec<String>,
    /// `None` if the run could not be analyzed.
    pub(crate) result: Option<Box<RunResult>>,
    /// The run's last event. Of a run from before a resumption, it has only `run_json`.
    pub(crate) ended: RunEnded,
    pub(crate) is_reused: bool,
}

impl Outcome {
    pub(crate) fn new(job: Job, dir: PathBuf, ended: RunEnded) -> Self {
        Self {
            job,
            dir,
            exit: exit_of(&ended),
            reasons: ended.reasons.clone(),
            result: serde_json::from_str(&ended.run_json).ok(),
            ended,
            is_reused: false,
        }
    }

    /// Creates the outcome of a run that did not complete, and will not be repeated.
    pub(super) fn abandoned(job: Job, dir: PathBuf, exit: Exit, why: String) -> Self {
        let (exit_code, reasons) = (exit.code().into(), vec![why]);
        Self::new(
            job,
            dir,
            RunEnded {
                exit_code,
                reasons,
                ..RunEnded::default()
            },
        )
    }

    /// Reads the run in `dir`, if it ran to its end, a node crashed or hung, a heal failed, or it had already failed when it was interrupted or killed.
    pub(crate) fn read(job: &Job, dir: &Path) -> Option<Self> {
        let written = std::fs::read_to_string(dir.join("run.json")).ok();
        let was_analyzed = written.is_some();
        let run_json = written.or_else(|| analyze(dir).ok()?.result.to_json().ok())?;
        let read = Self::new(
            job.clone(),
            dir.to_owned(),
            RunEnded {
                run_json,
                ..RunEnded::default()
            },
        );
        let result = read.result.as_ref()?;
        let crash_or_hang = match result.exit() {
            Exit::Internal if !result.exits.is_empty() => Some(Exit::Internal),
            Exit::HealFailed => Some(Exit::HealFailed),
            _ => may_hang_or_lose_data(result).then_some(Exit::Inconclusive),
        };
        let exit = result
            .completed()
            .filter(|_| was_analyzed)
            .or(read.proven_failure())
            .or(crash_or_hang)?;
        Some(Self {
            exit,
            reasons: read.reasons_for(exit),
            is_reused: true,
            ..read
        })
    }

    /// Returns the run's reasons, those that give `exit` first. A failure thus comes before the interruption that followed it.
    pub(super) fn reasons_for(&self, exit: Exit) -> Vec<String> {
        let mut reasons = Vec::from_iter(self.result.iter().flat_map(|it| &it.reasons));
        reasons.sort_by_key(|it| it.cause.exit() != exit);
        reasons.into_iter().map(|it| it.text.clone()).collect()
    }

    /// Returns a failure that the rest of an incomplete run could not have undone, such as a gap that was already too long.
    pub(super) fn proven_failure(&self) -> Option<Exit> {
        let result = self.result.as_ref()?;
        let only_grows =
            |expr: Expr| expr.holds(0.0) && (expr.metric.scope == Scope::Recovery || expr.metric.id == Metric::Lost);
        let mut exceeded = result
            .budgets
            .iter()
            .filter(|it| it.verdict == BudgetVerdict::Fail && it.actual.value().is_some());
        match result.exits().contains(&Exit::Violation) {
            true => Some(Exit::Violation),
            false => exceeded
                .any(|it| it.expr.parse().is_ok_and(only_grows))
                .then_some(Exit::Budget),
        }
    }

    /// Returns whether the run reached its end and was analyzed.
    pub(super) fn is_complete(&self) -> bool {
        self.result.as_ref().is_some_and(|it| it.completed().is_some())
    }

    pub(crate) const fn has_failed(&self) -> bool {
        matches!(self.exit, Exit::Budget | Exit::Violation)
    }

    /// Returns whether the run did not pass, and a node exited by itself or timed out, an admin operation did not end, the system
    /// was not back or not readable at the end, or it lost messages that no budget limits.
    ///
    /// A run without a result counts too, because `--timeout` ends just those runs in which the system does not come back.
    pub(crate) fn may_hide_failure(&self) -> bool {
        let Some(result) = &self.result else { return true };
        let is_stuck = |row: &Row| {
            [
                row.time_to_recover_ms,
                row.time_to_full_recovery_ms,
                row.replica_catch_up_ms,
            ]
            .contains(&Measurement::Never)
        };
        self.exit != Exit::Pass
            && (!result.exits.is_empty()
                || may_hang_or_lose_data(result)
                || has_unfinished_operation(result)
                || result.rows.iter().any(|row| row.is_summary() && is_stuck(row)))
    }

    /// Returns whether another attempt may take this run's place. Every kind of repetition asks this.
    ///
    /// A failure always stands: the analysis has already withdrawn each one that the host can explain, and repeating any other
    /// could turn a rare bug into a pass. For the same reason, a crash or a hang stands.
    pub(crate) fn may_be_replaced(&self) -> bool {
        matches!(self.exit, Exit::Pass | Exit::Inconclusive | Exit::Internal) && !self.may_hide_failure()
    }

    pub(crate) fn verdict(&self) -> &'static str {
        self.result.as_ref().map_or(Verdict::Unknown, |it| it.verdict).as_str()
    }

    pub(crate) fn duration_ms(&self) -> f64 {
        self.result.as_ref().map_or(0.0, |it| it.duration_ms)
    }

    /// Returns how the run differs from [`Job::expected`], which defaults to a pass.
    pub(crate) fn surprise(&self) -> Option<String> {
        let (code, checks) = self.job.expected.clone().unwrap_or_default();
        let Some(result) = self.result.as_ref().filter(|it| it.completed().is_some()) else {
            return Some(format!("the run did not complete: {}", self.reasons.join("; ")));
        };
        if self.exit.code() != code {
            return Some(format!("exit {}, expected {code}", self.exit.code()));
        }
        let violated = result
            .findings
            .iter()
            .filter(|it| it.verdict == Verdict::Fail && it.counterexample.is_some());
        let missing = checks
            .iter()
            .find(|name| !violated.clone().any(|it| it.name == name.as_str()));
        missing.map(|name| format!("check {name} found no counterexample"))
    }

    /// Returns what the run contributes to the exit code of its batch.
    pub(crate) fn exit_of_batch(&self) -> Exit {
        match self.surprise() {
            None => Exit::Pass,
            Some(_) => Exit::worst([self.exit, Exit::Inconclusive]),
        }
    }

    /// Removes all files but run.json, which a resumption reads.
    pub(crate) fn prune(&self) {
        for path in std::fs::read_dir(&self.dir)
            .into_iter()
            .flatten()
            .flatten()
            .map(|it| it.path())
        {
            // What cannot be removed costs only space.
            let _ = match path.file_name().and_then(|it| it.to_str()) {
                Some("run.json") => continue,
                Some("logs") => std::fs::remove_dir_all(path),
                _ => std::fs::remove_file(path),
            };
        }
    }
}
