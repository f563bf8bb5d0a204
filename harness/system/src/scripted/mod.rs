//! An in-memory target with scripted outages, used to calibrate measurements against known ground truth.
//!
//! It has no processes and no network. It responds after a fixed time, and is down, silent, failing, slow or flapping
//! exactly as scripted. Each outage is recorded in the history as a fault, with the scripted times as evidence.

mod client;
mod reaction;
mod run;
mod script;
#[cfg(test)]
mod tests;

use std::{path::Path, sync::Arc};

use async_trait::async_trait;
use tokio::task::JoinSet;

pub use client::ServedAttempt;
pub use reaction::POLL_INTERVAL;
pub use run::{ScriptedRun, ScriptedRunOutput, run_scripted};
pub use script::Script;

use firedrill_backend::{Backend, NodeSpec};
use firedrill_core::{base::boxed, target::Topology};
use firedrill_workload::{
    LoadSpec, Progress, ReadBackSummary, UserTrackers, Workload, WorkloadControl, WorkloadError, WorkloadStats,
    items::{ItemConfig, ItemWorkload},
};

use self::{client::ScriptedClient, reaction::ReactionRecorder};
use crate::{ScriptedSpec, System, SystemError, WorkloadContext};

/// The name of the target's only shard.
pub const SHARD: &str = "target";

/// A scripted target.
pub struct Scripted {
    name: String,
    spec: ScriptedSpec,
    topology: Topology,
}

impl Scripted {
    /// Creates the target that `spec` describes.
    ///
    /// # Errors
    /// Fails if outages overlap, have zero length, or have a share or factor out of range.
    pub fn new(name: &str, spec: &ScriptedSpec) -> Result<Self, SystemError> {
        script::check(spec)?;
        Ok(Self {
            name: name.to_owned(),
            spec: spec.clone(),
            topology: Topology::default(),
        })
    }
}

#[async_trait]
impl System for Scripted {
    fn name(&self) -> &str {
        &self.name
    }

    fn kind(&self) -> &'static str {
        "scripted"
    }

    fn topology(&self) -> &Topology {
        &self.topology
    }

    async fn layout(&mut self, _backend: &dyn Backend, _dir: &Path) -> Result<(), SystemError> {
        Ok(())
    }

    fn node_spec(&self, node: &str) -> Result<NodeSpec, SystemError> {
        Err(SystemError::Invalid(format!(
            "unknown node {node}: the scripted system {} has no nodes",
            self.name
        )))
    }

    fn workload(&self, loads: &[LoadSpec], context: WorkloadContext) -> Result<Box<dyn Workload>, SystemError> {
        Ok(Box::new(self.scripted_workload(loads, context)?))
    }
}

impl Scripted {
    fn scripted_workload(&self, loads: &[LoadSpec], context: WorkloadContext) -> Result<ScriptedWorkload, SystemError> {
        let reaction_recorder = Arc::new(ReactionRecorder::new(
            self.name.clone(),
            context.recorder.clone(),
            context.clock,
        ));
        let client = Arc::new(ScriptedClient::new(
            &self.spec,
            Arc::clone(&reaction_recorder),
            &context.streams,
        ));
        let outage_recorder = script::OutageRecorder {
            system: self.name.clone(),
            recorder: context.recorder.clone(),
            clock: context.clock,
        };
        let inner = ItemWorkload::new(ItemConfig {
            system: self.name.clone(),
            number: context.number,
            loads: loads.to_vec(),
            client: Arc::clone(&client) as _,
            labels: std::collections::BTreeMap::new(),
            recorder: context.recorder,
            clock: context.clock,
            streams: context.streams,
        });
        Ok(ScriptedWorkload {
            inner: inner?,
            client,
            outage_recorder,
            reaction_recorder,
            recorder_tasks: JoinSet::new(),
        })
    }
}

/// The workload for a scripted target. Starting it also starts the script.
struct ScriptedWorkload {
    inner: ItemWorkload,
    client: Arc<ScriptedClient>,
    outage_recorder: script::OutageRecorder,
    reaction_recorder: Arc<ReactionRecorder>,
    /// The tasks that record scripted events; aborted at shutdown.
    recorder_tasks: JoinSet<()>,
}

#[async_trait]
impl Workload for ScriptedWorkload {
    fn track_users(&mut self, trackers: &UserTrackers) {
        self.inner.track_users(trackers);
    }

    async fn prepare(&mut self) -> Result<(), WorkloadError> {
        self.inner.prepare().await
    }

    async fn start(&mut self) -> Result<(), WorkloadError> {
        let script = self.client.begin();
        self.recorder_tasks
            .spawn(boxed(self.outage_recorder.clone().record_outages(script.clone())));
        if !script.reactions().is_empty() {
            let (reaction_recorder, session_script) = (Arc::clone(&self.reaction_recorder), script.clone());
            self.recorder_tasks
                .spawn(boxed(async move { reaction_recorder.sessions(&session_script).await }));
            let reaction_recorder = Arc::clone(&self.reaction_recorder);
            self.recorder_tasks
                .spawn(boxed(async move { reaction_recorder.roles(&script).await }));
        }
        self.inner.start().await
    }

    fn progress(&self) -> Progress {
        self.inner.progress()
    }

    fn stats(&self) -> WorkloadStats {
        self.inner.stats()
    }

    fn control(&self) -> Arc<WorkloadControl> {
        self.inner.control()
    }

    async fn stop_sending(&mut self) {
        self.inner.stop_sending().await;
    }

    fn pending(&self) -> u64 {
        self.inner.pending()
    }

    async fn drain(&mut self, timeout: std::time::Duration) -> bool {
        self.inner.drain(timeout).await
    }

    async fn fence(&mut self) -> Result<(), WorkloadError> {
        self.inner.fence().await
    }

    async fn read_back(&mut self) -> ReadBackSummary {
        self.inner.read_back().await
    }

    async fn shut_down(&mut self) {
        self.recorder_tasks.abort_all();
        self.inner.shut_down().await;
    }
}
