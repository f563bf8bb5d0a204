//! `firedrill driver test`: checks a driver program against the protocol.

use firedrill::system::driver::{
    conformance::{self, CheckResult},
    find_program,
};
use firedrill_core::base::Exit;

use crate::{
    error::{Ended, OrExit as _, fail},
    output::out,
    runtime::try_block_on,
};

pub(crate) const EXAMPLES: &str = "\
Examples:
  firedrill driver test -- python3 my_driver.py
  firedrill driver test --port monitor -- firedrill-driver nats
Exits with 7 if a check fails. See docs/drivers.md.";

/// Subcommands of `driver`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Check a driver against the protocol, without a running system
    #[command(after_help = EXAMPLES)]
    Test {
        /// The name of a port, besides `client`, that the driver expects each node to have
        #[arg(long = "port", value_name = "NAME")]
        ports: Vec<String>,
        /// The driver's program and arguments
        #[arg(required = true, trailing_var_arg = true)]
        command: Vec<String>,
    },
}

pub(crate) fn main(Command::Test { ports, command }: Command) -> Ended {
    if find_program(&command[0]).is_none() {
        let why = format!(
            "the program `{}` was not found; install it, or give its path",
            command[0]
        );
        return fail(Exit::Capability, why);
    }
    try_block_on(async move {
        let mut failed = false;
        let mut report = |check: &str, result| {
            failed |= matches!(result, CheckResult::Failed(_));
            out(&match result {
                CheckResult::Passed => format!("passed   {check}\n"),
                CheckResult::Skipped(why) => format!("skipped  {check}: {why}\n"),
                CheckResult::Failed(problem) => format!("FAILED   {check}: {problem}\n"),
            });
        };
        let run = async {
            let log = tempfile::NamedTempFile::new()?;
            conformance::run(&command, &ports, log.path(), &mut report).await
        };
        run.await.or_fail_to("run the checks", Exit::Internal)?;
        if failed {
            return Ok(Exit::Violation);
        }
        out("next: run a scenario without steps against the real system; it must pass and lose nothing\n");
        Ok(Exit::Pass)
    })
}
