//! Runs many seeds of the cluster simulation in parallel. The run can be interrupted and resumed.
//!
//! `cargo run --release --example seeds -- --seeds 5000 --state seeds.txt`
//!
//! The state file has one line per completed seed. A failing seed is printed with a command that reproduces it and sets
//! the exit code to 7; the remaining seeds still run. With an injected bug (`--inject-bug NAME`), failures are
//! expected and serve as a positive control.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    fs::{File, OpenOptions},
    io::{self, Read as _, Write as _},
    path::PathBuf,
    process::ExitCode,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    thread,
};

use chat_sim::{Outcome, SimOptions, simulate};
use clap::Parser as _;
use target_service::node::InjectedBug;

/// Runs seeds of the simulated cluster.
#[derive(Debug, clap::Parser)]
struct Args {
    /// First seed
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Number of seeds
    #[arg(long, default_value_t = 1000)]
    seeds: u64,
    /// Seeds to run in parallel; defaults to the number of cores
    #[arg(long)]
    jobs: Option<usize>,
    /// File that records completed seeds; seeds listed in it are skipped
    #[arg(long)]
    state: Option<PathBuf>,
    /// Run cells of the operation, phase and fault matrix instead of random fault schedules
    #[arg(long)]
    operations: bool,
    /// Bug to inject; requires a build with injected bugs
    #[arg(long, alias = "plant")]
    inject_bug: Option<String>,
}

/// Exit code for a violated check.
const EXIT_VIOLATION: u8 = 7;
/// Exit code for invalid arguments.
const EXIT_USAGE: u8 = 2;
/// Number of seeds between progress lines.
const PROGRESS_EVERY: u64 = 100;

/// Totals across all seeds.
#[derive(Default)]
struct Total {
    seeds: u64,
    /// Failing seeds, each with the test module that reproduces it.
    failed: BTreeMap<u64, &'static str>,
    acknowledged: u64,
    delivered: u64,
    elections: u64,
    stale_routes: u64,
    mixed: u64,
    acts: BTreeMap<&'static str, u64>,
}

impl Total {
    fn add(&mut self, seed: u64, outcome: &Outcome) {
        self.seeds += 1;
        self.acknowledged += outcome.acknowledged as u64;
        self.delivered += outcome.delivered as u64;
        self.elections += outcome.elections as u64;
        self.stale_routes += outcome.stale_routes.0;
        self.mixed += u64::from(outcome.boots.0 > 0);
        for (kind, count) in &outcome.fault_counts {
            *self.acts.entry(kind).or_default() += count;
        }
        if !outcome.violations.is_empty() {
            self.failed.insert(seed, suite(outcome));
        }
    }
}

impl std::fmt::Display for Total {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{} seeds ({} with mixed versions), {} failed; {} sends acknowledged, {} delivered, {} elections, \
             {} stale routes followed; faults {:?}",
            self.seeds,
            self.mixed,
            self.failed.len(),
            self.acknowledged,
            self.delivered,
            self.elections,
            self.stale_routes,
            self.acts
        )
    }
}

/// Opens the state file for appending and returns it with the seeds that it lists.
fn resume(path: &PathBuf) -> io::Result<(BTreeSet<u64>, File)> {
    let mut file = OpenOptions::new().read(true).append(true).create(true).open(path)?;
    let mut text = String::new();
    file.read_to_string(&mut text)?;
    // A line truncated by a kill has no newline, and its seed counts as not run.
    let complete_lines = text.rfind('\n').map_or("", |end| &text[..end]);
    let seeds = complete_lines
        .lines()
        .filter_map(|line| line.split(' ').next()?.parse().ok());
    let done = seeds.collect();
    if !text.is_empty() && !text.ends_with('\n') {
        file.write_all(b"\n")?;
    }
    Ok((done, file))
}

