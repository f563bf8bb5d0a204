//! Batches of runs: their output directories and their combined summary.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
};

use firedrill_analysis::runs::{Column, Readings, Scorecard, Sweep, SweepRun, describe_runs, spreads};
use firedrill_core::base::Exit;
use firedrill_report as report;
use serde_json::{Value, json};

use crate::{
    catalogue,
    error::{Ended, FileError, OrExit as _, fail},
    github,
    output::{Format, note, out, out_json},
    scheduler::{self, Job, Outcome, SUMMARY, Summary, describe_settings},
    threshold::Threshold,
};

const SWEEP_PAGE: &str = "sweep.html";
const SWEEP_TABLE: &str = "sweep.csv";
pub(crate) const JUNIT: &str = "junit.xml";
/// Number of directory names to try before giving up.
const BATCHES_MAX: u32 = 10_000;

/// Why an output directory could not be created.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OutputDirError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(
    "{} already has {BATCHES_MAX} directories named {prefix}-N; remove some, or choose a directory with --out",
    .runs.display()
)]
    Full { runs: PathBuf, prefix: String },
}

/// The value of `--shard`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shard {
    /// Counts from 1.
    number: usize,
    of: usize,
}

impl std::str::FromStr for Shard {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.split_once('/').map(|(number, of)| (number.parse(), of.parse())) {
            Some((Ok(number @ 1..), Ok(of @ ..=1000))) if number <= of => Ok(Self { number, of }),
            _ => Err("write I/N with I from 1 to N and N up to 1000, such as 1/4"),
        }
    }
}

impl Shard {
    /// Returns text such as `1/4`, or `None` if this shard is the whole batch.
    pub(crate) fn name(self) -> Option<String> {
        (self.of > 1).then(|| format!("{}/{}", self.number, self.of))
    }

    /// Returns consecutive jobs. Taking every Nth could give each setting of a sweep its own machine.
    pub(crate) fn select<T>(self, all: &[T]) -> &[T] {
        &all[all.len() * (self.number - 1) / self.of..all.len() * self.number / self.of]
    }
}

/// Fails if two jobs would share a directory.
pub(crate) fn refuse_duplicates(jobs: &[Job]) -> Ended<()> {
    let mut seen = BTreeSet::new();
    jobs.iter().find(|job| !seen.insert(&job.name)).map_or(Ok(()), |job| {
        let (name, seed) = (
            format!("{} {}", job.scenario, describe_settings(&job.settings)),
            job.seed,
        );
        fail(
            Exit::Usage,
            format!(
                "{} with seed {seed} is requested twice; name it once, or use --repeat for more seeds",
                name.trim_end()
            ),
        )
    })
}

/// Returns whether a scenario runs with different settings.
pub(crate) fn is_sweep(jobs: &[Job]) -> bool {
    jobs.windows(2)
        .any(|it| it[0].scenario == it[1].scenario && it[0].settings != it[1].settings)
}

/// Returns whether `dir` has the journal or the summary of a batch.
pub(crate) fn is_batch(dir: &Path) -> bool {
    dir.join(scheduler::JOURNAL).exists() || read_summary(dir).is_some()
}

fn read_summary(dir: &Path) -> Option<Value> {
    let summary: Value = serde_json::from_slice(&fs::read(dir.join(SUMMARY)).ok()?).ok()?;
    (summary["schema"] == scheduler::SUMMARY_SCHEMA).then_some(summary)
}

/// Returns [`Exit::Inconclusive`], and says why, if `dir` holds a batch that lacks a run. The histories alone cannot show
/// a run that never started, one that `--timeout` ended during its tear-down, or one that was deleted.
pub(crate) fn exit_if_incomplete(dir: &Path) -> Exit {
    inconclusive_if(dir, || why_unfinished(dir).or_else(|| why_run_is_missing(dir)))
}

/// Like [`exit_if_incomplete`], but accepts a batch whose runs have been deleted since it finished.
pub(crate) fn exit_if_unfinished(dir: &Path) -> Exit {
    inconclusive_if(dir, || why_unfinished(dir))
}

fn inconclusive_if(dir: &Path, why: impl FnOnce() -> Option<String>) -> Exit {
    is_batch(dir).then(why).flatten().map_or(Exit::Pass, |why| {
        note(&format!("inconclusive: {why}"));
        Exit::Inconclusive
    })
}

