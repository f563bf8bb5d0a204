//! The `matrix` subcommand: selects cells, runs them sequentially and prints the results.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use firedrill::{plan, scenario};
use firedrill_core::base::{Exit, RunClock};

use super::{
    cells::{Cell, InterruptKind, cells, sample},
    operations,
    outcome::Outcome,
    scenario::yaml,
    state::State,
    table::{document, line, table},
};
use crate::{
    batch::{self, Job, OutputDirError},
    error::FileError,
    output::{Format, github, note, out, out_json},
    run,
    runtime::{self, Signals},
};

const EXAMPLES: &str = "\
Examples:
  firedrill matrix --list                        list all cells
  firedrill matrix --cells 20                    run a sample that covers every operation and every interrupt
  firedrill matrix --backend sim                 run all cells in virtual time, without retries
  firedrill matrix --state matrix.state          run all cells; repeat the command to continue after Ctrl-C
  firedrill matrix --only drain --only catch-up  run the cells whose names contain both words
  firedrill matrix --only drain-node-catch-up-kill-source --keep
                                                 run one cell and keep its scenario and results in runs/matrix-N

A cell is an admin operation, one of its phases, and the fault that interrupts that phase. It takes about ten seconds,
and passes if the operation completes or aborts and no check is violated. A cell is inconclusive if the phase ended
before the fault took effect or the machine was too busy; it is then retried with the next seed, for up to three
attempts in total. With --state, only cells without a conclusive result are run. Exits with the worst exit code of
all cells.";

/// Maximum number of attempts to get a conclusive result for a cell.
const ATTEMPTS_MAX: u32 = 3;

/// Arguments of `matrix`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Select only cells whose name contains this word; if repeated, all words must match
    #[arg(long, value_name = "WORD")]
    only: Vec<String>,
    /// Run a seeded random sample of N cells instead of all
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    cells: Option<u32>,
    /// Seed for the sample and for every cell
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Record results in this file, and skip cells that already have a conclusive result in it
    #[arg(long, value_name = "FILE")]
    state: Option<PathBuf>,
    /// List the cells without running them
    #[arg(long)]
    list: bool,
    /// Where cells that did not pass are kept: DIR, or a new DIR/matrix-N if DIR exists. Defaults to a new runs/matrix-N
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Also keep the files of cells that passed
    #[arg(long)]
    keep: bool,
    /// Backend that runs the nodes; see `firedrill list backends`
    #[arg(long, default_value = firedrill_backend::ALL[0].name)]
    backend: String,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    format: Format,
}

pub(crate) fn main(args: &Args) -> Exit {
    let chosen = match choose(args) {
        Ok(chosen) => chosen,
        Err(why) => return fail(&why, Exit::Usage),
    };
    if args.list {
        let names: Vec<String> = chosen.iter().map(Cell::name).collect();
        match args.format {
            Format::Json => out_json(&names),
            Format::Human | Format::Github => out(&(names.join("\n") + "\n")),
        }
        return Exit::Pass;
    }
    // Report missing capabilities before any cell runs.
    for cell in &chosen {
        if let Err((exit, why)) = check_runnable(cell, args) {
            return fail(&why, exit);
        }
    }
    let opened = args
        .state
        .as_deref()
        .map(|path| State::open(path, args.seed))
        .transpose();
    let (state, previous) = match opened {
        Ok(Some((state, previous))) => (Some(state), previous),
        Ok(None) => (None, BTreeMap::new()),
        Err(why) => return fail(&why, Exit::Usage),
    };
    let output_dir = match create_output_dir(args.out.as_deref()) {
        Ok(output_dir) => output_dir,
        Err(why) => return fail(&why, Exit::Internal),
    };
    let mut matrix = Matrix {
        args,
        output_dir,
        state,
        done: Vec::new(),
    };
    runtime::block_on(async { matrix.run(&chosen, previous).await })
}

/// Creates the directory for cells. It is always new, because files in it are overwritten and removed.
fn create_output_dir(out: Option<&Path>) -> Result<PathBuf, OutputDirError> {
    match out {
        Some(out) if !out.exists() => fs::create_dir_all(out)
            .map(|()| out.to_owned())
            .map_err(|error| FileError::of("create", out)(error).into()),
        _ => batch::create_numbered_dir(out.unwrap_or(Path::new("runs")), "matrix"),
    }
}

