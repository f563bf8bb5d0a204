//! `firedrill check`: analyzes the history of an earlier run again.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
};

use firedrill_analysis::verdict::{self, RunAnalysis};
use firedrill_core::{
    base::Exit,
    history::{FILE_NAME, HistoryError, OLD_FILE_NAME},
};
use firedrill_report as report;

use crate::{
    batch,
    error::{Ended, FileError, fail},
    jepsen,
    output::{Format, github, note, out, out_json},
    scheduler,
    spinner::spinner,
};

const EXAMPLES: &str = "\
Examples:
  firedrill check runs/leader-kill/42           analyze one run again
  firedrill check runs/                         analyze every run below runs/ and return the worst exit code
  firedrill check --format json runs/leader-kill/42 | jq .recovery
  firedrill check --model cas-register history.edn

Only the history is read, so the result can differ from that of the build that recorded the run.
Exit codes are those of `run`: 0 pass, 5 inconclusive, 6 budget exceeded, 7 check violated, ...";

/// Maximum directory depth of the search for runs.
const DEPTH_MAX: usize = 4;
/// The search stops after this many runs.
const RUNS_MAX: usize = 10_000;

/// Arguments of `check`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Run directories, or directories that contain runs; with --model, one file
    #[arg(required = true, value_name = "PATH")]
    dirs: Vec<PathBuf>,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    format: Format,
    #[command(flatten, next_help_heading = "Jepsen histories")]
    jepsen: jepsen::Options,
}

pub(crate) fn main(args: &Args) -> Ended {
    match (args.jepsen.model, &args.dirs[..]) {
        (None, _) => Ok(check_runs(args)),
        (Some(model), [file]) => jepsen::check(file, model, &args.jepsen, args.format),
        (Some(_), _) => fail(Exit::Usage, "--model checks one file at a time"),
    }
}

fn check_runs(args: &Args) -> Exit {
    let mut exits = Vec::new();
    let mut documents = Vec::new();
    for dir in &args.dirs {
        let found = match find_runs(dir) {
            Ok(found) => found,
            Err(problem) => {
                note(&problem);
                exits.push(Exit::Usage);
                continue;
            }
        };
        // A single run is judged by itself, whatever became of its batch.
        if found.runs != [dir.as_path()] {
            exits.push(found.exit_for_batches());
        }
        for run in found.runs {
            match &analyze(&run) {
                Ok(analysis) => {
                    exits.push(analysis.exit());
                    match args.format {
                        Format::Human => out(&report::summary(analysis, colour_out())),
                        Format::Json => documents.extend(serde_json::to_value(&analysis.result)),
                        Format::Github => out(&annotations(&run, analysis)),
                    }
                }
                Err(error) => {
                    note(&format!("failed to analyze {}: {error}", run.display()));
                    exits.push(Exit::Usage);
                }
            }
        }
    }
    if args.format == Format::Json {
        // Print one run as an object and several as an array.
        match documents.as_slice() {
            [one] => out_json(one),
            several => out_json(&several),
        }
    }
    Exit::worst(exits)
}

/// Analyzes a run directory, with a spinner if standard error is a terminal.
pub(crate) fn analyze(run: &Path) -> Result<RunAnalysis, HistoryError> {
    let _spinner = spinner(format!("analyzing {}", run.display()));
    verdict::analyze(run)
}

/// Returns the exit code of a command that has otherwise succeeded on the history of `run`. If that is `torn`, says so
/// and returns [`Exit::Inconclusive`].
pub(crate) fn exit_for_truncation(run: &Path, torn: Option<&str>) -> Exit {
    torn.map_or(Exit::Pass, |torn| {
        note(&format!("{}: the history is incomplete: {torn}", run.display()));
        Exit::Inconclusive
    })
}

/// Returns whether standard output is a terminal and `NO_COLOR` is unset.
pub(crate) fn colour_out() -> bool {
    use std::io::IsTerminal as _;
    io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none()
}

fn annotations(run: &Path, analysis: &RunAnalysis) -> String {
    let level = match analysis.exit() {
        Exit::Pass => "notice",
        Exit::Inconclusive => "warning",
        _ => "error",
    };
    let path = analysis.history.plan().path.as_str();
    let path = if path.is_empty() {
        run.display().to_string()
    } else {
        path.to_owned()
    };
    let message = format!(
        "{}: {}",
        analysis.verdict.as_str(),
        analysis
            .reasons
            .first()
            .map_or("no check was violated and no budget was exceeded", |it| &it.text)
    );
    github(level, &path, 0, 0, &message)
}

