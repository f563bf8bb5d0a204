//! Command-line arguments of the benchmarks.

use std::path::PathBuf;

use clap::Parser;

/// Benchmark arguments. Pass them after `--`, as in `cargo bench --bench links -- --quick`.
#[derive(Clone, Debug, Parser)]
pub(crate) struct Args {
    /// Run only a few rounds as a smoke test; the results are not meaningful
    #[arg(long)]
    pub(crate) quick: bool,
    /// Random seed
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
    /// Rounds per row, overriding the benchmark's default
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub(crate) rounds: Option<u32>,
    /// Directory on the disk to use; defaults to one inside the build directory
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// Measure only the rows whose name contains this text
    #[arg(long, value_name = "WORDS")]
    pub(crate) only: Option<String>,
    /// Ignored; `cargo bench` always passes it
    #[arg(long, hide = true)]
    bench: bool,
}

impl Args {
    /// Returns `--rounds` if given, otherwise `quick` or `full` depending on the mode.
    pub(crate) fn rounds(&self, quick: u32, full: u32) -> u32 {
        self.rounds.unwrap_or(if self.quick { quick } else { full })
    }

    /// Returns whether the row called `name` should be measured.
    pub(crate) fn wants(&self, name: &str) -> bool {
        self.only.as_deref().is_none_or(|filter| name.contains(filter))
    }
}