fn fail(why: &dyn std::fmt::Display, exit: Exit) -> Exit {
    note(why);
    exit
}

/// No cell matches `--only`.
#[derive(Debug, thiserror::Error)]
#[error(
    "no cell has {} in its name; a name consists of an operation ({}), a phase and an interrupt ({}); see --list",
    .words.join(" and "),
    operations::ALL.iter().map(|it| it.name).collect::<Vec<_>>().join(", "),
    InterruptKind::ALL.iter().map(|it| it.name()).collect::<Vec<_>>().join(", ")
)]
struct NoSuchCell {
    words: Vec<String>,
}

fn choose(args: &Args) -> Result<Vec<Cell>, NoSuchCell> {
    let mut found = cells();
    found.retain(|cell| args.only.iter().all(|word| cell.name().contains(word.as_str())));
    if found.is_empty() {
        return Err(NoSuchCell {
            words: args.only.clone(),
        });
    }
    Ok(match args.cells {
        Some(count) => sample(found, count as usize, args.seed),
        None => found,
    })
}

/// Checks that `cell` can run on this machine and build.
fn check_runnable(cell: &Cell, args: &Args) -> Result<(), (Exit, String)> {
    let path = format!("{}.yaml", cell.name());
    let loaded =
        scenario::read(&path, &yaml(cell, args.seed)).map_err(|error| (Exit::Internal, error.render(false)))?;
    let plan = plan::plan(&loaded, None, &args.backend).map_err(|error| (error.exit(), format!("{path}: {error}")))?;
    match plan::missing(&plan) {
        Some(missing) => Err((Exit::Capability, missing)),
        None => Ok(()),
    }
}

/// State of a matrix run.
struct Matrix<'a> {
    args: &'a Args,
    /// Directory for the cells' scenario files and runs.
    output_dir: PathBuf,
    state: Option<State>,
    done: Vec<Outcome>,
}

