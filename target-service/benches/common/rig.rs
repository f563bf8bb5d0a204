//! Test rig: one system on a backend with a fault engine, but no run controller.

use std::{path::Path, sync::Arc, time::Duration};

use firedrill::{
    backend::{
        Backend, BackendConfig, BackendInfo,
        journal::{Journal, StateDir, unique_run},
    },
    base::RunClock,
    fault::{Engine, EngineParts},
    history::{Header, Recorder},
    system::System,
    target::{Observations, leader_of},
};

use crate::common::{Bench, Result};

/// Maximum wait for a system to become healthy.
const HEALTHY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Entries by which a healthy replica may lag. Some slack is needed because nodes are polled at slightly different
/// times.
const MAX_LAG: u64 = 500;

/// A running system.
pub(crate) struct Rig {
    pub(crate) clock: RunClock,
    pub(crate) recorder: Recorder,
    pub(crate) system: Arc<dyn System>,
    pub(crate) engine: Engine,
    backend: Arc<dyn Backend>,
}

impl Rig {
    /// Starts all nodes of `system` on the given backend, in subdirectory `name` of the benchmark's directory.
    pub(crate) async fn start(
        info: &BackendInfo,
        bench: &Bench,
        name: &str,
        mut system: Box<dyn System>,
    ) -> Result<Self> {
        let (clock, streams) = (bench.clock, bench.streams);
        let dir: &Path = &bench.dir.path().join(name);
        std::fs::create_dir_all(dir)?;
        let journal = Journal::create(
            dir,
            &unique_run(&format!("bench-{name}")),
            &StateDir::at(&dir.join("state")),
        )?;
        let config = BackendConfig {
            system: "main".to_owned(),
            scenario: "benchmark".to_owned(),
            logs: dir.join("logs"),
            clock,
            streams,
            journal: journal.clone(),
        };
        let backend = info.start(config).await?;
        system.layout(&*backend, &dir.join("main")).await?;
        let system: Arc<dyn System> = Arc::from(system);
        for node in &system.topology().nodes {
            backend.start(&system.node_spec(&node.name)?).await?;
        }
        let recorder = Recorder::in_memory(Header::default());
        let engine = Engine::new(EngineParts {
            backend: Arc::clone(&backend),
            system: Arc::clone(&system),
            recorder: recorder.clone(),
            journal,
            clock,
            streams,
        });
        Ok(Self {
            clock,
            recorder,
            system,
            engine,
            backend,
        })
    }

    /// Waits until every node answers, `group` has a leader and no replica lags far behind. Returns the leader.
    pub(crate) async fn wait_healthy(&self, group: &str) -> Result<String> {
        let deadline = self.clock.now().plus(HEALTHY_TIMEOUT);
        loop {
            let statuses = self.observe_all().await;
            if let Some(leader) = self.leader_if_healthy(group, &statuses) {
                return Ok(leader);
            }
            if self.clock.now() >= deadline {
                return Err(format!("{group} is not healthy after {HEALTHY_TIMEOUT:?}: {statuses:?}").into());
            }
            self.clock.sleep(POLL_INTERVAL).await;
        }
    }

    async fn observe_all(&self) -> Observations {
        let mut statuses = Observations::new();
        for node in &self.system.topology().nodes {
            if let Some(status) = self.system.observe(&node.name).await {
                statuses.insert(node.name.clone(), status);
            }
        }
        statuses
    }

    fn leader_if_healthy(&self, group: &str, statuses: &Observations) -> Option<String> {
        if statuses.len() < self.system.topology().nodes.len() {
            return None;
        }
        let leader = leader_of(group, statuses)?;
        let replicas = || {
            let all = statuses.values().flat_map(|status| &status.groups);
            all.filter(|status| status.group == group)
        };
        let furthest = replicas().map(|replica| replica.commit).max()?;
        let last = replicas().map(|replica| replica.applied).min()?;
        (furthest <= last + MAX_LAG).then_some(leader)
    }

    /// Heals all faults and stops all nodes. Fails if the history lost events, because the results would be wrong.
    pub(crate) async fn tear_down(self) -> Result<()> {
        self.engine.heal_all().await?;
        let report = self.backend.tear_down().await?;
        if let Some(trouble) = self.recorder.failure() {
            return Err(trouble.into());
        }
        if report.left.is_empty() {
            Ok(())
        } else {
            Err(format!("teardown left resources behind: {}", report.left.join("; ")).into())
        }
    }
}
