//! Runs a cluster under probe writes with a given election timeout and measures failover after leader freezes.

use std::time::Duration;

use firedrill::{
    base::Nanos,
    fault::{FaultSpec, Freeze},
    history::Class,
    system::System,
    target::{ShardRef, Target, group_of},
    workload::Workload,
};

use crate::{
    common::{Bench, Result},
    messaging,
    probes::{Probe, Probes},
    rig::Rig,
    writes::{self, Pace},
};

/// Heartbeats per minimum election timeout, as in the service's defaults.
const HEARTBEATS: u32 = 6;
/// Writes per second.
pub(crate) const RATE: u32 = 300;
/// Client timeout per attempt, in milliseconds.
pub(crate) const OP_TIMEOUT_MS: u32 = 250;

/// Builds a one-shard messaging cluster with the given election timeout.
fn make(seed: u64, election_ms: u32) -> Result<Box<dyn System>> {
    let settings = [
        ("timing.tick_ms", (election_ms / 30).clamp(1, 10).into()),
        ("timing.heartbeat_ms", (election_ms / HEARTBEATS).into()),
        ("timing.election_ms_min", election_ms.into()),
        ("timing.election_ms_max", (2 * election_ms).into()),
    ];
    messaging::messaging(seed, 1, &settings)
}

/// A cluster that receives probe writes.
pub(crate) struct ProbedCluster {
    pub(crate) rig: Rig,
    pub(crate) workload: Box<dyn Workload>,
    pub(crate) probes: Probes,
    pace: Pace,
}

impl ProbedCluster {
    /// Starts a cluster and clients whose writes time out after `timeout_ms`.
    pub(crate) async fn start(bench: &Bench, name: &str, election_ms: u32, timeout_ms: u32) -> Result<Self> {
        let system = make(bench.args.seed, election_ms)?;
        let name = format!("{name}{election_ms}");
        let rig = Rig::start(&firedrill::backend::ALL[0], bench, &name, system).await?;
        rig.wait_healthy(&group_of(0)).await?;
        let pace = Pace::of(bench, RATE, timeout_ms);
        let workload = writes::begin(bench, &rig, pace.load(Class::Send)).await?;
        Ok(Self {
            probes: Probes::new(rig.recorder.clone(), false),
            rig,
            workload,
            pace,
        })
    }

    /// Stops the workload and all nodes.
    pub(crate) async fn end(mut self) -> Result<()> {
        self.workload.stop_sending().await;
        self.workload.shut_down().await;
        self.rig.tear_down().await
    }

    /// Freezes the leader at `at` and returns the time until a new leader acknowledges a write. Returns `None` if the
    /// frozen node had just lost leadership anyway.
    async fn freeze(&mut self, id: &str, at: Nanos) -> Result<Option<Duration>> {
        let fault = FaultSpec::from(Freeze(Target::LeaderOf(ShardRef { shard: 0 })));
        let injected = self.rig.engine.inject_at(id, &fault, at).await?;
        let mut waited = None;
        if let Some(effective) = injected.effective {
            let requested = self.probes.requested_at(id).ok_or("the fault is not in the history")?;
            let before = self
                .probes
                .all()
                .iter()
                .filter(|probe| probe.ok && probe.done <= requested);
            let last_leader = before
                .max_by_key(|probe| probe.done)
                .and_then(|probe| probe.answered_by.clone());
            let later = |probe: &Probe| probe.ok && probe.sent >= effective;
            let first = writes::first(&self.rig, &mut self.probes, later).await?;
            if last_leader.is_some_and(|last_leader| injected.targets.contains(&last_leader)) {
                waited = Some(first.since(requested));
            }
        }
        self.rig.engine.heal(id).await?;
        Ok(waited)
    }
}

/// Freezes the leader `rounds` times and returns the failover times.
pub(crate) async fn failover_times(bench: &Bench, election_ms: u32, rounds: u32) -> Result<Vec<Duration>> {
    // No election can finish sooner, and a longer client timeout would dominate the measurement.
    let timeout_ms = election_ms.min(OP_TIMEOUT_MS);
    let mut cluster = ProbedCluster::start(bench, "frozen", election_ms, timeout_ms).await?;
    let mut rng = bench.streams.stream(&format!("phases of {election_ms}"));
    let mut failover_times = Vec::new();
    for round in 1..=rounds {
        writes::wait_healthy(&cluster.rig, &group_of(0), &mut cluster.probes, cluster.pace).await?;
        let at = writes::next_fault_time(&cluster.rig, &mut rng);
        let waited = cluster.freeze(&format!("{round}"), at).await?;
        eprintln!("frozen {election_ms} {round}/{rounds}: {waited:.1?}");
        failover_times.extend(waited);
    }
    cluster.end().await?;
    Ok(failover_times)
}
