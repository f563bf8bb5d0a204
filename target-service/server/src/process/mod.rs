//! The command line of the service, and its processes: configuration, listeners, signals and exit codes.
//!
//! Exit codes: 0 after a graceful stop, 2 for an invalid argument, configuration or listen address, 69 if an admin
//! command gets no answer or its operation fails, 70 for a storage or listener failure, and 101 if a node's event loop
//! panicked.

mod backup;
mod lifecycle;
mod logs;
mod restore;
mod running;
mod setup;
mod status;
mod telemetry;

use std::{
    ffi::OsString,
    io::{self, Write as _},
    path::PathBuf,
    pin::{Pin, pin},
    process::ExitCode,
    sync::Arc,
};

use chat_node::Observer;
use clap::Parser;
use tokio::{
    runtime::Builder,
    sync::{oneshot, watch},
};

pub use running::serve_node;

const USAGE: u8 = 2;
const UNAVAILABLE: u8 = 69;
const FAILED: u8 = 70;
const PANIC: u8 = 101;

/// An exit code and an error message.
pub type Failure = (u8, String);

/// Runs a node of a replicated messaging service, one of its edge processes, or an admin command.
#[derive(Debug, Parser)]
#[command(
    name = "target-service",
    version,
    args_conflicts_with_subcommands = true,
    arg_required_else_help = true
)]
struct Cli {
    #[command(flatten)]
    node: Option<NodeArgs>,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, clap::Args)]
struct NodeArgs {
    /// Node configuration file (TOML)
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Create a new cluster if the data directory is empty. Use only for the first start of each initial member
    #[arg(long)]
    bootstrap: bool,
    /// Exit immediately when this parent process dies (Linux)
    #[arg(long, value_name = "PID")]
    die_with_parent: Option<i32>,
}

#[derive(Debug, clap::Args)]
struct EdgeArgs {
    /// Configuration file (TOML)
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Run a gateway, which holds client connections and forwards calls to shard leaders
    Gateway(EdgeArgs),
    /// Run the discovery service, where gateways register and clients look them up
    Directory(EdgeArgs),
    /// Run the status page, which reports whether the service is healthy
    StatusPage(EdgeArgs),
    Status(status::Status),
    Backup(backup::Backup),
    Restore(restore::Restore),
}

/// Runs what `args` select until it ends. `args` starts with the program name. Must be called from the main thread,
/// outside any runtime.
pub fn run_from_args(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let cli = Cli::parse_from(args);
    let result = match &cli.command {
        Some(Command::Status(it)) => run_admin(pin!(it.run())),
        Some(Command::Backup(it)) => run_admin(pin!(it.run())),
        Some(Command::Restore(it)) => run_admin(pin!(it.run())),
        _ => lifecycle::run(&cli),
    };
    let Err((code, why)) = result else {
        return ExitCode::SUCCESS;
    };
    // Ignore a closed standard error.
    let _ = writeln!(io::stderr(), "target-service: {why}");
    ExitCode::from(code)
}

/// Runs the node or edge process that `args` select as a task of the current simulated [`Host`](crate::host::Host). It
/// sends on `ready` once it serves, and stops gracefully when `stop` is set. A node reports its Raft events to `observer`.
///
/// # Errors
/// Returns the exit code and the message with which the real process would fail.
pub async fn run_simulated(
    args: Vec<String>,
    ready: oneshot::Sender<()>,
    stop: watch::Receiver<bool>,
    observer: Arc<dyn Observer>,
) -> Result<(), Failure> {
    let process = lifecycle::Process::prepare(&Cli::try_parse_from(args).map_err(usage)?).map_err(usage)?;
    let ready = Box::new(move || ready.send(()).unwrap_or_default());
    process.serve(ready, stop, Some(observer)).await
}

/// Runs an admin command, which returns the text to print.
fn run_admin(command: Pin<&mut dyn Future<Output = Result<String, Failure>>>) -> Result<(), Failure> {
    let runtime = Builder::new_current_thread().enable_all().build().map_err(usage)?;
    runtime.block_on(command).map(|text| print_line(&text))
}

fn usage(error: impl ToString) -> Failure {
    (USAGE, error.to_string())
}

/// Prints a line, ignoring a closed standard output.
fn print_line(line: &str) {
    let _ = writeln!(io::stdout(), "{line}");
}
