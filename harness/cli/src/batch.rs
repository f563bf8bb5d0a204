//! Batches of runs: their output directories and their combined summary.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
};

use firedrill_analysis::{
    checks::Verdict,
    runs::{Readings, spreads},
    verdict::RunResult,
};
use firedrill_core::base::Exit;
use firedrill_report as report;
use serde_json::{Value, json};

use crate::error::FileError;

/// A run to execute.
#[derive(Clone, Debug)]
pub(crate) struct Job {
    /// Contents of the scenario file.
    pub(crate) yaml: String,
    /// Path of the scenario file, as given.
    pub(crate) path: String,
    /// The scenario's name.
    pub(crate) scenario: String,
    /// The seed.
    pub(crate) seed: u64,
    /// Output directory. With `None`, the controller chooses one.
    pub(crate) dir: Option<PathBuf>,
}

/// A finished run.
#[derive(Clone, Debug)]
pub(crate) struct Outcome {
    pub(crate) job: Job,
    pub(crate) dir: PathBuf,
    pub(crate) exit: Exit,
    /// `None` if the run could not be analyzed.
    pub(crate) result: Option<RunResult>,
    /// The run's run.json, or null if the run could not be analyzed.
    pub(crate) run_json: serde_json::Value,
}

impl Outcome {
    /// Creates the outcome of a run from its run.json, which is empty if it could not be analyzed.
    pub(crate) fn new(job: Job, dir: PathBuf, exit: Exit, run_json: &str) -> Self {
        Self {
            job,
            dir,
            exit,
            result: serde_json::from_str(run_json).ok(),
            run_json: serde_json::from_str(run_json).unwrap_or_default(),
        }
    }

    fn verdict(&self) -> &'static str {
        self.result.as_ref().map_or(Verdict::Unknown, |it| it.verdict).as_str()
    }
}

const SUMMARY_SCHEMA: &str = "firedrill.summary/v1";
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

/// Returns the first job whose scenario and seed repeat an earlier job's. The two would share a directory.
pub(crate) fn find_duplicate(jobs: &[Job]) -> Option<&Job> {
    let mut seen = BTreeSet::new();
    jobs.iter().find(|job| !seen.insert((&job.scenario, job.seed)))
}