/// Why no runs were found.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FindRunsError {
    #[error(transparent)]
    Search(#[from] FileError),
    #[error("no run found in {}: a run directory contains {FILE_NAME}", .0.display())]
    NoRuns(PathBuf),
}

/// Returns the runs at or below `dir`, and the batches that they may belong to.
pub(crate) fn find_runs(dir: &Path) -> Result<Found, FindRunsError> {
    let (root, mut found) = (
        dir.canonicalize().map_err(FileError::of("search", dir))?,
        Found::default(),
    );
    collect(&root, dir, DEPTH_MAX, &mut found).map_err(FileError::of("search", dir))?;
    if found.runs.is_empty() {
        return Err(FindRunsError::NoRuns(dir.to_owned()));
    }
    let enclosing = root.ancestors().find(|it| batch::is_batch(it));
    found.batches.extend(enclosing.map(Path::to_owned));
    Ok(found)
}

/// The directories that a search has found.
#[derive(Debug, Default)]
pub(crate) struct Found {
    /// The directories that contain a history or a result, sorted by name.
    pub(crate) runs: Vec<PathBuf>,
    /// The directories of the batches that those runs may belong to.
    batches: BTreeSet<PathBuf>,
}

impl Found {
    /// Returns [`Exit::Inconclusive`], and says why, if one of the batches lacks a run.
    pub(crate) fn exit_for_batches(&self) -> Exit {
        Exit::worst(self.batches.iter().map(|it| batch::exit_if_incomplete(it)))
    }
}

/// Returns whether `dir` holds a run. A run that has lost its history counts, so that it is reported and not skipped.
pub(crate) fn is_run(dir: &Path) -> bool {
    [FILE_NAME, OLD_FILE_NAME, "run.json"]
        .iter()
        .any(|name| dir.join(name).is_file())
}

/// Searches `dir`, which is at or below the absolute path `root`. Fails instead of leaving a run out, because `check` would
/// then pass with that run unread.
fn collect(root: &Path, dir: &Path, depth: usize, found: &mut Found) -> io::Result<()> {
    let mut below = subdirectories(dir)?;
    if is_run(dir) {
        found.runs.push(dir.to_owned());
        // `--out` may have named a directory inside an earlier run.
        below.retain(|it| !it.ends_with(firedrill::controller::NODE_DATA) && may_hold_runs(it));
    } else if batch::is_batch(dir) {
        found.batches.insert(dir.canonicalize()?);
    }
    below.iter().try_for_each(|it| descend(root, it, depth, found))
}

/// Searches the subdirectory `dir`, if its parent was less than [`DEPTH_MAX`] levels deep.
fn descend(root: &Path, dir: &Path, depth: usize, found: &mut Found) -> io::Result<()> {
    let shown = dir.display();
    match dir.is_symlink() {
        // The search reaches the target of a link such as `latest` by its own name.
        true if dir.canonicalize()?.starts_with(root) || !may_hold_runs(dir) => Ok(()),
        // Linked runs could count twice, or on both sides of a comparison.
        true => Err(io::Error::other(format!(
            "{shown} is a symbolic link that may lead to other runs; copy those runs here, or remove the link"
        ))),
        false if depth == 0 || found.runs.len() >= RUNS_MAX => Err(io::Error::other(format!(
            "{shown} is beyond the limit of {DEPTH_MAX} levels and {RUNS_MAX} runs; name a subdirectory"
        ))),
        false => collect(root, dir, depth - 1, found),
    }
}

/// Returns false only if there is certainly no history and no batch at or below `dir`. A run.json alone may be from `report --out`.
fn may_hold_runs(dir: &Path) -> bool {
    let mut open = vec![dir.to_owned()];
    for _ in 0..RUNS_MAX {
        let Some(dir) = open.pop() else { return false };
        match subdirectories(&dir) {
            Ok(below) if !dir.join(FILE_NAME).exists() && !batch::is_batch(&dir) => open.extend(below),
            _ => return true,
        }
    }
    true
}

/// Returns the directories in `dir` and the links to directories, sorted by name and without the discarded runs.
fn subdirectories(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = fs::read_dir(dir)?
        .map(|it| Ok(it?.path()))
        .collect::<io::Result<Vec<_>>>()?;
    paths.retain(|it| it.is_dir() && !it.join(scheduler::DISCARDED).exists());
    paths.sort();
    Ok(paths)
}

#[cfg(test)]
mod tests {
    use firedrill_core::history::{
        raw,
        synthetic::{Effect, OutageSpec, Script},
    };

    use super::*;
    use crate::tests::run_in;

