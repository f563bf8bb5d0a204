//! Copies a container's output from the Docker log stream to the node's log.

use std::{
    io::{self, Read, Write as _},
    pin::Pin,
};

use bollard::{
    Docker,
    container::LogOutput,
    errors::Error,
    query_parameters::{AttachContainerOptions, LogsOptions},
};
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinHandle,
};
use tokio_stream::{Stream, StreamExt as _};

use crate::{Ready, node_log::NodeLog};

/// Maximum output chunks waiting to be written.
const QUEUE_MAX: usize = 64;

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
    let options = LogsOptions {
        follow: true,
        stdout: true,
        stderr: true,
        tail: "all".to_owned(),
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
    let (chunks, to_copy) = mpsc::channel(QUEUE_MAX);
    let (ready, line) = oneshot::channel();
    let copied = ChunkReader {
        chunks: to_copy,
        current: Vec::new(),
    };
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
                chunk => drop(chunks.send(chunk.into_bytes().to_vec()).await),
            }
        }
    });
    Ok(Output { line, task })
}

/// Adapts a channel of chunks to `Read`.
struct ChunkReader {
    chunks: mpsc::Receiver<Vec<u8>>,
    current: Vec<u8>,
}

impl Read for ChunkReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.current.is_empty() {
            match self.chunks.blocking_recv() {
                Some(chunk) => self.current = chunk,
                None => return Ok(0),
            }
        }
        let count = into.len().min(self.current.len());
        into[..count].copy_from_slice(&self.current[..count]);
        self.current.drain(..count);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reader_concatenates_chunks() {
        let (sender, chunks) = mpsc::channel(8);
        for chunk in ["one ", "", "two\nth", "ree"] {
            sender.try_send(chunk.as_bytes().to_vec()).unwrap();
        }
        drop(sender);
        let mut read = String::new();
        let mut chunks = ChunkReader {
            chunks,
            current: Vec::new(),
        };
        chunks.read_to_string(&mut read).unwrap();
        assert_eq!(read, "one two\nthree");
    }
}
