//! How a command ends early: usage errors and failures.

use std::{
    ffi::OsString,
    io::{self, Write as _},
    pin::{Pin, pin},
    process::ExitCode,
};

use clap::Parser;
use tokio::runtime::Builder;

/// Exit code for an invalid argument, configuration or listen address.
pub(super) const USAGE: u8 = 2;

pub(super) fn fail(code: u8, why: &dyn std::fmt::Display) -> ExitCode {
    // Ignore a closed standard error.
    let _ = writeln!(io::stderr(), "target-service: {why}");
    ExitCode::from(code)
}

/// Parses `args`, which start with the command's name, and runs `command`. On an error or `--help`, prints the message
/// instead.
pub(super) fn with_args<C: Parser>(args: Vec<OsString>, command: impl FnOnce(C) -> ExitCode) -> ExitCode {
    C::try_parse_from(args).map_or_else(|error| print_usage(&error), command)
}

fn print_usage(error: &clap::Error) -> ExitCode {
    // Ignore a closed terminal.
    let _ = error.print();
    match error.use_stderr() {
        true => ExitCode::from(USAGE),
        false => ExitCode::SUCCESS,
    }
}

/// An exit code and an error message.
pub(super) type Failure = (u8, String);

/// Like [`with_args`], for an admin command that runs on its own runtime.
pub(super) fn run_admin<C: Parser>(
    args: Vec<OsString>,
    command: impl AsyncFnOnce(C) -> Result<(), Failure>,
) -> ExitCode {
    with_args(args, |it| block_on(pin!(command(it))))
}

/// Not generic, so that the runtime's loop is compiled once for all commands.
fn block_on(work: Pin<&mut dyn Future<Output = Result<(), Failure>>>) -> ExitCode {
    let runtime = Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| (USAGE, format!("failed to start a runtime: {error}")));
    match runtime.and_then(|runtime| runtime.block_on(work)) {
        Ok(()) => ExitCode::SUCCESS,
        Err((code, why)) => fail(code, &why),
    }
}

pub(super) fn usage(error: impl ToString) -> Failure {
    (USAGE, error.to_string())
}

/// Prints a line, ignoring a closed terminal.
pub(super) fn print_line(line: &str) {
    let _ = writeln!(io::stdout(), "{line}");
}
