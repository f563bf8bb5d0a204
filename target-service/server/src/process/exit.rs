//! How a command ends early: usage errors and failures.

use std::{
    ffi::OsString,
    io::{self, Write as _},
    process::ExitCode,
};

use clap::Parser;

/// Exit code for an invalid argument, configuration or listen address.
pub(super) const USAGE: u8 = 2;

pub(super) fn fail(code: u8, why: &dyn std::fmt::Display) -> ExitCode {
    // Ignore a closed standard error.
    let _ = writeln!(io::stderr(), "target-service: {why}");
    ExitCode::from(code)
}

/// Parses a subcommand's arguments. On an error or `--help`, prints the message and returns the exit code.
pub(super) fn parse_args<C: Parser>(args: Vec<OsString>) -> Result<C, ExitCode> {
    C::try_parse_from(args).map_err(|error| {
        // Ignore a closed terminal.
        let _ = error.print();
        match error.use_stderr() {
            true => ExitCode::from(USAGE),
            false => ExitCode::SUCCESS,
        }
    })
}