    #[test]
    fn search_fails_instead_of_skipping_deep_runs() {
        let root = tempfile::tempdir().unwrap();
        for dir in ["shallow", "1/2/3/4/deep"] {
            fs::create_dir_all(root.path().join(dir)).unwrap();
            fs::write(root.path().join(dir).join(FILE_NAME), "").unwrap();
        }
        let error = find_runs(root.path()).unwrap_err().to_string();
        assert!(error.contains("deep is beyond the limit"), "{error}");
    }

    #[test]
    fn search_misses_no_run_inside_a_run_or_behind_a_link() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        for dir in ["runs/a", "runs/a/again/longer", "elsewhere/b"] {
            fs::create_dir_all(path(dir)).unwrap();
            fs::write(path(dir).join(FILE_NAME), "").unwrap();
        }
        std::os::unix::fs::symlink("a", path("runs/latest")).unwrap();
        fs::create_dir_all(path("notes/1/2/3/4/5")).unwrap();
        std::os::unix::fs::symlink("../notes", path("runs/notes")).unwrap();
        let found = find_runs(&path("runs")).unwrap();
        assert_eq!(found.runs, ["runs/a", "runs/a/again/longer"].map(path));
        std::os::unix::fs::symlink("../elsewhere", path("runs/more")).unwrap();
        let error = find_runs(&path("runs")).unwrap_err().to_string();
        assert!(error.contains("more is a symbolic link"), "{error}");
    }

    fn check(dirs: &[&Path], format: Format) -> Exit {
        check_runs(&Args {
            jepsen: jepsen::Options::default(),
            dirs: dirs.iter().map(|d| (*d).to_owned()).collect(),
            format,
        })
    }

    #[test]
    fn returns_worst_exit_code_of_all_runs() {
        let dir = tempfile::tempdir().unwrap();
        let good = Script::default();
        let stuck = Script {
            outages: vec![OutageSpec::ms(5000, 15_990, Effect::Refuse)],
            ..Script::default()
        };
        run_in(&dir.path().join("a/1"), &good);
        run_in(&dir.path().join("a/2"), &stuck);
        assert_eq!(find_runs(dir.path()).unwrap().runs.len(), 2);
        for format in [Format::Human, Format::Json, Format::Github] {
            assert_eq!(check(&[&dir.path().join("a/1")], format), Exit::Pass);
            assert_ne!(check(&[dir.path()], format), Exit::Pass);
        }
        let analysis = verdict::analyze(&dir.path().join("a/2")).unwrap();
        assert!(annotations(dir.path(), &analysis).starts_with("::warning file="));
        fs::rename(dir.path().join("a/2").join(FILE_NAME), dir.path().join("a/2/run.json")).unwrap();
        assert_eq!(check(&[dir.path()], Format::Human), Exit::Usage, "a lost history");
    }

    #[test]
    fn fault_event_without_effects_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let script = Script {
            outages: vec![OutageSpec::ms(5000, 6000, Effect::Refuse)],
            ..Script::default()
        };
        run_in(dir.path(), &script);
        verdict::analyze(dir.path()).expect("the complete history is valid");

        let path = dir.path().join(FILE_NAME);
        let without_effects = |json: &str| {
            let mut record: serde_json::Value = serde_json::from_str(json).unwrap();
            remove_effects(&mut record);
            record.to_string()
        };
        let records = raw::edit_json(&raw::records(&path), without_effects);
        fs::write(&path, raw::pack(&records)).unwrap();
        let error = verdict::analyze(dir.path()).map(drop).unwrap_err().to_string();
        assert!(error.contains("`effects`"), "{error}");
        assert_eq!(check(&[dir.path()], Format::Human), Exit::Usage);
    }

    fn remove_effects(value: &mut serde_json::Value) {
        if let Some(fields) = value.as_object_mut() {
            fields.remove("effects");
            fields.values_mut().for_each(remove_effects);
        }
    }

    #[test]
    fn missing_or_corrupt_history_is_usage_error() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(check(&[dir.path()], Format::Human), Exit::Usage);
        assert_eq!(check(&[&dir.path().join("nowhere")], Format::Human), Exit::Usage);
        fs::write(dir.path().join(FILE_NAME), "noise").unwrap();
        assert_eq!(check(&[dir.path()], Format::Human), Exit::Usage);
    }

    #[test]
    fn run_in_an_older_format_is_not_skipped() {
        let dir = tempfile::tempdir().unwrap();
        run_in(&dir.path().join("new"), &Script::default());
        fs::create_dir(dir.path().join("old")).unwrap();
        fs::write(dir.path().join("old").join(OLD_FILE_NAME), "").unwrap();
        assert_eq!(check(&[dir.path()], Format::Human), Exit::Usage);
    }
}
