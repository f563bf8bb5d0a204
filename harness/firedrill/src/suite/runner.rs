//! Runs one scenario inside the test process, retrying inconclusive runs.

use std::{
    fs,
    path::{Path, PathBuf},
};

use firedrill_analysis::checks::Verdict;
use firedrill_core::base::Exit;

use super::error::SuiteError;
use crate::{
    controller::{Controller, LiveEvent, RunOutcome, StartRequest, create_test_run_dir},
    plan, scenario,
};

/// Number of runtime worker threads, the same as in the CLI.
const WORKERS: usize = 2;

/// A finished run.
struct Run {
    ended: RunOutcome,
    /// The run directory.
    dir: PathBuf,
}

/// Runs every seed and setting of a scenario, each up to `tries` times while it is inconclusive. The error holds the reasons and
/// summary of the first run that does not end as the scenario expects.
pub(super) fn run_scenario(name: &str, file: &Path, backend: &str, tries: u32) -> Result<(), SuiteError> {
    let loaded = scenario::load(file).map_err(|error| SuiteError::Scenario(error.into()))?;
    let plan = plan::plan(&loaded, None, backend).map_err(|error| SuiteError::Plan {
        file: file.to_owned(),
        source: error.into(),
    })?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(WORKERS)
        .enable_all()
        .build()
        .map_err(SuiteError::Runtime)?;
    let combinations = loaded.combinations(&scenario::Grid::new());
    let combinations = combinations.map_err(|error| SuiteError::Scenario(error.into()))?;
    for (loaded, offset) in combinations
        .iter()
        .flat_map(|it| (0..u64::from(plan.repeat)).map(move |offset| (it, offset)))
    {
        let run_once = || -> Result<Run, SuiteError> {
            let dir = create_test_run_dir(name).map_err(SuiteError::RunDir)?;
            let request = StartRequest {
                yaml: loaded.text.clone(),
                path: file.display().to_string(),
                seed: Some(plan.seed.wrapping_add(offset)),
                backend: backend.to_owned(),
                dir: Some(dir.clone()),
                ..StartRequest::default()
            };
            let ended = runtime.block_on(run(request))?;
            Ok(Run { ended, dir })
        };
        // The test runner has not ended the line with the test's name yet.
        let log = |message: String| eprintln!("\n{name}: {message}");
        let run = run_until_conclusive(tries, run_once, log)?;
        run.check(plan.expect.exit, &plan.expect.violates)?;
        run.remove_dir(log);
    }
    Ok(())
}

async fn run(request: StartRequest) -> Result<RunOutcome, SuiteError> {
    let controller = Controller::new();
    let run = controller.start(request)?;
    let mut events = controller.feed(&run.id)?.follow();
    while let Some(event) = events.recv().await {
        if let LiveEvent::RunOutcome(ended) = event {
            controller.shut_down().await;
            return Ok(ended);
        }
    }
    Err(SuiteError::EventsEnded)
}

/// Calls `run_once` until a run is conclusive, at most `tries` times, and returns the last run. Logs the reasons for
/// each retry and removes the directories of the earlier runs.
fn run_until_conclusive(
    tries: u32,
    mut run_once: impl FnMut() -> Result<Run, SuiteError>,
    mut log: impl FnMut(String),
) -> Result<Run, SuiteError> {
    for number in 1..tries {
        let run = run_once()?;
        if !run.ended_with(Exit::Inconclusive) {
            return Ok(run);
        }
        let reasons = run.ended.reasons.join("; ");
        log(format!("try {number} of {tries} was inconclusive, retrying: {reasons}"));
        run.remove_dir(&mut log);
    }
    run_once()
}

impl Run {
    fn ended_with(&self, exit: Exit) -> bool {
        self.ended.exit_code == i32::from(exit.code())
    }

    /// Fails unless the run ended with `exit`, by default 0, and violated every check in `violates`.
    fn check(&self, exit: Option<u8>, violates: &[String]) -> Result<(), SuiteError> {
        if self.ended.exit_code != i32::from(exit.unwrap_or(Exit::Pass.code())) {
            let expected = exit.map(|code| format!("expected exit {code}, but got: "));
            let report = expected.unwrap_or_default() + &self.report();
            return Err(SuiteError::NotPassed { report });
        }
        let findings = self.ended.results.as_ref().map_or(&[][..], |it| &it.findings);
        let violated = |name: &str| findings.iter().any(|it| it.name == name && it.verdict == Verdict::Fail);
        match violates.iter().find(|name| !violated(name)) {
            Some(name) => Err(SuiteError::NotPassed {
                report: format!("expected a violation of {name}, but got: {}", self.report()),
            }),
            None => Ok(()),
        }
    }

