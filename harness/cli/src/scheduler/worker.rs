//! Runs a job in a process of its own, so that the run sees its neighbours as other programs, and notices if they slow it.

use std::{
    io::{self, Write as _},
    os::unix::process::ExitStatusExt as _,
    process::Stdio,
    time::Duration,
};

use firedrill_core::base::{Exit, RunClock};
use firedrill_proto::firedrill::v1::RunEnded;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use prost::Message as _;
use tokio::io::AsyncWriteExt as _;

use super::connection::{Connection, Order, Stop};
use crate::{
    error::{Ended, OrExit as _},
    runtime::{self, Signals},
};

/// How long a worker may take to heal after the first request to stop, and to exit after the second.
const HEAL_TIMEOUT: Duration = Duration::from_secs(300);
const EXIT_TIMEOUT: Duration = Duration::from_secs(3);

/// Starts `firedrill worker`, and waits for its result.
pub(super) async fn run(order: &Order, mut stop: Stop) -> io::Result<RunEnded> {
    let mut command = tokio::process::Command::new(std::env::current_exe()?);
    // In its own group, the worker gets Ctrl-C only from this process.
    command
        .args(["worker", &std::process::id().to_string()])
        .process_group(0);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let pid = child.id().map(|it| Pid::from_raw(it.cast_signed()));
    if let Some(mut input) = child.stdin.take() {
        input.write_all(&serde_json::to_vec(order)?).await?;
    }
    let mut exited = Box::pin(child.wait_with_output());
    let (clock, mut grace) = (RunClock::start(), None);
    let output = loop {
        tokio::select! {
            biased;
            output = &mut exited => break output?,
            Ok(()) = stop.changed() => {
                // It may have exited meanwhile.
                let _ = pid.map(|pid| kill(pid, Signal::SIGTERM));
                grace = Some(if *stop.borrow() > 1 { EXIT_TIMEOUT } else { HEAL_TIMEOUT });
            }
            () = clock.sleep(grace.unwrap_or_default()), if grace.is_some() => {
                let _ = pid.map(|pid| kill(pid, Signal::SIGKILL));
            }
        }
    };
    if grace.is_some() && output.status.signal() == Some(Signal::SIGTERM as i32) {
        // The worker did not handle the signal yet, so it had started nothing.
        return Ok(RunEnded {
            exit_code: Exit::Interrupted.code().into(),
            reasons: vec!["it was stopped before it began".to_owned()],
            ..RunEnded::default()
        });
    }
    match output.status.success() && !output.stdout.is_empty() {
        true => Ok(RunEnded::decode(&output.stdout[..])?),
        false => Err(io::Error::other(format!(
            "its process ended with {}; run `firedrill heal`",
            output.status
        ))),
    }
}

/// Reads an [`Order`] from standard input, and writes the run's last event to standard output. Ends the run if `parent` dies.
pub(crate) fn main(parent: u32) -> Ended {
    nix::sys::prctl::set_pdeathsig(Signal::SIGTERM).or_exit(Exit::Internal)?;
    if std::os::unix::process::parent_id() != parent {
        return Err(Exit::Interrupted);
    }
    let order: Order = serde_json::from_reader(io::stdin().lock()).or_exit(Exit::Usage)?;
    let _lock = order.dir.as_deref().and_then(super::journal::prevent_resumption);
    runtime::try_block_on(async {
        let (mut signals, connection) = (Signals::listen_or_report()?, Connection::embedded().await?);
        let ran = connection.run_until_signal(&order, &mut signals).await;
        connection.close().await;
        let (_, ended) = ran.or_exit(Exit::Internal)?;
        // The parent may have died.
        let _ = io::stdout()
            .write_all(&ended.encode_to_vec())
            .and_then(|()| io::stdout().flush());
        Ok(Exit::Pass)
    })
}