fn why_unfinished(dir: &Path) -> Option<String> {
    let is_finished = |it: &Value| it["stopped"].is_null() && it["excluded"].as_u64() <= Some(0);
    let shown = dir.display();
    let Some(summary) = read_summary(dir).filter(is_finished) else {
        return Some(format!("not every run of the batch in {shown} has completed"));
    };
    let shard = summary["shard"].as_str()?;
    Some(format!(
        "{shown} is only the shard {shard} of a batch; join the shards with --merge, and name only the result"
    ))
}

fn why_run_is_missing(dir: &Path) -> Option<String> {
    if !dir.join(scheduler::JOURNAL).is_file() {
        let shown = dir.display();
        return Some(format!(
            "the batch in {shown} has no {}; restore it",
            scheduler::JOURNAL
        ));
    }
    let Ok(runs) = scheduler::counted_runs(dir) else {
        return Some(format!(
            "the {} in {} cannot be read",
            scheduler::JOURNAL,
            dir.display()
        ));
    };
    // The search for runs passes over links and discarded directories.
    let is_skipped = |it: &Path| it.is_symlink() || it.join(scheduler::DISCARDED).exists();
    let is_missing =
        |run: &PathBuf| !crate::check::is_run(run) || run.ancestors().take_while(|it| *it != dir).any(is_skipped);
    Some(format!(
        "the run {} is missing from its batch; restore it",
        runs.into_iter().find(is_missing)?.display()
    ))
}

/// Removes what the batch in `dir` wrote when it last ended. Those files would call it complete even if it is killed now.
pub(crate) fn remove_results(dir: &Path) {
    for name in [
        SUMMARY,
        SWEEP_PAGE,
        SWEEP_TABLE,
        JUNIT,
        catalogue::JSON_FILE,
        catalogue::HTML_FILE,
    ] {
        // Each command writes only some of them.
        let _ = fs::remove_file(dir.join(name));
    }
}

pub(crate) fn is_non_empty(dir: &Path) -> bool {
    fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some())
}

/// Returns `named`, or else a new `runs/PREFIX-N`.
pub(crate) fn directory(named: Option<&Path>, prefix: &str) -> Ended<PathBuf> {
    named.map_or_else(
        || create_numbered_dir(Path::new("runs"), prefix).or_exit(Exit::Internal),
        |it| Ok(it.to_owned()),
    )
}

/// Creates the first unused directory `PREFIX-N` in `runs`.
///
/// # Errors
/// Fails on an I/O error, or if all numbers are in use.
pub(crate) fn create_numbered_dir(runs: &Path, prefix: &str) -> Result<PathBuf, OutputDirError> {
    fs::create_dir_all(runs).map_err(FileError::of("create", runs))?;
    for number in 1..=BATCHES_MAX {
        let dir = runs.join(format!("{prefix}-{number}"));
        match fs::create_dir(&dir) {
            Ok(()) => return Ok(dir),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(FileError::of("create", &dir)(error).into()),
        }
    }
    Err(OutputDirError::Full {
        runs: runs.to_owned(),
        prefix: prefix.to_owned(),
    })
}

/// Describes a finished run in one line.
pub(crate) fn line(outcome: &Outcome) -> String {
    let (verdict, why) = match (&outcome.job.expected, outcome.surprise()) {
        (Some(_), None) => ("expected", None),
        (Some(_), surprise) => ("FAILED", surprise),
        (None, _) => (
            outcome.verdict(),
            outcome
                .reasons
                .first()
                .and_then(|it| it.lines().next())
                .map(str::to_owned),
        ),
    };
    let why = why.map(|it| format!(": {it:.160}")).unwrap_or_default();
    let reused = if outcome.is_reused { ", already finished" } else { "" };
    format!(
        "{verdict:<8} exit {:<3} {}{reused}{why}",
        outcome.exit.code(),
        outcome.dir.display()
    )
}

/// Returns a run's run.json, or null if the run could not be analyzed.
pub(crate) fn run_json(outcome: &Outcome) -> Value {
    serde_json::from_str(&outcome.ended.run_json).unwrap_or_default()
}

