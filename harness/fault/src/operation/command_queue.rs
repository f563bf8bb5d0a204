//! Serialises the commands that an operation sends to nodes.
//!
//! A command runs to completion even if its controller is killed, and the next command waits for it. Otherwise a node
//! that is still shutting down would be mistaken for a running one.

use std::sync::{Arc, atomic::AtomicU64};

use firedrill_backend::NodeSignal;
use firedrill_core::{base::boxed, target::NodeName};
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
        let (nodes, progress, node) = (self.nodes.clone(), self.progress.clone(), node.to_owned());
        let command = boxed(async move {
            if nodes.backend.running().contains(&node) {
                mark_began(&progress, nodes.signal(&[node], NodeSignal::Term).await?);
            }
            Ok(())
        });
        self.run(command).await
    }

    /// Starts `node` and waits until it is ready. Does nothing if it is already running.
    ///
    /// # Errors
    /// Fails if the node does not become ready.
    pub(super) async fn start(&self, node: &str) -> Result<Evidence, CommandError> {
        self.start_all(&[node.to_owned()]).await
    }

    /// Kills the running `nodes` simultaneously and waits for them to exit.
    ///
    /// # Errors
    /// Fails if an exit is not observed.
    pub(super) async fn kill_all(&self, nodes: &[NodeName]) -> Result<(), CommandError> {
        let (named, nodes, progress) = (nodes.to_vec(), self.nodes.clone(), self.progress.clone());
        let command = boxed(async move {
            let running = nodes.backend.running();
            let named: Vec<NodeName> = named.into_iter().filter(|node| running.contains(node)).collect();
            let ended = match named.is_empty() {
                true => nodes.nothing_to_undo(nodes.clock.now()),
                false => nodes.signal(&named, NodeSignal::Kill).await?,
            };
            mark_began(&progress, ended);
            Ok(())
        });
        self.run(command).await
    }

    /// Starts `nodes` concurrently and waits until they are ready.
    ///
    /// # Errors
    /// Fails if a node does not become ready.
    pub(super) async fn start_all(&self, nodes: &[NodeName]) -> Result<Evidence, CommandError> {
        let (named, nodes) = (nodes.to_vec(), self.nodes.clone());
        self.run(boxed(async move { Ok(nodes.start(&named).await?) })).await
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
        let (nodes, node) = (self.nodes.clone(), node.to_owned());
        let command = boxed(async move {
            if nodes.backend.running().contains(&node) {
                return Err(CommandError::StillRunning(node));
            }
            Ok(backups.restore(&node, &backup, bytes_read).await?)
        });
        self.run(command).await
    }

    async fn run<T: Send + 'static>(
        &self,
        command: impl Future<Output = Result<T, CommandError>> + Send + 'static,
    ) -> Result<T, CommandError> {
        let guard = Arc::clone(&self.busy).lock_owned().await;
        let task = tokio::spawn(async move {
            let _guard = guard;
            command.await
        });
        task.await?
    }
}

fn mark_began(progress: &watch::Sender<ObservedProgress>, evidence: Evidence) {
    progress.send_modify(|current| {
        current.began.get_or_insert(evidence);
    });
}
