//! The `matrix` subcommand: selects cells, hands them to the scheduler and prints the results.

use std::{collections::BTreeMap, path::PathBuf};

use firedrill::scenario;
use firedrill_core::base::Exit;
use serde_json::json;

use super::{
    cells::{Cell, InterruptKind, cells, sample},
    operations,
    outcome::Outcome,
    scenario::yaml,
    table::{line, table},
};
use crate::{
    batch::{self, Shard},
    error::{Ended, OrExit as _},
    output::{Format, github, note, out, out_json},
    runtime, scenarios,
    scheduler::{self, Job, RunOptions, Scheduler, Summary},
};

const EXAMPLES: &str = "\
Examples:
  firedrill matrix --list                        list all cells
  firedrill matrix --cells 20                    run a sample that covers every operation and every interrupt
  firedrill matrix --backend sim                 run all cells in virtual time, without retries
  firedrill matrix --out all --resume            run all cells; repeat the command to continue after Ctrl-C
  firedrill matrix --only drain --only catch-up  run the cells whose names contain both words
  firedrill matrix --only drain-node-catch-up-kill-source --keep
                                                 run one cell and keep its scenario and results in runs/matrix-N

A cell is an admin operation, one of its phases, and the fault that interrupts that phase. It takes about ten seconds,
and passes if the operation completes or aborts and no check is violated. A cell is inconclusive if the phase ended
before the fault took effect or the machine was too busy; it is then retried with the next seed, for up to three
attempts in total. Exits with the worst exit code of all cells.";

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
    /// Continue the matrix in --out
    #[arg(long, requires = "out")]
    resume: bool,
    /// Run only part I of N, such as 1/4
    #[arg(long, value_name = "I/N")]
    shard: Option<Shard>,
    /// Run nothing, and combine the results that the same command wrote to these directories with --shard
    #[arg(long, value_name = "DIR", num_args = 1.., conflicts_with_all = ["shard", "resume", "jobs", "pods", "timeout", "retries"])]
    merge: Vec<PathBuf>,
    /// List the cells without running them
    #[arg(long)]
    list: bool,
    /// Output directory; defaults to a new runs/matrix-N
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Keep all files of the cells that passed, and not only run.json
    #[arg(long)]
    keep: bool,
    /// Backend that runs the nodes; see `firedrill list backends`
    #[arg(long, default_value = firedrill_backend::DEFAULT)]
    backend: String,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    format: Format,
    #[command(flatten)]
    scheduler: scheduler::Options,
}

