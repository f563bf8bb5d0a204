//! Waits for a started node to become ready.

use std::time::Duration;

use firedrill_core::base::{Nanos, RunClock};
use tokio::sync::oneshot;

use crate::{
    BackendError, Commands, ExecSpec, NodeSpec, Ready,
    connect::{ConnectOutcome, Dialer, connect},
    node_log::NodeLog,
};

/// Interval between readiness checks.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Interval between two runs of a readiness command.
const COMMAND_INTERVAL: Duration = Duration::from_millis(100);
/// The time after which a readiness command is killed and repeated.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

/// The ways in which a backend can tell that a node is ready.
pub(crate) struct Probes<'a> {
    pub(crate) dialer: &'a Dialer,
    /// The node's log, and the offset at which the output of this start begins.
    pub(crate) log: Option<(&'a NodeLog, u64)>,
    pub(crate) commands: Option<&'a dyn Commands>,
}

/// Why a node did not become ready.
pub(crate) enum StartFailure {
    /// It exited, or the backend was torn down.
    Ended(String),
    /// The start timeout expired while it was still running. Holds a note on the last failed readiness check, if any.
    TimedOut(String),
}

impl StartFailure {
    /// Returns the error for the node of `spec`. `log` is the end of its output, and `hint` a possible cause.
    pub(crate) fn into_error(self, spec: &NodeSpec, log: String, hint: Option<String>) -> BackendError {
        let (node, hint) = (spec.name.clone(), hint.map(|it| format!("; {it}")).unwrap_or_default());
        match self {
            Self::Ended(why) => BackendError::NotReady {
                node,
                why: why + &hint,
                log,
            },
            Self::TimedOut(last_error) => {
                let mut text = format!(
                    "node `{node}` was not ready within {:?}{last_error}; raise `start_timeout` or check `ready`{hint}",
                    spec.start_timeout
                );
                if !log.trim().is_empty() {
                    text = format!("{text}\nthe end of its log:\n{log}");
                }
                BackendError::TimedOut(text)
            }
        }
    }
}

/// Waits until the node is ready and returns the time and the readiness line, if any. `line` receives that line.
/// `ended` resolves to a description of the node's exit.
pub(crate) async fn until_ready(
    spec: &NodeSpec,
    probes: Probes<'_>,
    clock: RunClock,
    line: &mut oneshot::Receiver<String>,
    ended: impl Future<Output = String>,
) -> Result<(Nanos, Option<String>), StartFailure> {
    let mut last_error = String::new();
    let ready = async {
        match &spec.ready {
            Ready::Started => None,
            Ready::Line(_) => match line.await {
                Ok(line) => Some(line),
                // The output ended without the line. Either the exit or the timeout will be reported.
                Err(_) => std::future::pending().await,
            },
            Ready::Log(text) => {
                last_error =
                    format!(" (its output lacks `{text}`; a program may buffer output that goes to no terminal)");
                let Some((log, mut offset)) = probes.log else {
                    return std::future::pending().await;
                };
                while !log.search(text, &mut offset) {
                    clock.sleep(POLL_INTERVAL).await;
                }
                None
            }
            Ready::Command(process) => {
                let Some(commands) = probes.commands else {
                    return std::future::pending().await;
                };
                let command = ExecSpec {
                    name: "ready",
                    process: (**process).clone(),
                    timeout: COMMAND_TIMEOUT,
                };
                while let Err(error) = commands.exec(&command).await {
                    last_error = format!(" (last readiness check: {error})");
                    clock.sleep(COMMAND_INTERVAL).await;
                }
                None
            }
            Ready::Check(check) => {
                while let Err(error) = check.attempt().await {
                    last_error = format!(" (last readiness check: {error})");
                    clock.sleep(POLL_INTERVAL).await;
                }
                None
            }
            Ready::Tcp(address) => {
                while !matches!(connect(*address, probes.dialer, clock).await, ConnectOutcome::Accepted) {
                    clock.sleep(POLL_INTERVAL).await;
                }
                None
            }
        }
    };
    tokio::select! {
        biased;
        line = ready => Ok((clock.now(), line)),
        how = ended => Err(StartFailure::Ended(format!("it exited: {how}"))),
        () = clock.sleep(spec.start_timeout) => Err(StartFailure::TimedOut(last_error)),
    }
}
