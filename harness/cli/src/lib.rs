//! Command-line interface. Each subcommand is a module with `Args` and `main`, registered in `Command` and
//! `dispatch`.
//!
//! Results go to standard output and everything else to standard error. Exit codes are stable; see
//! [`firedrill_core::base::Exit`].

mod agent;
mod batch;
mod catalogue;
mod check;
mod cluster;
mod compare;
mod completions;
mod doctor;
mod driver;
mod error;
mod explain;
mod explore;
mod export;
mod github;
mod grpc;
mod heal;
mod history;
mod jepsen;
mod kubernetes;
mod list;
mod man;
mod matrix;
mod metrics;
mod new;
mod output;
mod plan;
mod reference;
mod replay;
mod report;
mod run;
mod runtime;
mod scenarios;
mod scheduler;
mod schema;
mod serve;
mod settings;
mod spinner;
mod threshold;
mod validate;
mod watch;

use clap::{CommandFactory as _, Parser, Subcommand};
use firedrill_core::base::Exit;
pub use include_dir::Dir;

const LONG_ABOUT: &str = "\
firedrill reproduces the outages of large messaging services on your own replicated service. It measures recovery \
time and checks for data loss.

A scenario is a YAML file that describes the system under test, the workload, the faults and the expected results. \
A run starts the system, waits for steady state, injects and heals the faults, lets the backlog drain and reads \
all data back. It reports a verdict, recovery times with error bounds, and the first counterexample of each \
violated check.";

const EXAMPLES: &str = "\
Start here:
  firedrill run whatsapp-2014-vlan          reproduce the 2014 WhatsApp outage
  firedrill doctor                          check this machine's prerequisites
  firedrill list scenarios                  list the available scenarios
  firedrill plan leader-kill                show the timeline without running it
  firedrill explain leader-kill             describe a scenario, fault, check or metric
  firedrill new my-drill                    create a commented scenario file

Exit codes: 0 pass, 1 internal error, 2 usage, 3 invalid scenario, 4 capability missing,
5 inconclusive, 6 budget exceeded, 7 check violated, 8 heal failed (the host needs cleanup),
130 interrupted after healing.";

/// Top-level arguments.
#[derive(Debug, Parser)]
#[command(name = "firedrill", version, about, long_about = LONG_ABOUT, after_help = EXAMPLES)]
#[command(subcommand_required = true, arg_required_else_help = true, max_term_width = 110)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run scenarios: inject faults, measure recovery and check the history
    Run(Box<run::Args>),
    /// Interrupt every admin operation in each of its phases, under load
    Matrix(matrix::Args),
    /// Search random fault schedules for violations and slow recoveries, and shrink what fails
    Explore(explore::Args),
    /// Keep systems and their load running, and inject faults by hand
    #[command(subcommand, after_help = cluster::EXAMPLES)]
    Cluster(cluster::Command),
    /// Check that an earlier run's scenario still resolves to the same plan, and optionally rerun it
    Replay(replay::Args),
    /// Serve the controller over gRPC
    Serve(serve::Args),
    /// Validate scenario files without running them
    Validate(validate::Args),
    /// Show a scenario's resolved timeline without running it
    Plan(plan::Args),
    /// Analyze the history of an earlier run again, or check a Jepsen history for linearizability
    Check(check::Args),
    /// Print a run's history as JSON Lines, filtered by time, node, key, item or type
    History(history::Args),
    /// Regenerate a run's report files from its history
    Report(report::Args),
    /// Send the traces and final metrics of earlier runs to an OpenTelemetry collector
    Export(export::Args),
    /// Compare the recovery metrics of two sets of runs
    Compare(compare::Args),
    /// List faults, targets, systems, backends, checks or scenarios
    List(list::Args),
    /// Explain a scenario, fault, target, check, metric, injected bug or exit code
    Explain(explain::Args),
    /// Clean up what earlier runs left behind
    Heal(heal::Args),
    /// Keep running and clean up after any run whose harness dies
    Agent(agent::Args),
    /// Check this machine's prerequisites
    Doctor(doctor::Args),
    /// Work with drivers: programs that talk to a system under test
    #[command(subcommand, after_help = driver::EXAMPLES)]
    Driver(driver::Command),
    /// Run a component of the Helm chart
    #[cfg(feature = "kubernetes")]
    #[command(subcommand, hide = true)]
    Kubernetes(kubernetes::Command),
    /// Execute one run of the batch that this process started
    #[command(hide = true)]
    Worker { parent: u32 },
    /// Create a commented scenario file from a template
    New(new::Args),
    /// Print the JSON schema of scenario files
    Schema(schema::Args),
    /// Print shell completions
    Completions(completions::Args),
    /// Print the manual page
    Man(man::Args),
}

/// Returns the command definition, for help, completions and the manual page.
pub(crate) fn command() -> clap::Command {
    Cli::command()
}

#[cfg(feature = "messaging")]
use firedrill_chat::system::injected_bugs;
#[cfg(not(feature = "messaging"))]
fn injected_bugs() -> Vec<(&'static str, &'static str)> {
    Vec::new()
}

/// Parses the process's arguments and runs the subcommand. `built_in` holds the shipped scenarios.
pub fn main(built_in: &'static Dir<'static>) -> std::process::ExitCode {
    scenarios::BUILT_IN.get_or_init(|| built_in);
    // This binary also runs the chat service's nodes, so a run needs only one executable.
    if let Some(exit_code) = firedrill::run_node() {
        return exit_code;
    }
    match Cli::try_parse() {
        Ok(cli) => dispatch(cli.command).unwrap_or_else(|exit| exit).into(),
        Err(error) => {
            let exit = if error.use_stderr() { Exit::Usage } else { Exit::Pass };
            // If printing fails, there is nowhere to report it.
            let _ = error.print();
            exit.into()
        }
    }
}

fn dispatch(command: Command) -> error::Ended {
    match command {
        Command::Run(args) => run::main(&args),
        Command::Worker { parent } => scheduler::worker::main(parent),
        Command::Matrix(args) => matrix::main(&args),
        Command::Explore(args) => explore::main(&args),
        Command::Cluster(command) => cluster::main(command),
        Command::Replay(args) => replay::main(&args),
        Command::Serve(args) => serve::main(&args),
        Command::Validate(args) => validate::main(&args),
        Command::Plan(args) => Ok(plan::main(&args)),
        Command::Check(args) => check::main(&args),
        Command::History(args) => history::main(&args),
        Command::Report(args) => report::main(&args),
        Command::Export(args) => export::main(&args),
        Command::Compare(args) => compare::main(&args),
        Command::List(args) => list::main(&args),
        Command::Explain(args) => explain::main(&args),
        Command::Heal(args) => heal::main(&args),
        Command::Agent(args) => agent::main(&args),
        Command::Doctor(args) => doctor::main(&args),
        Command::Driver(command) => driver::main(command),
        #[cfg(feature = "kubernetes")]
        Command::Kubernetes(command) => Ok(kubernetes::main(command)),
        Command::New(args) => new::main(&args),
        Command::Schema(args) => Ok(schema::main(&args)),
        Command::Completions(args) => Ok(completions::main(&args)),
        Command::Man(args) => man::main(&args),
    }
}

#[cfg(test)]
mod tests;
