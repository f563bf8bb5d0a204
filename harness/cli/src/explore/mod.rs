//! `firedrill explore`: runs a scenario under seeded random fault schedules, and shrinks the first one that violates a
//! check to a minimal scenario file.

mod candidate;

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use firedrill::{plan, scenario};
use firedrill_core::base::Exit;
use firedrill_proto::firedrill::v1 as wire;
use serde::Serialize;

use self::candidate::Candidate;
use crate::{
    batch::{self, Job},
    error::{Ended, OrExit as _, fail},
    output::{Format, github, note, out, out_json},
    run,
    runtime::{self, Signals},
    scenarios,
};

const EXAMPLES: &str = "\
Examples:
  firedrill explore leader-kill                       try 20 schedules
  firedrill explore move-shard --runs 200 --seed 21   continue with the next 200
  firedrill explore ack-before-durable                find an injected bug and shrink its schedule

Each schedule is the scenario's own steps plus random process, power, clock and network faults, and runs on the sim
backend. Only checks count: the scenario's thresholds were written for its own steps, so they are ignored. The first
violation is shrunk until no step or load can be removed, and no duration, rate or user count halved, without losing it.

Exits with 7 if a check was violated, with 5 if half of the schedules or more had no verdict, and otherwise with 0.";

/// Shrinking needs runs that repeat exactly.
const BACKEND: &str = "sim";
/// Maximum number of runs spent on shrinking.
const SHRINK_RUNS_MAX: u32 = 300;

/// Arguments of `explore`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Scenario file, or the name of a scenario in scenarios/
    scenario: String,
    /// Number of schedules to try
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    runs: u32,
    /// Random faults per schedule
    #[arg(long, value_name = "N", default_value_t = 6, value_parser = clap::value_parser!(u32).range(1..=50))]
    faults: u32,
    /// Seed of the first schedule; the others follow consecutively
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Results go to a new DIR/explore-N
    #[arg(long, value_name = "DIR", default_value = "runs")]
    out: PathBuf,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    format: Format,
}

/// The result, as `--format json` prints it.
#[derive(Debug, Default, Serialize)]
struct Summary {
    /// Number of schedules that passed all checks.
    passed: u32,
    /// Seeds of the schedules that ended without a verdict.
    without_verdict: Vec<u64>,
    violation: Option<Violation>,
}

/// A violation and its smallest known reproduction.
#[derive(Debug, Serialize)]
struct Violation {
    seed: u64,
    check: String,
    /// Number of steps before and after shrinking.
    steps_found: usize,
    steps: usize,
    /// False if shrinking stopped at its limit of runs.
    is_minimal: bool,
    /// The shrunk scenario and the directory of its run.
    file: PathBuf,
    run: PathBuf,
}

/// How one run ended.
enum Verdict {
    Passed,
    Violated(BTreeSet<String>),
    /// The scenario was invalid, or the run inconclusive.
    None(String),
}

pub(crate) fn main(args: &Args) -> Ended {
    let path = scenarios::find(&args.scenario).unwrap_or_else(|| args.scenario.as_str().into());
    let loaded = scenarios::load_variant(&path, scenario::SCALED, None)?;
    scenarios::check_runnable(&loaded, BACKEND)?;
    runtime::try_block_on(async { Ok(conclude(&explore(args, &loaded).await?, args.format)) })
}

async fn explore(args: &Args, loaded: &scenario::LoadedScenario) -> Ended<Summary> {
    let base = Candidate::new(loaded).or_exit(Exit::Internal)?;
    let mut runner = Runner {
        signals: Signals::listen_or_report()?,
        dir: batch::create_numbered_dir(&args.out, "explore").or_exit(Exit::Internal)?,
    };
    let mut summary = Summary::default();
    for index in 0..args.runs {
        let seed = args.seed.wrapping_add(u64::from(index));
        let candidate = base.with_random_faults(seed, args.faults);
        let progress = format!("[{}/{}] seed {seed}", index + 1, args.runs);
        match runner.try_candidate(&candidate).await? {
            Verdict::Passed => {
                note(&format!("{progress}: passed"));
                summary.passed += 1;
            }
            Verdict::None(why) => {
                note(&format!("{progress}: no verdict: {why}"));
                summary.without_verdict.push(seed);
            }
            Verdict::Violated(checks) => {
                let check = checks.into_iter().next().unwrap_or_default();
                note(&format!("{progress}: violates {check}; shrinking"));
                summary.violation = Some(runner.shrink(candidate, check).await?);
                break;
            }
        }
    }
    // Removes the directory only if it is empty.
    let _ = fs::remove_dir(&runner.dir);
    Ok(summary)
}

