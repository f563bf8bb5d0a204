//! Node operations used by faults: poll, signal and start.

use std::sync::Arc;

use firedrill_backend::{Backend, BackendError, BoxError, NodeSignal};
use firedrill_core::{
    base::RunClock,
    history::{Event, HarnessEvent, HarnessKind, NodeStatus, Recorder},
    target::{NodeName, Observations, Topology},
};
use firedrill_system::System;
use tokio::task::JoinSet;

use crate::evidence::Evidence;

/// Why a heal failed.
#[derive(Debug, thiserror::Error)]
pub enum HealError {
    /// The fault could not be undone, so the host is left dirty.
    #[error("{0}")]
    Dirty(String),
    /// The fault was undone, but a node did not become ready.
    #[error("{0}")]
    NotReady(String),
}

impl HealError {
    /// Returns a [`Dirty`](Self::Dirty) error with the message of `cause`.
    pub fn dirty(cause: impl std::fmt::Display) -> Self {
        Self::Dirty(cause.to_string())
    }
}

impl From<BackendError> for HealError {
    fn from(cause: BackendError) -> Self {
        Self::dirty(cause)
    }
}

impl From<BoxError> for HealError {
    fn from(cause: BoxError) -> Self {
        Self::dirty(cause)
    }
}

/// A system's nodes and the backend that runs them.
#[derive(Clone)]
pub struct Nodes {
    pub(crate) backend: Arc<dyn Backend>,
    pub(crate) system: Arc<dyn System>,
    pub(crate) clock: RunClock,
    pub(crate) recorder: Recorder,
}

impl Nodes {
    /// Polls all nodes concurrently. Nodes that do not answer are omitted.
    pub async fn observe(&self) -> Observations {
        self.observe_except(&[]).await
    }

    pub(crate) async fn observe_except(&self, skipped: &[NodeName]) -> Observations {
        let mut requests = self.spawn_status_requests(skipped);
        let mut observed = Observations::new();
        while let Some(answer) = requests.join_next().await {
            if let Ok((name, Some(status))) = answer {
                observed.insert(name, status);
            }
        }
        observed
    }

    /// Spawns a status request for every node but the `skipped` ones.
    pub(crate) fn spawn_status_requests(&self, skipped: &[NodeName]) -> JoinSet<(NodeName, Option<NodeStatus>)> {
        let mut requests = JoinSet::new();
        for node in self
            .system
            .topology()
            .nodes
            .iter()
            .filter(|it| !skipped.contains(&it.name))
        {
            let (system, name) = (Arc::clone(&self.system), node.name.clone());
            requests.spawn(async move {
                let status = system.observe(&name).await;
                (name, status)
            });
        }
        requests
    }

    /// Signals `nodes` together and waits for the evidence.
    ///
    /// The result is dated at the first signal sent, because a node may refuse requests long before it exits.
    ///
    /// # Errors
    /// Fails if a node is not running, or the effect is not confirmed.
    pub async fn signal(&self, nodes: &[NodeName], signal: NodeSignal) -> Result<Evidence, BackendError> {
        let requested = self.clock.now();
        let observed = self.backend.signal(nodes, signal).await;
        let observed = observed.inspect_err(|error| self.record_timeout(error))?;
        // A node that is already frozen reports the earlier signal.
        let first_sent = observed.iter().map(|it| it.sent.max(requested)).min();
        let text = Evidence::combine(observed.into_iter().map(Evidence::from), requested).text;
        Ok((first_sent.unwrap_or(requested), text).into())
    }

    /// Records `error` if it is a start or stop timeout, which makes the run inconclusive.
    pub(crate) fn record_timeout(&self, error: &BackendError) {
        if let BackendError::TimedOut(text) = error {
            self.note(HarnessKind::TimedOut, text.clone());
        }
    }

    pub(crate) fn note(&self, kind: HarnessKind, text: String) {
        let at = self.clock.now();
        self.recorder.record(Event::Harness(HarnessEvent { at, kind, text }));
    }

    /// Returns evidence that is dated now.
    pub(crate) fn seen_now(&self, text: String) -> Evidence {
        (self.clock.now(), text).into()
    }

    /// Starts storage nodes first and then gateways, which depend on them, and waits until all are ready. Skips running
    /// processes.
    ///
    /// # Errors
    /// Fails if a node does not start or become ready.
    pub async fn start(&self, nodes: &[NodeName]) -> Result<Evidence, HealError> {
        let gateways = &self.system.topology().gateways;
        let is_gateway = |name: &NodeName| gateways.iter().any(|gateway| gateway.name == *name);
        let (gateways, nodes): (Vec<_>, Vec<_>) = nodes.iter().cloned().partition(is_gateway);
        let mut stages = Vec::new();
        for stage in [nodes, gateways].iter().filter(|stage| !stage.is_empty()) {
            stages.push(self.start_together(stage).await?);
        }
        Ok(Evidence::combine(stages, self.clock.now()))
    }

    /// Starts `nodes` concurrently and waits until all are ready. Skips running processes.
    pub(crate) async fn start_together(&self, nodes: &[NodeName]) -> Result<Evidence, HealError> {
        let mut starting = JoinSet::new();
        for node in nodes {
            let nodes = self.clone();
            let node = node.clone();
            starting.spawn(async move { nodes.start_one(&node).await });
        }
        let (mut parts, mut dirty, mut not_ready) = (Vec::new(), Vec::new(), Vec::new());
        while let Some(started) = starting.join_next().await {
            match started {
                Ok(Ok(observed)) => parts.push(observed),
                Ok(Err(HealError::NotReady(reason))) => not_ready.push(reason),
                Ok(Err(HealError::Dirty(reason))) => dirty.push(reason),
                Err(error) => dirty.push(error.to_string()),
            }
        }
        if !dirty.is_empty() {
            dirty.append(&mut not_ready);
            return Err(HealError::Dirty(dirty.join("; ")));
        }
        if !not_ready.is_empty() {
            return Err(HealError::NotReady(not_ready.join("; ")));
        }
        parts.sort_by(|a, b| a.text.cmp(&b.text));
        Ok(Evidence::combine(parts, self.clock.now()))
    }

    async fn start_one(&self, node: &str) -> Result<Evidence, HealError> {
        let has_node = |topology: &Topology| topology.nodes.iter().any(|it| it.name == node);
        if has_node(self.system.topology()) && !has_node(&self.system.current_topology()) {
            return Ok(self.seen_now(format!("{node}: removed, so it stays down")));
        }
        let spec = self.system.node_spec(node).map_err(HealError::dirty)?;
        match self.backend.start(&spec).await {
            Ok(started) => Ok(Evidence {
                at: started.ready,
                text: format!("{node}: process {} is ready", started.pid),
            }),
            Err(BackendError::AlreadyRunning(_)) => Ok(self.seen_now(format!("{node}: already running"))),
            Err(error @ BackendError::RestartedEarly(_)) => {
                self.note(HarnessKind::NotTriggered, error.to_string());
                Ok(self.seen_now(error.to_string()))
            }
            Err(error @ (BackendError::NotReady { .. } | BackendError::TimedOut(_))) => {
                self.record_timeout(&error);
                Err(HealError::NotReady(error.to_string()))
            }
            Err(error) => Err(HealError::dirty(error)),
        }
    }
}