/// What a batch has found.
pub(crate) struct Results<'a> {
    pub(crate) summary: Summary,
    /// The outcome of each of the summary's runs.
    pub(crate) done: &'a [Outcome],
    pub(crate) scorecard: Option<Scorecard>,
    /// The metric to plot, if the batch is a sweep.
    pub(crate) plotted: Option<Column>,
    pub(crate) threshold: Option<Threshold>,
}

impl Results<'_> {
    fn exit(&self) -> Exit {
        let runs = self.done.iter().map(Outcome::exit_of_batch);
        match (&self.threshold, Exit::worst(runs.chain(self.summary.early_exit()))) {
            (Some(threshold), _) => threshold.exit,
            (None, Exit::Pass) => self
                .scorecard
                .as_ref()
                .and_then(catalogue::exit_for_gaps)
                .unwrap_or(Exit::Pass),
            (None, exit) => exit,
        }
    }

    /// In a sweep, each combination counts as a scenario of its own. With `--as-expected`, only verdicts count.
    fn readings(&self) -> Readings {
        let mut readings = Readings::default();
        for Outcome { job, result, .. } in self.done.iter().filter(|it| it.job.expected.is_none()) {
            let mut result = result.clone();
            if let Some(result) = result
                .as_mut()
                .filter(|_| self.plotted.is_some() && !job.settings.is_empty())
            {
                result.scenario = format!("{} {}", job.scenario, describe_settings(&job.settings));
            }
            readings.add_run(result.as_deref());
        }
        readings
    }

    fn sweeps(&self) -> Vec<Sweep> {
        let Some(column) = self.plotted else { return Vec::new() };
        let run = |it: &Outcome| {
            let dir = it
                .dir
                .strip_prefix(&self.summary.root)
                .unwrap_or(&it.dir)
                .display()
                .to_string();
            SweepRun::new(it.job.seed, dir, it.exit, it.result.as_deref(), column)
        };
        let sweep = |own: &[Outcome]| {
            let (mut sweep, mut seen) = (
                Sweep {
                    scenario: own[0].job.scenario.clone(),
                    column,
                    points: Vec::new(),
                },
                BTreeSet::new(),
            );
            for settings in own.iter().map(|it| &it.job.settings).filter(|it| seen.insert(*it)) {
                sweep.add_point(
                    settings.clone(),
                    own.iter().filter(|it| it.job.settings == *settings).map(run).collect(),
                );
            }
            sweep
        };
        self.done
            .chunk_by(|a, b| a.job.scenario == b.job.scenario)
            .map(sweep)
            .collect()
    }

    /// Writes summary.json and the files of a sweep, prints the results, and returns the exit code.
    pub(crate) fn publish(&self, format: Format) -> Ended {
        let (exit, readings, sweeps) = (self.exit(), self.readings(), self.sweeps());
        let own = json!({
            "inconclusive": readings.inconclusive,
            "metrics": spreads(&readings),
            "sweeps": sweeps,
            "threshold": self.threshold,
        });
        let (mut summary, mut files) = (self.summary.write(exit, own)?, Vec::new());
        let stopped = self.summary.stopped.as_ref().map(|it| it.1.as_str());
        if !sweeps.is_empty() {
            let remark = self.threshold.as_ref().map(|it| it.text.as_str()).or(stopped);
            files.push((SWEEP_PAGE, report::sweep_html(&sweeps, remark).or_exit(Exit::Internal)?));
            files.push((SWEEP_TABLE, report::sweep_csv(&sweeps)));
        }
        for (path, text) in files
            .into_iter()
            .map(|(name, text)| (self.summary.root.join(name), text))
        {
            fs::write(&path, text)
                .map_err(FileError::of("write", &path))
                .or_exit(Exit::Internal)?;
        }
        if format == Format::Json {
            summary["scorecard"] = json!(self.scorecard);
            for (run, outcome) in summary["runs"].as_array_mut().into_iter().flatten().zip(self.done) {
                run["run_json"] = run_json(outcome);
            }
            out_json(&summary);
            return Ok(exit);
        }
        let text = self.text(exit, &readings, &sweeps);
        out(&text);
        if format == Format::Github
            && let Err(error) = github::append_section("All runs", &text)
        {
            note(&format!("failed to write the job summary: {error}"));
        }
        Ok(exit)
    }

    fn text(&self, exit: Exit, readings: &Readings, sweeps: &[Sweep]) -> String {
        let (runs, discarded) = (describe_runs(self.done.len()), self.summary.discarded_line());
        let text = format!("\n{runs}, exit {}\n{discarded}", exit.code());
        let (table, file) = match &self.scorecard {
            Some(card) => (format!("\n{}", report::scorecard_table(card)), catalogue::HTML_FILE),
            None if !sweeps.is_empty() => (
                sweeps
                    .iter()
                    .map(|it| format!("\n{}", report::sweep_table(it)))
                    .collect(),
                SWEEP_PAGE,
            ),
            None => {
                let others = self
                    .done
                    .iter()
                    .filter(|it| it.surprise().is_some())
                    .map(|it| format!("  {}\n", line(it)));
                (String::from_iter(others) + &report::spread_table(readings), SUMMARY)
            }
        };
        let threshold = self
            .threshold
            .as_ref()
            .map(|it| format!("\n{}\n", it.text))
            .unwrap_or_default();
        format!("{text}{table}{threshold}\n{}\n", self.summary.root.join(file).display())
    }
}