fn conclude(summary: &Summary, format: Format) -> Exit {
    let undecided = summary.without_verdict.len();
    let counts = format!("{} schedules passed, and {undecided} had no verdict", summary.passed);
    let (exit, text) = match &summary.violation {
        Some(found) => {
            let limit = if found.is_minimal {
                ""
            } else {
                ", until the limit of runs"
            };
            let text = format!(
                "FAIL: seed {} violates {}. Shrunk from {} steps to {}{limit}.\n  rerun:  firedrill run --backend sim {}\n  report: {}",
                found.seed,
                found.check,
                found.steps_found,
                found.steps,
                found.file.display(),
                found.run.join("report.html").display(),
            );
            (Exit::Violation, text)
        }
        None if undecided >= summary.passed as usize => (Exit::Inconclusive, format!("INCONCLUSIVE: {counts}.")),
        None => (Exit::Pass, format!("No violation found: {counts}.")),
    };
    match (format, &summary.violation) {
        (Format::Json, _) => out_json(summary),
        (Format::Github, Some(found)) => out(&github("error", &found.file.display().to_string(), 0, 0, &text)),
        _ => out(&(text + "\n")),
    }
    exit
}

/// Runs candidates below a new directory.
struct Runner {
    signals: Signals,
    dir: PathBuf,
}

impl Runner {
    /// Applies simplifications that keep `check` violated, until none does.
    async fn shrink(&mut self, found: Candidate, check: String) -> Ended<Violation> {
        self.write("found.yaml", &found)?;
        let file = self.write("minimal.yaml", &found)?;
        note(&format!("  the smallest schedule so far is kept in {}", file.display()));
        let steps_found = found.step_count();
        let mut smallest = found;
        let mut runs = 0;
        // A pass continues at the position of its last success, and another pass follows any that had one.
        let (mut position, mut has_shrunk) = (0, false);
        let is_minimal = loop {
            let Some(simpler) = smallest.simplifications().into_iter().nth(position) else {
                if !has_shrunk {
                    break true;
                }
                (position, has_shrunk) = (0, false);
                continue;
            };
            if runs == SHRINK_RUNS_MAX {
                break false;
            }
            runs += 1;
            if matches!(self.try_candidate(&simpler).await?, Verdict::Violated(checks) if checks.contains(&check)) {
                if simpler.step_count() < smallest.step_count() {
                    note(&format!("  {} steps after {runs} runs", simpler.step_count()));
                }
                self.write("minimal.yaml", &simpler)?;
                (smallest, has_shrunk) = (simpler, true);
            } else {
                position += 1;
            }
        };
        let run = self.dir.join("minimal");
        if !matches!(self.run(&smallest, &file, &run).await?, Verdict::Violated(checks) if checks.contains(&check)) {
            return fail(
                Exit::Internal,
                format!("{} did not violate {check} again", file.display()),
            );
        }
        Ok(Violation {
            seed: smallest.seed(),
            check,
            steps_found,
            steps: smallest.step_count(),
            is_minimal,
            file,
            run,
        })
    }

    fn write(&self, name: &str, candidate: &Candidate) -> Ended<PathBuf> {
        let file = self.dir.join(name);
        fs::write(&file, candidate.yaml()).or_fail_to(format!("write {}", file.display()), Exit::Internal)?;
        Ok(file)
    }

    /// Runs a candidate without keeping its files.
    async fn try_candidate(&mut self, candidate: &Candidate) -> Ended<Verdict> {
        let scratch = tempfile::tempdir_in(&self.dir).or_exit(Exit::Internal)?;
        self.run(candidate, Path::new("schedule.yaml"), &scratch.path().join("run"))
            .await
    }

    async fn run(&mut self, candidate: &Candidate, file: &Path, dir: &Path) -> Ended<Verdict> {
        let (path, yaml) = (file.display().to_string(), candidate.yaml());
        let loaded = match scenario::read(&path, &yaml) {
            Ok(loaded) => loaded,
            Err(error) => return Ok(Verdict::None(error.to_string())),
        };
        if let Err(error) = plan::plan(&loaded, None, BACKEND) {
            return Ok(Verdict::None(error.to_string()));
        }
        let job = Job {
            yaml,
            path,
            scenario: loaded.scenario.name.as_str().to_owned(),
            seed: candidate.seed(),
            dir: Some(dir.to_owned()),
        };
        let (exit, ended) = run::run_silently(&job, BACKEND, &mut self.signals)
            .await
            .or_exit(Exit::Internal)?;
        if exit == Exit::Interrupted || self.signals.any_received() {
            return fail(Exit::Interrupted, format!("interrupted at seed {}", job.seed));
        }
        let failed = ended
            .checks
            .iter()
            .filter(|check| check.verdict() == wire::Verdict::Fail);
        let violated: BTreeSet<String> = failed.map(|check| check.name.clone()).collect();
        Ok(match exit {
            Exit::Pass => Verdict::Passed,
            Exit::Violation if !violated.is_empty() => Verdict::Violated(violated),
            _ => Verdict::None(format!("exit {}: {}", exit.code(), ended.reasons.join("; "))),
        })
    }
}
