//! Serialises the commands that an operation sends to nodes.
//!
//! A command runs to completion even if its controller is killed, and the next command waits for it. Otherwise a node
//! that is still shutting down would be mistaken for a running one.

use std::sync::{Arc, atomic::AtomicU64};

use firedrill_backend::NodeSignal;
use firedrill_core::target::NodeName;
use firedrill_system::{Backup, BackupApi, RestoreSummary};
use tokio::sync::watch;

use super::{error::CommandError, progress::ObservedProgress};
use crate::{evidence::Evidence, process::nodes::Nodes};

/// Runs an operation's node commands one at a time. Clones share the queue.
#[derive(Clone)]
pub(super) struct NodeCommandQueue {
    nodes: Nodes,
    /// Updated when the first node exits, which marks the start of the operation regardless of the controller.
    progress: watch::Sender<ObservedProgress>,
    busy: Arc<tokio::sync::Mutex<()>>,
}

impl NodeCommandQueue {
    pub(super) fn new(nodes: Nodes, progress: watch::Sender<ObservedProgress>) -> Self {
        Self {
            nodes,
            progress,
            busy: Arc::default(),
        }
    }

    /// Stops `node` gracefully and waits for it to exit. Does nothing if it is not running.
    ///
    /// # Errors
    /// Fails if the exit is not observed.
    pub(super) async fn stop(&self, node: &str) -> Result<(), CommandError> {
        let progress = self.progress.clone();
        let command = |nodes: Nodes, node: String| async move {
            if !nodes.backend.running().contains(&node) {
                return Ok(());
            }
            let ended = nodes.signal(&[node], NodeSignal::Term).await?;
            progress.send_modify(|current| {
                current.began.get_or_insert(ended);
            });
            Ok(())
        };
        self.run(command, node).await
    }

    /// Starts `node` and waits until it is ready. Does nothing if it is already running.
    ///
    /// # Errors
    /// Fails if the node does not become ready.
    pub(super) async fn start(&self, node: &str) -> Result<Evidence, CommandError> {
        let command =
            |nodes: Nodes, node: String| async move { nodes.start(&[node]).await.map_err(CommandError::Start) };
        self.run(command, node).await
    }

    /// Kills the running `nodes` simultaneously and waits for them to exit.
    ///
    /// # Errors
    /// Fails if an exit is not observed.
    pub(super) async fn kill_all(&self, nodes: &[NodeName]) -> Result<(), CommandError> {
        let (progress, named) = (self.progress.clone(), nodes.to_vec());
        let command = |nodes: Nodes, _: String| async move {
            let running = nodes.backend.running();
            let named: Vec<NodeName> = named.into_iter().filter(|node| running.contains(node)).collect();
            let ended = match named.is_empty() {
                true => nodes.nothing_to_undo(nodes.clock.now()),
                false => nodes.signal(&named, NodeSignal::Kill).await?,
            };
            progress.send_modify(|current| {
                current.began.get_or_insert(ended);
            });
            Ok(())
        };
        self.run(command, "").await
    }

    /// Starts `nodes` concurrently and waits until they are ready.
    ///
    /// # Errors
    /// Fails if a node does not become ready.
    pub(super) async fn start_all(&self, nodes: &[NodeName]) -> Result<Evidence, CommandError> {
        let named = nodes.to_vec();
        let command = |nodes: Nodes, _: String| async move { nodes.start(&named).await.map_err(CommandError::Start) };
        self.run(command, "").await
    }

    /// Replaces the data directory of a stopped node with the contents of `backup`.
    ///
    /// # Errors
    /// Fails if the node is running or the restore fails.
    pub(super) async fn restore(
        &self,
        backups: &Arc<dyn BackupApi>,
        node: &str,
        backup: &Backup,
        bytes_read: &Arc<AtomicU64>,
    ) -> Result<RestoreSummary, CommandError> {
        let (backups, backup, bytes_read) = (Arc::clone(backups), backup.clone(), Arc::clone(bytes_read));
        let command = |nodes: Nodes, node: String| async move {
            if nodes.backend.running().contains(&node) {
                return Err(CommandError::StillRunning(node));
            }
            Ok(backups.restore(&node, &backup, bytes_read).await?)
        };
        self.run(command, node).await
    }

    async fn run<F, T>(&self, command: impl FnOnce(Nodes, String) -> F, node: &str) -> Result<T, CommandError>
    where
        F: Future<Output = Result<T, CommandError>> + Send + 'static,
        T: Send + 'static,
    {
        let guard = Arc::clone(&self.busy).lock_owned().await;
        let command = command(self.nodes.clone(), node.to_owned());
        let task = tokio::spawn(async move {
            let _guard = guard;
            command.await
        });
        task.await?
    }
}