/// Formats a seed's violations and the command that reproduces them.
fn describe_failure(seed: u64, bug: Option<InjectedBug>, outcome: &Outcome) -> String {
    let mut text = format!("seed {seed} has {} violations:", outcome.violations.len());
    for violation in &outcome.violations {
        let _ = write!(text, "\n  {violation}");
    }
    let _ = write!(text, "\n  reproduce: {}", reproduce_command(seed, suite(outcome), bug));
    text
}

/// Returns the test module that runs this kind of seed.
const fn suite(outcome: &Outcome) -> &'static str {
    match outcome.cell_result {
        Some(_) => "service migrations::",
        None => "schedules ",
    }
}

/// Returns the command that reruns one seed.
fn reproduce_command(seed: u64, suite: &str, bug: Option<InjectedBug>) -> String {
    let bug_env = bug.map_or_else(String::new, |bug| format!("SIM_INJECT_BUG={} ", bug.as_str()));
    let test = format!("--test {suite}chosen_seeds -- --nocapture");
    format!("{bug_env}SIM_SEED={seed} cargo test {test}")
}

fn main() -> ExitCode {
    let args = Args::parse();
    let usage = |why: String| {
        eprintln!("failed to start: {why}");
        ExitCode::from(EXIT_USAGE)
    };
    let bug = match args
        .inject_bug
        .as_deref()
        .map(|name| (name, InjectedBug::from_name(name)))
    {
        None => None,
        Some((_, Some(bug))) => Some(bug),
        Some((name, None)) => return usage(format!("--inject-bug {name}: unknown injected bug")),
    };
    let (done, state) = match args.state.as_ref().map(resume).transpose() {
        Ok(found) => found.map_or_else(Default::default, |(done, file)| (done, Some(Mutex::new(file)))),
        Err(error) => return usage(format!("--state {:?}: {error}", args.state.unwrap_or_default())),
    };
    let jobs = args
        .jobs
        .unwrap_or_else(|| thread::available_parallelism().map_or(1, usize::from));
    let (next, end) = (AtomicU64::new(args.from), args.from.saturating_add(args.seeds));
    let total = Mutex::new(Total::default());
    let work = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= end {
                return Ok(());
            }
            if done.contains(&seed) {
                continue;
            }
            let mut options = match args.operations {
                true => SimOptions::matrix_cell(seed),
                false => SimOptions::from_seed(seed),
            };
            options.injected_bug = bug;
            let outcome = simulate(&options)?;
            let mut total = total.lock().unwrap_or_else(PoisonError::into_inner);
            total.add(seed, &outcome);
            if !outcome.violations.is_empty() {
                println!("{}", describe_failure(seed, bug, &outcome));
            }
            if total.seeds.is_multiple_of(PROGRESS_EVERY) {
                println!("{total}");
            }
            if let Some(state) = &state {
                let status = if outcome.violations.is_empty() { "ok" } else { "broken" };
                let mut state = state.lock().unwrap_or_else(PoisonError::into_inner);
                writeln!(state, "{seed} {status}")?;
            }
        }
    };
    let ended: Vec<io::Result<()>> = thread::scope(|scope| {
        let threads: Vec<_> = (0..jobs.max(1)).map(|_| scope.spawn(work)).collect();
        let panicked = || Err(io::Error::other("a seed panicked: see above"));
        threads
            .into_iter()
            .map(|it| it.join().unwrap_or_else(|_| panicked()))
            .collect()
    });
    let total = total.into_inner().unwrap_or_else(PoisonError::into_inner);
    println!("{total}");
    if !done.is_empty() {
        println!("{} seeds were completed by an earlier run", done.len());
    }
    if let Some(error) = ended.into_iter().find_map(Result::err) {
        eprintln!("failed to run a seed: {error}");
        return ExitCode::FAILURE;
    }
    if total.failed.is_empty() {
        return ExitCode::SUCCESS;
    }
    println!("failed seeds: {:?}", total.failed.keys().collect::<Vec<_>>());
    if let Some((first, suite)) = total.failed.first_key_value() {
        println!("reproduce the first: {}", reproduce_command(*first, suite, bug));
    }
    ExitCode::from(EXIT_VIOLATION)
}
