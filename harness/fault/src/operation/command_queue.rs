//! Serialises the commands that an operation sends to nodes.
//!
//! A command runs to completion even if its controller is killed, and the next command waits for it. Otherwise a node
//! that is still shutting down would be mistaken for a running one.

use firedrill_backend::NodeSignal;
use firedrill_core::{base::boxed, target::NodeName};

use super::{context::Operation, error::CommandError};
use crate::evidence::Evidence;

impl Operation {
    /// Stops `node` gracefully and waits for it to exit. Does nothing if it is not running. The first exit marks the
    /// start of the operation, whatever happens to its controller.
    pub(super) async fn stop(&self, node: &str) -> Result<(), CommandError> {
        let (op, node) = (self.clone(), node.to_owned());
        let command = async move {
            if op.nodes.backend.running().contains(&node) {
                op.mark_began(op.nodes.signal(&[node], NodeSignal::Term).await?);
            }
            Ok(())
        };
        self.queue(command).await
    }

    /// Kills the running `nodes` simultaneously and waits for them to exit.
    pub(super) async fn kill_all(&self, nodes: &[NodeName]) -> Result<(), CommandError> {
        let (op, mut nodes) = (self.clone(), nodes.to_vec());
        let command = async move {
            let running = op.nodes.backend.running();
            nodes.retain(|node| running.contains(node));
            op.mark_began(match nodes.is_empty() {
                true => Evidence::nothing_to_undo(op.clock.now()),
                false => op.nodes.signal(&nodes, NodeSignal::Kill).await?,
            });
            Ok(())
        };
        self.queue(command).await
    }

    /// Starts `node` and waits until it is ready. Does nothing if it is already running.
    pub(super) async fn start(&self, node: &str) -> Result<Evidence, CommandError> {
        self.start_all(&[node.to_owned()]).await
    }

    /// Starts `nodes` concurrently and waits until they are ready.
    pub(super) async fn start_all(&self, nodes: &[NodeName]) -> Result<Evidence, CommandError> {
        let (named, nodes) = (nodes.to_vec(), self.nodes.clone());
        self.queue(async move { Ok(nodes.start(&named).await?) }).await
    }

    /// Runs `command` after the previous one has ended.
    pub(super) fn queue<T: Send + 'static>(
        &self,
        command: impl Future<Output = Result<T, CommandError>> + Send + 'static,
    ) -> impl Future<Output = Result<T, CommandError>> {
        let (busy, command) = (self.busy.clone(), boxed(command));
        async move {
            let guard = busy.lock_owned().await;
            let task = tokio::spawn(async move {
                let _guard = guard;
                command.await
            });
            task.await?
        }
    }
}
