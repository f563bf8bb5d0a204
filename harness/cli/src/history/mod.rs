//! `firedrill history`: prints a run's history as JSON Lines.

mod filter;
#[cfg(all(test, feature = "messaging"))]
mod tests;

use std::{
    io::{self, BufWriter, StdoutLock, Write as _},
    ops::ControlFlow,
    os::fd::AsFd as _,
    path::{Path, PathBuf},
};

use firedrill_core::{
    base::Exit,
    history::{Event, FILE_NAME, Reader},
};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use serde::Serialize;

use self::filter::Filter;
use crate::{
    check::exit_for_truncation,
    error::{Ended, OrExit as _, fail},
    output::note,
};

const EXAMPLES: &str = "\
Examples:
  firedrill history runs/leader-kill/42 | head -1 | jq .plan
                                                the header, which comes first unless a filter is given
  firedrill history runs/leader-kill/42 --item 17
                                                the attempts, deliveries and reads of `message 17`
  firedrill history runs/leader-kill/42 --key c:12 --type read
                                                every read of one log
  firedrill history runs/leader-kill/42 --node n2 --from 12.5s --to 14s
  firedrill history runs/leader-kill/42 --type fault --type process

An event must match every kind of filter that is given. Repeat a filter to accept several values. Times in the output
are nanoseconds since the start of the run. See docs/history-format.md.

Exits with 0 regardless of the run's verdict, with 5 if the history is truncated, and with 2 if it is damaged or was
changed.";

/// The output is flushed, and checked for a reader, whenever this many events have been read.
const FLUSH_EVERY: u64 = 4096;

/// Arguments of `history`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Run directory, or its history file
    path: PathBuf,
    /// Print the operations as a Jepsen history instead; see docs/linearizability.md
    #[arg(long)]
    edn: bool,
    #[command(flatten, next_help_heading = "Filters")]
    filters: filter::Options,
}

pub(crate) fn main(args: &Args) -> Ended {
    let mut filter = Filter::new(&args.filters).or_exit(Exit::Usage)?;
    let file = if args.path.is_dir() {
        args.path.join(FILE_NAME)
    } else {
        args.path.clone()
    };
    match (args.edn, args.filters.is_empty()) {
        (true, true) => return print_edn(&file),
        (true, false) => {
            return fail(
                Exit::Usage,
                "--edn takes no filters, because part of a history cannot be checked",
            );
        }
        (false, _) => {}
    }
    let reader = Reader::open(&file).or_fail_to("read the history", Exit::Usage)?;
    let mut output = BufWriter::with_capacity(64 << 10, io::stdout().lock());
    if args.filters.is_empty() {
        write_line(&mut output, reader.header()).or_else(write_failed)?;
    }
    let mut events = 0u64;
    let mut print = |event: &Event| -> io::Result<()> {
        if let Some(event) = filter.apply(event) {
            write_line(&mut output, &event)?;
        }
        events += 1;
        if events.is_multiple_of(FLUSH_EVERY) {
            flush(&mut output)?;
        }
        Ok(())
    };
    let read = reader.try_for_each(&mut |event| print(event).map_or_else(ControlFlow::Break, ControlFlow::Continue));
    // The events come before any message about the file.
    let flushed = output.flush();
    let torn = match read.or_fail_to("read the history", Exit::Usage)? {
        ControlFlow::Continue(torn) => torn,
        ControlFlow::Break(error) => return write_failed(error),
    };
    flushed.or_else(write_failed)?;
    filter.misses().iter().for_each(note);
    Ok(exit_for_truncation(&args.path, torn.as_deref()))
}

fn print_edn(file: &Path) -> Ended {
    let recorded = firedrill_core::history::read(file).or_fail_to("read the history", Exit::Usage)?;
    let mut output = BufWriter::new(io::stdout().lock());
    for line in crate::jepsen::export(recorded.header, recorded.events) {
        writeln!(output, "{line}").or_else(write_failed)?;
    }
    output.flush().or_else(write_failed)?;
    Ok(exit_for_truncation(file, recorded.torn.as_deref()))
}

type Output = BufWriter<StdoutLock<'static>>;

fn write_line(output: &mut Output, record: &impl Serialize) -> io::Result<()> {
    serde_json::to_writer(&mut *output, record)?;
    output.write_all(b"\n")
}

/// Also fails if the pipe is closed while there is nothing to write, as under a filter that matches few events.
fn flush(output: &mut Output) -> io::Result<()> {
    output.flush()?;
    let mut stdout = [PollFd::new(output.get_ref().as_fd(), PollFlags::empty())];
    let is_closed = |flags: PollFlags| flags.intersects(PollFlags::POLLERR | PollFlags::POLLHUP);
    if poll(&mut stdout, PollTimeout::ZERO).is_ok() && stdout[0].revents().is_some_and(is_closed) {
        return Err(io::ErrorKind::BrokenPipe.into());
    }
    Ok(())
}

/// Ends the command. A closed pipe means that its reader has seen enough.
fn write_failed<T>(error: io::Error) -> Ended<T> {
    if error.kind() == io::ErrorKind::BrokenPipe {
        return Err(Exit::Pass);
    }
    fail(Exit::Internal, format!("failed to print the history: {error}"))
}
