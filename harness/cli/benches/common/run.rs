//! Common benchmark entry point: parses arguments, prints the machine description and runs the measurement.

use std::{error::Error, fs, process::ExitCode};

use clap::Parser as _;
use firedrill::base::{RngStreams, RunClock};
use tempfile::TempDir;

use super::{Args, Table, machine};

/// Result of a benchmark step.
pub(crate) type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// Name and description of a benchmark.
pub(crate) struct About {
    /// The name passed to `cargo bench --bench`.
    pub(crate) name: &'static str,
    /// One-line description of what it measures.
    pub(crate) measures: &'static str,
}

/// Context passed to a benchmark.
pub(crate) struct Bench {
    pub(crate) args: Args,
    pub(crate) clock: RunClock,
    pub(crate) streams: RngStreams,
    /// Temporary directory on the disk whose fsync latency is printed.
    pub(crate) dir: TempDir,
}

impl Bench {
    /// Prints a table immediately, so that it is not lost if the benchmark fails later.
    pub(crate) fn print(&self, table: &Table) {
        println!("{table}");
    }
}

/// Runs a benchmark. On error, prints it and returns a failure exit code.
pub(crate) fn main<F>(about: &About, measure: F) -> ExitCode
where
    F: AsyncFnOnce(&Bench) -> Result<()>,
{
    match run(about, measure) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{}: {error}", about.name);
            ExitCode::FAILURE
        }
    }
}

fn run<F>(about: &About, measure: F) -> Result<()>
where
    F: AsyncFnOnce(&Bench) -> Result<()>,
{
    let args = Args::parse();
    // Avoid the system temp directory: it is often in memory, where fsync is free.
    let parent = args.dir.clone().unwrap_or_else(|| env!("CARGO_TARGET_TMPDIR").into());
    fs::create_dir_all(&parent).map_err(|error| format!("failed to create {}: {error}", parent.display()))?;
    let bench = Bench {
        clock: RunClock::start(),
        streams: RngStreams::new(args.seed),
        dir: tempfile::tempdir_in(&parent)?,
        args,
    };
    println!("# {}: {}\n", about.name, about.measures);
    let profile = if cfg!(debug_assertions) { " --profile test" } else { "" };
    let given = Vec::from_iter(std::env::args().skip(1).filter(|it| it != "--bench")).join(" ");
    println!("- command: `cargo bench{profile} --bench {} -- {given}`", about.name);
    println!("- machine: {}", machine::describe());
    println!("- load before: {}", machine::load());
    println!("- 4 KiB write + fdatasync: {}\n", machine::fsync(bench.dir.path())?);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?;
    runtime.block_on(measure(&bench))?;
    println!("- load after: {}", machine::load());
    Ok(())
}
