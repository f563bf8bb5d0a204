//! Copies a container's output from the Docker log stream to the node's log.

use std::{
    io::{self, Write as _},
    pin::Pin,
};

use bollard::{
    Docker,
    container::LogOutput,
    errors::Error,
    query_parameters::{AttachContainerOptions, LogsOptions},
};
use tokio::{io::AsyncWriteExt as _, net::unix::pipe, sync::oneshot, task::JoinHandle};
use tokio_stream::{Stream, StreamExt as _};

use crate::{Ready, node_log::NodeLog};

/// The output of one incarnation of a node.
pub(super) struct Output {
    /// Receives the readiness line.
    pub(super) line: oneshot::Receiver<String>,
    /// The copy task. It finishes when the container's output ends.
    pub(super) task: JoinHandle<()>,
}

/// A container's output. It ends when the container exits.
pub(super) type Chunks = Pin<Box<dyn Stream<Item = Result<LogOutput, Error>> + Send>>;

/// Returns all output of a container that was started once.
pub(super) fn so_far_and_later(docker: &Docker, id: &str) -> Chunks {
    logs(docker, id, true, "all")
}

/// Returns the output of all starts of a container so far.
pub(super) fn so_far(docker: &Docker, id: &str) -> Chunks {
    logs(docker, id, false, "all")
}

/// Returns the output of a running container from now until it exits.
pub(super) fn from_now(docker: &Docker, id: &str) -> Chunks {
    logs(docker, id, true, "0")
}

fn logs(docker: &Docker, id: &str, follow: bool, tail: &str) -> Chunks {
    let options = LogsOptions {
        follow,
        stdout: true,
        stderr: true,
        tail: tail.to_owned(),
        ..LogsOptions::default()
    };
    Box::pin(docker.logs(id, Some(options)))
}

/// Returns the output of a stopped container from its next start. Its log would repeat earlier incarnations.
pub(super) async fn from_next_start(docker: &Docker, id: &str) -> Result<Chunks, Error> {
    let options = AttachContainerOptions {
        stream: true,
        stdout: true,
        stderr: true,
        ..AttachContainerOptions::default()
    };
    Ok(docker.attach_container(id, Some(options)).await?.output)
}

/// Copies `output` to `log` and watches for the readiness line.
pub(super) fn follow(mut output: Chunks, log: &NodeLog, ready_by: &Ready) -> io::Result<Output> {
    let (copied, chunks) = io::pipe()?;
    let mut chunks = pipe::Sender::from_owned_fd(chunks.into())?;
    let (ready, line) = oneshot::channel();
    let prefix = match ready_by {
        Ready::Line(prefix) => Some(prefix.clone()),
        _ => None,
    };
    log.copy(copied, prefix, ready)?;
    let mut errors = log.append()?;
    let task = tokio::spawn(async move {
        while let Some(Ok(chunk)) = output.next().await {
            match chunk {
                // Keep draining the output on write errors, so that a full disk does not block the node.
                LogOutput::StdErr { message } => drop(errors.write_all(&message)),
                chunk => drop(chunks.write_all(&chunk.into_bytes()).await),
            }
        }
    });
    Ok(Output { line, task })
}
