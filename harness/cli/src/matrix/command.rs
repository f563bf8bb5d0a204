//! The `matrix` subcommand: selects cells, runs them sequentially and prints the results.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use firedrill::scenario;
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
    error::{Ended, FileError, OrExit as _, fail},
    output::{Format, github, note, out, out_json},
    run,
    runtime::{self, Signals},
    scenarios,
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
    #[arg(long, default_value = firedrill_backend::DEFAULT)]
    backend: String,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    format: Format,
}

pub(crate) fn main(args: &Args) -> Ended {
    let chosen = choose(args).or_exit(Exit::Usage)?;
    if args.list {
        let names: Vec<String> = chosen.iter().map(Cell::name).collect();
        match args.format {
            Format::Json => out_json(&names),
            Format::Human | Format::Github => out(&(names.join("\n") + "\n")),
        }
        return Ok(Exit::Pass);
    }
    // Report missing capabilities before any cell runs.
    for cell in &chosen {
        let loaded = scenario::read(&format!("{}.yaml", cell.name()), &yaml(cell, args.seed));
        scenarios::check_runnable(&loaded.or_exit(Exit::Internal)?, &args.backend)?;
    }
    let opened = args.state.as_deref().map(|path| State::open(path, args.seed));
    let (state, previous) = opened.transpose().or_exit(Exit::Usage)?.unzip();
    let mut matrix = Matrix {
        args,
        output_dir: create_output_dir(args.out.as_deref()).or_exit(Exit::Internal)?,
        state,
        done: Vec::new(),
    };
    runtime::try_block_on(async {
        let stopped = matrix.run(&chosen, previous.unwrap_or_default()).await.err();
        // Removes the directory only if it is empty.
        let _ = fs::remove_dir(&matrix.output_dir);
        Ok(matrix.conclude(&chosen, stopped))
    })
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

/// State of a matrix run.
struct Matrix<'a> {
    args: &'a Args,
    /// Directory for the cells' scenario files and runs.
    output_dir: PathBuf,
    state: Option<State>,
    done: Vec<Outcome>,
}

impl Matrix<'_> {
    async fn run(&mut self, chosen: &[Cell], previous: BTreeMap<String, Outcome>) -> Ended<()> {
        let mut signals = Signals::listen_or_report()?;
        let width = chosen.iter().map(|cell| cell.name().len()).max().unwrap_or(0);
        for (number, cell) in (1..).zip(chosen) {
            if let Some(outcome) = previous.get(&cell.name()).filter(|it| it.is_conclusive()) {
                self.done.push(outcome.clone());
                continue;
            }
            let outcome = self.cell(cell, &mut signals).await?;
            note(&format!("[{number:>3}/{}] {}", chosen.len(), line(&outcome, width)));
            let written = self.state.as_mut().map_or(Ok(()), |state| state.add(&outcome));
            self.done.push(outcome);
            written.or_exit(Exit::Internal)?;
        }
        Ok(())
    }

    /// Runs a cell, retrying while the result is inconclusive.
    async fn cell(&self, cell: &Cell, signals: &mut Signals) -> Ended<Outcome> {
        let clock = RunClock::start();
        let name = cell.name();
        let file = self.output_dir.join(format!("{name}.yaml"));
        let written = fs::write(&file, yaml(cell, self.args.seed));
        written.or_fail_to(format!("write {}", file.display()), Exit::Internal)?;
        // A busy machine cannot disturb a run in virtual time.
        let is_virtual = firedrill_backend::find(&self.args.backend).is_some_and(|it| it.is_virtual());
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
            let ran = run::run_silently(&job, &self.args.backend, signals).await;
            let (exit, ended) = ran.or_exit(Exit::Internal)?;
            if exit == Exit::Interrupted || signals.any_received() {
                return fail(Exit::Interrupted, format!("interrupted in {name}"));
            }
            let outcome = Outcome::new(&name, seed, exit, &ended.run_json, &ended.reasons);
            let outcome = outcome.or_fail_to(format!("read the run.json of {name}"), Exit::Internal)?;
            // Do not retry on a host that could not be cleaned up.
            if exit == Exit::HealFailed {
                return fail(exit, format!("{name}: {}", outcome.reasons.join("; ")));
            }
            if outcome.is_conclusive() || tries >= attempts_max {
                break outcome;
            }
        };
        outcome.tries = tries;
        outcome.seconds = clock.now().as_millis_f64() / 1e3;
        if outcome.exit() == Exit::Pass && !self.args.keep {
            let removed = fs::remove_dir_all(self.output_dir.join(&name)).and_then(|()| fs::remove_file(&file));
            removed.or_fail_to(format!("remove the files of {name}"), Exit::Internal)?;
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