    /// Removes the run directory. A failure is only logged, since it does not reflect on the system: for example, a
    /// container running as another user may have written to a volume.
    fn remove_dir(&self, mut log: impl FnMut(String)) {
        if let Err(error) = fs::remove_dir_all(&self.dir) {
            log(format!("failed to remove {}: {error}", self.dir.display()));
        }
    }

    fn report(&self) -> String {
        let message = if self.ended_with(Exit::Inconclusive) {
            "inconclusive"
        } else {
            self.ended.verdict.unwrap_or(Verdict::Unknown).as_str()
        };
        format!(
            "{message} (exit {})\n{}\n{}\n{}",
            self.ended.exit_code,
            self.ended.reasons.join("\n"),
            self.ended.summary,
            self.dir.join("report.html").display()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_only_inconclusive_runs_up_to_the_limit() {
        const INCONCLUSIVE: Exit = Exit::Inconclusive;
        // Each case has the allowed tries, the exit code of each attempt and the expected number of attempts.
        for (tries, exits, expected) in [
            (3, &[INCONCLUSIVE, INCONCLUSIVE, Exit::Pass, INCONCLUSIVE], 3),
            (3, &[INCONCLUSIVE, INCONCLUSIVE, INCONCLUSIVE, Exit::Pass], 3),
            (3, &[INCONCLUSIVE, Exit::Violation, Exit::Pass, INCONCLUSIVE], 2),
            (3, &[Exit::Budget, Exit::Pass, INCONCLUSIVE, INCONCLUSIVE], 1),
            (3, &[Exit::Internal, Exit::Pass, INCONCLUSIVE, INCONCLUSIVE], 1),
            (1, &[INCONCLUSIVE, Exit::Pass, INCONCLUSIVE, INCONCLUSIVE], 1),
        ] {
            let top = tempfile::tempdir().unwrap();
            let (mut runs, mut report) = (0_usize, Vec::new());
            let run_once = || {
                let dir = top.path().join(runs.to_string());
                fs::create_dir(&dir).unwrap();
                let ended = RunOutcome {
                    exit_code: exits[runs].code().into(),
                    reasons: vec![format!("reason {runs}")],
                    ..RunOutcome::default()
                };
                runs += 1;
                Ok(Run { ended, dir })
            };
            let last = run_until_conclusive(tries, run_once, |message| report.push(message)).unwrap();
            assert_eq!(runs, expected, "{exits:?}");
            assert!(last.ended_with(exits[runs - 1]));
            assert_eq!(report.len(), runs - 1, "{report:?}");
            for (number, message) in report.iter().enumerate() {
                assert!(message.ends_with(&format!("reason {number}")), "{message}");
            }
            // Only the last run's directory is kept.
            assert!(last.dir.is_dir());
            assert_eq!(fs::read_dir(top.path()).unwrap().count(), 1);
        }
    }

    #[test]
    fn negative_control_must_fail_as_expected() {
        let finding = |name, verdict| firedrill_analysis::checks::Finding {
            name,
            verdict,
            ..Default::default()
        };
        let results = || firedrill_analysis::verdict::RunResult {
            findings: vec![finding("a", Verdict::Fail), finding("b", Verdict::Pass)],
            ..Default::default()
        };
        let run = |exit_code| Run {
            ended: RunOutcome {
                exit_code,
                results: Some(results().into()),
                ..RunOutcome::default()
            },
            dir: PathBuf::new(),
        };
        assert!(run(0).check(None, &[]).is_ok());
        assert!(run(7).check(None, &[]).is_err());
        assert!(run(0).check(Some(7), &[]).is_err());
        assert!(run(7).check(Some(7), &["a".into()]).is_ok());
        assert!(run(7).check(Some(7), &["a".into(), "b".into()]).is_err());
    }

    #[test]
    fn failed_directory_removal_is_only_logged() {
        let top = tempfile::tempdir().unwrap();
        // Removing a missing directory fails for every user, including root.
        let dir = top.path().join("absent");
        let mut exits = [Exit::Inconclusive, Exit::Pass].into_iter();
        let run_once = || {
            let ended = RunOutcome {
                exit_code: exits.next().unwrap().code().into(),
                ..RunOutcome::default()
            };
            Ok(Run {
                ended,
                dir: dir.clone(),
            })
        };
        let mut report = Vec::new();
        let last = run_until_conclusive(2, run_once, |message| report.push(message)).unwrap();
        assert!(last.ended_with(Exit::Pass));
        last.remove_dir(|message| report.push(message));
        let left = report
            .iter()
            .filter(|message| message.contains(&*dir.to_string_lossy()));
        assert_eq!(left.count(), 2, "{report:?}");
    }
}