#[cfg(test)]
mod tests {
    use firedrill::analysis::metrics::{Measurement, recovery::Row};
    use firedrill_proto::firedrill::v1::RunEnded;

    use super::*;

    #[test]
    fn shards_cover_each_job_once() {
        for of in 1..=9 {
            let all = [1, 2, 3, 4, 5, 6, 7];
            assert_eq!(
                Vec::from_iter((1..=of).map(|number| Shard { number, of }.select(&all))).concat(),
                all
            );
        }
        assert!(["0/2", "3/2", "1", "1/0"].iter().all(|it| it.parse::<Shard>().is_err()));
    }

    #[test]
    fn unnamed_batches_are_numbered() {
        let runs = tempfile::tempdir().unwrap();
        let made = [0, 1].map(|_| create_numbered_dir(runs.path(), "batch").unwrap());
        assert_eq!(made, [runs.path().join("batch-1"), runs.path().join("batch-2")]);
    }

    #[test]
    fn summary_has_statistics_for_each_metric() {
        let dir = tempfile::tempdir().unwrap();
        let done: Vec<Outcome> = (1..=6_u32)
            .map(|seed| {
                let downtime = Measurement::count(f64::from(seed) * 100.0);
                let row = Row {
                    fault: "run".to_owned(),
                    class: firedrill_core::history::Class::Send,
                    group: "all".to_owned(),
                    downtime_ms: if seed == 6 { Measurement::Never } else { downtime },
                    ..Row::default()
                };
                let dir = dir.path().join(seed.to_string());
                let run_json = crate::tests::run_json(Exit::Pass, vec![row]);
                Outcome::new(
                    Job::default(),
                    dir,
                    RunEnded {
                        run_json,
                        ..RunEnded::default()
                    },
                )
            })
            .collect();
        let results = Results {
            summary: Summary {
                root: dir.path().to_owned(),
                runs: done.iter().map(crate::scheduler::RunEntry::of).collect(),
                ..Summary::default()
            },
            done: &done,
            scorecard: None,
            plotted: None,
            threshold: None,
        };
        assert_eq!(results.publish(Format::Human), Ok(Exit::Pass));
        let text = fs::read_to_string(dir.path().join("summary.json")).unwrap();
        let summary: serde_json::Value = serde_json::from_str(&text).unwrap();
        assert_eq!(summary["runs"].as_array().unwrap().len(), 6);
        let metrics = summary["metrics"].as_array().unwrap();
        assert_eq!(metrics.len(), 1);
        let downtime = &metrics[0];
        assert_eq!(
            (&downtime["metric"], &downtime["min"]),
            (&json!("downtime_ms"), &json!(100.0))
        );
        assert_eq!(
            (&downtime["median"], &downtime["max"]),
            (&json!(350.0), &json!("never"))
        );
        assert_eq!((&downtime["values"], &downtime["never"]), (&json!(5), &json!(1)));
        assert_eq!(downtime["median_interval"], json!([100.0, "never"]));
    }
}