pub(crate) fn main(args: &Args) -> Ended {
    let all = choose(args).or_exit(Exit::Usage)?;
    let chosen = args.shard.map_or(&all[..], |shard| shard.select(&all));
    if args.list {
        let names: Vec<String> = chosen.iter().map(Cell::name).collect();
        match args.format {
            Format::Json => out_json(&names),
            Format::Human | Format::Github => out(&(names.join("\n") + "\n")),
        }
        return Ok(Exit::Pass);
    }
    // Report missing capabilities before any cell runs.
    let (mut jobs, is_local) = (
        Vec::new(),
        args.merge.is_empty() && args.scheduler.is_local(&args.backend),
    );
    for cell in chosen {
        let loaded =
            scenario::read(&format!("{}.yaml", cell.name()), &yaml(cell, args.seed)).or_exit(Exit::Internal)?;
        scenarios::check_runnable(&loaded, &args.backend, is_local)?;
        jobs.push(Job {
            scenario: cell.name(),
            ..Job::new(&loaded, args.seed)
        });
    }
    let root = batch::directory(args.out.as_deref(), "matrix")?;
    runtime::try_block_on(async {
        let command = format!(
            "matrix --only {:?} --cells {} --seed {}",
            args.only,
            all.len(),
            args.seed
        );
        let mut scheduler = Scheduler::open(
            &args.scheduler,
            RunOptions::silent(&args.backend),
            &root,
            &command,
            args.resume,
        )?;
        let done = run(args, &mut scheduler, jobs).await;
        let mut summary = scheduler.close().await;
        summary.shard = args.shard.and_then(batch::Shard::name);
        conclude(args, chosen, &done?, &summary)
    })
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

/// Runs the cells, and each inconclusive one again with the next seed. Returns the last outcome of each cell.
async fn run(args: &Args, scheduler: &mut Scheduler<'_>, jobs: Vec<Job>) -> Ended<BTreeMap<String, Outcome>> {
    let width = jobs.iter().map(|it| it.scenario.len()).max().unwrap_or(0);
    // A busy machine cannot disturb a run in virtual time.
    let is_virtual = firedrill_backend::find(&args.backend).is_some_and(|it| it.is_virtual());
    let attempts = |job| std::iter::successors(Some(job), |it| Some(with_next_seed(it))).take(ATTEMPTS_MAX as usize);
    let possible = Vec::from_iter(jobs.iter().cloned().flat_map(attempts));
    if !args.merge.is_empty() {
        scheduler.merge(&args.merge, &possible)?;
    }
    scheduler.check_all_among(&possible)?;
    for job in jobs {
        let path = scheduler.root().join(&job.path).display().to_string();
        scheduler.submit(Job {
            path,
            generated: Some(job.yaml.clone()),
            ..job
        })?;
    }
    let mut done = BTreeMap::<String, Outcome>::new();
    while let Some(run) = scheduler.next().await {
        let cell = run.job.scenario.clone();
        let outcome = Outcome::new(&cell, run.job.seed, run.exit, &run.ended.run_json, &run.reasons);
        let mut outcome = outcome.or_fail_to(format!("read the run.json of {cell}"), Exit::Internal)?;
        let (tries, seconds) = done.get(&cell).map_or((0, 0.0), |it| (it.tries, it.seconds));
        (outcome.tries, outcome.seconds) = (tries + 1, seconds + run.duration_ms() / 1e3);
        note(&format!("{} ({})", line(&outcome, width), scheduler.progress()));
        if run.exit == Exit::Pass && !args.keep {
            run.prune();
        } else if run.exit == Exit::Inconclusive && run.may_be_replaced() && !is_virtual && outcome.tries < ATTEMPTS_MAX
        {
            scheduler.submit(with_next_seed(&run.job))?;
        }
        done.insert(cell, outcome);
    }
    Ok(done)
}

fn with_next_seed(job: &Job) -> Job {
    let seed = job.seed.wrapping_add(1);
    Job {
        name: format!("{}/{seed}", job.scenario),
        seed,
        ..job.clone()
    }
}

/// Writes summary.json, prints the results and returns the overall exit code.
fn conclude(args: &Args, chosen: &[Cell], done: &BTreeMap<String, Outcome>, summary: &Summary) -> Ended {
    let missing = Vec::from_iter(chosen.iter().map(Cell::name).filter(|it| !done.contains_key(it)));
    let done = Vec::from_iter(chosen.iter().filter_map(|it| done.get(&it.name()).cloned()));
    let exit = Exit::worst(done.iter().map(Outcome::exit).chain(summary.early_exit()));
    let document = summary.write(exit, json!({ "cells": done, "not_run": missing }))?;
    match args.format {
        Format::Human => out(&(table(&done, missing.len(), exit) + &summary.discarded_line())),
        Format::Json => out_json(&document),
        Format::Github => {
            for it in done.iter().filter(|it| it.exit() != Exit::Pass) {
                let level = if it.is_conclusive() { "error" } else { "warning" };
                let file = summary.root.join(format!("{}.yaml", it.cell));
                let text = format!("{} exit {}: {}", it.cell, it.exit_code, it.reasons.join("\n"));
                out(&github(level, &file.display().to_string(), 0, 0, &text));
            }
        }
    }
    Ok(exit)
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
}