/// Assigns each job its output directory and returns the directory for the batch summary.
///
/// Unless `is_batch`, a single job uses `named` itself and has no summary directory. Otherwise jobs go below `named`,
/// which defaults to a new `runs/batch-N`.
///
/// # Errors
/// Fails if the batch directory cannot be created.
pub(crate) fn assign_dirs(
    jobs: &mut [Job],
    named: Option<&Path>,
    is_batch: bool,
) -> Result<Option<PathBuf>, OutputDirError> {
    if !is_batch && let [job] = jobs {
        job.dir = named.map(Path::to_owned);
        return Ok(None);
    }
    let batch_dir = match named {
        Some(named) => named.to_owned(),
        None => create_numbered_dir(Path::new("runs"), "batch")?,
    };
    for job in jobs {
        job.dir = Some(batch_dir.join(&job.scenario).join(job.seed.to_string()));
    }
    Ok(Some(batch_dir))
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

/// Formats the results of a batch for the terminal.
pub(crate) fn table(done: &[Outcome], exit: Exit) -> String {
    let mut text = format!("\n{} runs, exit {}\n", done.len(), exit.code());
    for outcome in done {
        let (Outcome { job, dir, exit, .. }, verdict) = (outcome, outcome.verdict());
        text.push_str(&format!(
            "  {verdict:<8} exit {:<3} {} seed {}  {}\n",
            exit.code(),
            job.scenario,
            job.seed,
            dir.display()
        ));
    }
    text.push_str(&report::spread_table(&readings(done)));
    text
}

fn readings(done: &[Outcome]) -> Readings {
    let mut readings = Readings::default();
    for outcome in done {
        readings.add_run(outcome.result.as_ref());
    }
    readings
}

/// Returns the batch summary as JSON. `stopped` is the reason why the batch ended early.
pub(crate) fn summary(done: &[Outcome], exit: Exit, stopped: Option<&str>) -> Value {
    let readings = readings(done);
    let run = |it: &Outcome| {
        json!({
            "scenario": it.job.scenario,
            "seed": it.job.seed,
            "dir": it.dir,
            "verdict": it.verdict(),
            "exit_code": it.exit.code(),
        })
    };
    let runs = Vec::from_iter(done.iter().map(run));
    json!({
        "schema": SUMMARY_SCHEMA,
        "exit_code": exit.code(),
        "stopped": stopped,
        "runs": runs,
        "excluded": readings.excluded,
        "inconclusive": readings.inconclusive,
        "metrics": spreads(&readings),
    })
}

/// Returns whether `top` holds a `summary.json` that no batch wrote.
pub(crate) fn has_foreign_summary(batch_dir: &Path) -> bool {
    fs::read(batch_dir.join("summary.json"))
        .is_ok_and(|text| !serde_json::from_slice::<Value>(&text).is_ok_and(|it| it["schema"] == SUMMARY_SCHEMA))
}

/// Writes `summary.json` into the batch directory.
///
/// # Errors
/// Fails on an I/O error.
pub(crate) fn write(summary: &Value, batch_dir: &Path) -> Result<(), FileError> {
    let path = batch_dir.join("summary.json");
    fs::create_dir_all(batch_dir)
        .and_then(|()| fs::write(&path, format!("{summary:#}\n")))
        .map_err(FileError::of("write", &path))
}

/// Returns the output of `--format json`: run.json for a single run, or the summary with each run.json embedded.
pub(crate) fn document(done: &[Outcome], mut summary: Value, several: bool) -> Value {
    if let ([only], false) = (done, several) {
        return only.run_json.clone();
    }
    let runs = summary["runs"].as_array_mut();
    for (run, outcome) in runs.into_iter().flatten().zip(done) {
        run["run_json"] = outcome.run_json.clone();
    }
    summary
}

#[cfg(test)]
mod tests {
    use firedrill::analysis::metrics::{Measurement, recovery::Row};

    use super::*;
    use crate::tests::run_json;

    fn job(seed: u64) -> Job {
        Job {
            yaml: String::new(),
            path: "x.yaml".to_owned(),
            scenario: "x".to_owned(),
            seed,
            dir: None,
        }
    }

    #[test]
    fn assigns_each_run_its_own_directory() {
        let out = Path::new("out");
        let mut one = [job(1)];
        assert_eq!(assign_dirs(&mut one, Some(out), false).unwrap(), None);
        assert_eq!(one[0].dir.as_deref(), Some(out));
        let mut two = [job(1), job(2)];
        assert_eq!(assign_dirs(&mut two, Some(out), false).unwrap(), Some(out.to_owned()));
        assert_eq!(two[1].dir.as_deref(), Some(Path::new("out/x/2")));
        let mut unnamed = [job(1)];
        assert_eq!(assign_dirs(&mut unnamed, None, false).unwrap(), None);
        assert_eq!(unnamed[0].dir, None);
    }

    #[test]
    fn unnamed_batches_are_numbered() {
        let runs = tempfile::tempdir().unwrap();
        let made = [0, 1].map(|_| create_numbered_dir(runs.path(), "batch").unwrap());
        assert_eq!(made, [runs.path().join("batch-1"), runs.path().join("batch-2")]);
    }

    #[test]
    fn detects_duplicate_scenario_and_seed() {
        assert!(find_duplicate(&[job(1), job(2)]).is_none());
        assert_eq!(find_duplicate(&[job(1), job(2), job(1)]).map(|job| job.seed), Some(1));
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
                Outcome::new(job(u64::from(seed)), dir, Exit::Pass, &run_json(Exit::Pass, vec![row]))
            })
            .collect();
        let output = table(&done, Exit::Pass);
        assert!(
            output.contains("6 runs, exit 0") && output.contains("seed 6"),
            "{output}"
        );
        let batch_summary = summary(&done, Exit::Pass, None);
        write(&batch_summary, dir.path()).unwrap();
        let document = document(&done, batch_summary, true);
        assert_eq!(document["runs"][5]["run_json"]["recovery"][0]["downtime_ms"], "never");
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