impl Matrix<'_> {
    async fn run(&mut self, chosen: &[Cell], previous: BTreeMap<String, Outcome>) -> Exit {
        let mut signals = match Signals::listen() {
            Ok(signals) => signals,
            Err(error) => {
                return fail(
                    &format!("failed to listen for Ctrl-C and SIGTERM: {error}"),
                    Exit::Internal,
                );
            }
        };
        let width = chosen.iter().map(|cell| cell.name().len()).max().unwrap_or(0);
        let mut stopped = None;
        for (index, cell) in chosen.iter().enumerate() {
            if let Some(outcome) = previous.get(&cell.name()).filter(|it| it.is_conclusive()) {
                self.done.push(outcome.clone());
                continue;
            }
            match self.cell(cell, &mut signals).await {
                Ok(outcome) => {
                    note(&format!(
                        "[{:>3}/{}] {}",
                        index + 1,
                        chosen.len(),
                        line(&outcome, width)
                    ));
                    let written = self.state.as_mut().map_or(Ok(()), |state| state.add(&outcome));
                    self.done.push(outcome);
                    if let Err(why) = written {
                        stopped = Some((Exit::Internal, why.to_string()));
                    }
                }
                Err(why) => stopped = Some(why),
            }
            if let Some((_, why)) = &stopped {
                note(why);
                break;
            }
        }
        // Removes the directory only if it is empty.
        let _ = fs::remove_dir(&self.output_dir);
        self.conclude(chosen, stopped.map(|(exit, _)| exit))
    }

    /// Runs a cell, retrying while the result is inconclusive.
    ///
    /// # Errors
    /// Returns an exit code and a reason if the whole matrix must stop.
    async fn cell(&self, cell: &Cell, signals: &mut Signals) -> Result<Outcome, (Exit, String)> {
        let clock = RunClock::start();
        let name = cell.name();
        let file = self.output_dir.join(format!("{name}.yaml"));
        let failed = |what, path: &Path, error| (Exit::Internal, FileError::of(what, path)(error).to_string());
        fs::write(&file, yaml(cell, self.args.seed)).map_err(|error| failed("write", &file, error))?;
        // A busy machine cannot disturb a run in virtual time.
        let mut backends = firedrill_backend::ALL.iter();
        let is_virtual = backends.any(|it| it.name == self.args.backend && !it.simulates.is_empty());
        let attempts_max = if is_virtual { 1 } else { ATTEMPTS_MAX };
        let mut tries = 0;
        let mut outcome = loop {
            let seed = self.args.seed.wrapping_add(u64::from(tries));
            tries += 1;
            let job = Job {
                yaml: yaml(cell, self.args.seed),
                path: file.display().to_string(),
                scenario: name.clone(),
                seed,
                dir: Some(self.output_dir.join(&name).join(seed.to_string())),
            };
            let (exit, ended) = run::run_silently(&job, &self.args.backend, signals)
                .await
                .map_err(|error| (Exit::Internal, error.to_string()))?;
            if exit == Exit::Interrupted || signals.any_received() {
                return Err((Exit::Interrupted, format!("interrupted in {name}")));
            }
            let outcome = Outcome::new(&name, seed, exit, &ended.run_json, &ended.reasons)
                .map_err(|error| (Exit::Internal, format!("{name}: failed to read run.json: {error}")))?;
            // Do not retry on a host that could not be cleaned up.
            if exit == Exit::HealFailed {
                return Err((exit, format!("{name}: {}", outcome.reasons.join("; "))));
            }
            if outcome.is_conclusive() || tries >= attempts_max {
                break outcome;
            }
        };
        outcome.tries = tries;
        outcome.seconds = clock.now().as_millis_f64() / 1e3;
        if outcome.exit() == Exit::Pass && !self.args.keep {
            let dir = self.output_dir.join(&name);
            fs::remove_dir_all(&dir).map_err(|error| failed("remove", &dir, error))?;
            fs::remove_file(&file).map_err(|error| failed("remove", &file, error))?;
        }
        Ok(outcome)
    }

    /// Prints the results and returns the overall exit code.
    fn conclude(&self, chosen: &[Cell], stopped: Option<Exit>) -> Exit {
        let exit = Exit::worst(self.done.iter().map(Outcome::exit).chain(stopped));
        let missing: Vec<String> = chosen.iter().skip(self.done.len()).map(Cell::name).collect();
        match self.args.format {
            Format::Human => out(&table(&self.done, missing.len(), exit)),
            Format::Json => out_json(&document(&self.done, &missing, exit)),
            Format::Github => {
                for it in self.done.iter().filter(|it| it.exit() != Exit::Pass) {
                    let level = if it.is_conclusive() { "error" } else { "warning" };
                    let file = self.output_dir.join(format!("{}.yaml", it.cell));
                    let text = format!("{} exit {}: {}", it.cell, it.exit_code, it.reasons.join("\n"));
                    out(&github(level, &file.display().to_string(), 0, 0, &text));
                }
            }
        }
        exit
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[derive(clap::Parser)]
    struct TestCli {
        #[command(flatten)]
        args: Args,
    }

    fn args(words: &[&str]) -> Args {
        TestCli::parse_from([&["matrix"][..], words].concat()).args
    }

    #[test]
    fn filters_cells_by_all_words_then_samples() {
        let names = |words: &[&str]| -> Vec<String> { choose(&args(words)).unwrap().iter().map(Cell::name).collect() };
        assert_eq!(names(&[]).len(), cells().len());
        let both = names(&["--only", "drain-node", "--only", "catch-up"]);
        assert_eq!(both.len(), InterruptKind::ALL.len(), "{both:?}");
        assert_eq!(names(&["--only", "drain", "--cells", "3"]).len(), 3);
        let why = choose(&args(&["--only", "drian"])).unwrap_err().to_string();
        assert!(
            why.contains("drian") && why.contains("drain-node") && why.contains("kill-source"),
            "{why}"
        );
    }

    #[test]
    fn cells_never_go_directly_into_an_existing_directory() {
        let top = tempfile::tempdir().unwrap();
        let out = top.path().join("out");
        assert_eq!(create_output_dir(Some(&out)).unwrap(), out);
        assert_eq!(create_output_dir(Some(&out)).unwrap(), out.join("matrix-1"));
    }
}
