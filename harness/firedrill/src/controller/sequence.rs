//! The phases of a run. [`sequence`] lists them in order.

use std::{sync::Arc, time::Duration};

use firedrill_analysis::metrics::{
    Measurement,
    recovery::{RUN, Row},
};
use firedrill_core::{
    base::Nanos,
    history::{Event, HarnessEvent, HarnessKind, Phase, SystemDrained},
};
use firedrill_workload::{WorkloadError, steady};
use futures_util::future::join_all;

use super::{
    analysis::RecoveryQuery,
    deployment::{Deployment, READY_AGAIN_TIMEOUT},
    error::Halt,
    run::{Run, TICK},
    steps::StepRunner,
};
use crate::plan;

/// The drain is awaited in slices of this length, so that progress can be published in between.
const DRAIN_SLICE: Duration = Duration::from_millis(500);

/// Runs the phases in order. However it returns, the caller then heals, tears down and checks.
pub(super) async fn sequence(run: &mut Run) -> Result<(), Halt> {
    run.enter(Phase::Prepare);
    run.start_systems().await?;
    run.prepare_load().await?;

    run.enter(Phase::WarmUp);
    run.start_load().await?;
    match under_load(run).await {
        Err(Halt::Violated(check)) => {
            let text = format!("the run was stopped early because check {check} is violated");
            run.note(HarnessKind::FailedFast, text);
            run.heal_all().await;
        }
        // The cause may be that some users get nothing, which only the drain can show.
        Err(Halt::NotSteady) if run.deployments.iter().any(|it| it.workload.drains_unsteady()) => {}
        other => other?,
    }

    run.enter(Phase::Drain);
    run.drain().await?;
    run.verify().await
}

/// Runs the phases in which the load is on. These are the ones that a violation can cut short.
async fn under_load(run: &mut Run) -> Result<(), Halt> {
    let steady = run.await_steady().await?;

    run.enter(Phase::Disturb);
    StepRunner::new(run, &steady).run_all().await?;

    run.enter(Phase::Settle);
    run.settle(&steady).await
}

impl Run {
    /// Runs the phases that follow the last fault: settle and drain.
    pub(super) async fn end_load(&mut self, steady: &[steady::SystemProgress]) -> Result<(), Halt> {
        self.enter(Phase::Settle);
        self.settle(steady).await?;

        self.enter(Phase::Drain);
        self.drain().await
    }

    /// Runs the phases that gather the final evidence: fence and read back.
    pub(super) async fn verify(&mut self) -> Result<(), Halt> {
        self.check_nodes_and_names().await?;

        self.enter(Phase::Fence);
        self.fence().await?;

        self.enter(Phase::ReadBack);
        self.read_back().await
    }

    /// Makes the run inconclusive if a node is not ready at the end, or a moved name was never looked up.
    async fn check_nodes_and_names(&mut self) -> Result<(), Halt> {
        let deadline = self.clock.now().plus(READY_AGAIN_TIMEOUT);
        for index in 0..self.deployments.len() {
            let may_get_load = plan::may_get_load(&self.plan, self.deployments[index].name());
            let unready = loop {
                let unready = self
                    .channels
                    .unless_stopped(self.deployments[index].unready(may_get_load))
                    .await?;
                if unready.is_empty() || self.clock.now() >= deadline {
                    break unready;
                }
                self.clock.sleep(TICK).await;
            };
            for text in unready {
                self.note(
                    HarnessKind::TimedOut,
                    format!("at the end of the run, {text}; see its log"),
                );
            }
            self.deployments[index].engine.record_unseen_move();
        }
        Ok(())
    }

    pub(super) async fn start_systems(&mut self) -> Result<(), Halt> {
        self.channels
            .unless_stopped(async {
                for deployment in &mut self.deployments {
                    deployment.start().await?;
                    let name = deployment.name();
                    let is_dependency = self
                        .plan
                        .systems
                        .iter()
                        .any(|it| it.depends_on.iter().any(|it| it == name));
                    if is_dependency || !plan::may_get_load(&self.plan, name) {
                        deployment.await_usable().await?;
                    }
                }
                Ok(())
            })
            .await
    }

    /// Lets the health gates of a dependency without a load of its own judge by the load of the application.
    fn share_load_statistics(&mut self) {
        for application in plan::applications(&self.plan) {
            let loaded = self.deployments.iter().find(|it| it.name() == application.name);
            let Some(stats) = loaded.map(|it| it.workload.stats()) else {
                continue;
            };
            let is_used = |it: &&mut Deployment| application.depends_on.iter().any(|name| name == it.name());
            for dependency in self.deployments.iter_mut().filter(is_used) {
                dependency.engine = dependency.engine.clone().with_workload_stats(stats.clone());
            }
        }
    }

    pub(super) async fn prepare_load(&mut self) -> Result<(), Halt> {
        self.share_load_statistics();
        self.channels
            .unless_stopped(async {
                for deployment in &mut self.deployments {
                    deployment.arrange().await?;
                    deployment.workload.prepare().await.map_err(|error| match error {
                        WorkloadError::TimedOut(reason) => Halt::TimedOut(reason),
                        other => other.into(),
                    })?;
                }
                Ok(())
            })
            .await
    }

    pub(super) async fn start_load(&mut self) -> Result<(), Halt> {
        for deployment in &mut self.deployments {
            deployment.start_load().await?;
        }
        Ok(())
    }

    /// Waits until the steady-state conditions have held for the planned duration, and returns each system's baseline.
    ///
    /// The `steady` phase begins when the conditions first hold. If they stop holding, the run returns to warm-up, and
    /// the history counts the incomplete window as warm-up. The whole wait must fit into `timeout_ms`.
    pub(super) async fn await_steady(&mut self) -> Result<Vec<steady::SystemProgress>, Halt> {
        let steady = self.plan.steady_state.clone();
        let deadline = self.clock.now().plus(steady.timeout.get());
        let mut since: Option<Nanos> = None;
        let mut last_violation = String::new();
        loop {
            self.tick().await?;
            let now = self.clock.now();
            let baseline = self.progress_by_system();
            let mut unmet = steady::unmet(&baseline, &steady.require);
            let not_ready = self
                .deployments
                .iter()
                .filter(|it| since.is_none() && !it.is_ready_for_fault());
            unmet.extend(not_ready.map(|it| format!("{} has no leader, or a replica that is not in sync", it.name())));
            // An analysis that has fallen behind says nothing about the last second.
            let is_current = baseline.iter().all(|(_, it)| it.age <= firedrill_core::history::RECENT);
            match (unmet.is_empty(), since) {
                (true, Some(began)) if now.since(began) >= steady.lasts.get() && is_current => {
                    for (deployment, (_, progress)) in self.deployments.iter().zip(&baseline) {
                        deployment.workload.stats().end_baseline(progress, &steady.require);
                    }
                    return Ok(baseline);
                }
                (true, None) => {
                    self.enter(Phase::Steady);
                    since = Some(now);
                }
                (false, Some(_)) => {
                    self.enter(Phase::WarmUp);
                    since = None;
                    last_violation = format!(", after {}", unmet.join("; "));
                }
                (true, Some(_)) | (false, None) => {}
            }
            if now > deadline {
                let held = since.map(|since| {
                    format!(
                        "the conditions had held for {} ms{last_violation}",
                        now.since(since).as_millis()
                    )
                });
                let reason = held.unwrap_or_else(|| unmet.join("; "));
                self.note(
                    HarnessKind::NotSteady,
                    format!(
                        "steady state was not reached within {} ms: {reason}",
                        steady.timeout.as_millis()
                    ),
                );
                return Err(Halt::NotSteady);
            }
        }
    }

    /// Returns each way in which the workload, the nodes and the replicas are not yet as they were `before`.
    pub(super) fn unsettled(&self, before: &[steady::SystemProgress]) -> Vec<String> {
        // Removed nodes do not serve again.
        let before = &mut before.to_vec();
        for ((_, progress), deployment) in before.iter_mut().zip(&self.deployments) {
            let members = deployment.system.current_topology().nodes;
            progress
                .nodes_serving
                .retain(|node| members.iter().any(|it| it.name == *node));
        }
        let mut unsettled = steady::unsettled(
            before,
            &self.progress_by_system(),
            &self.plan.steady_state.require,
            self.replicas_caught_up(),
        );
        unsettled.extend(self.deployments.iter().flat_map(Deployment::restarting));
        unsettled
    }

    /// Starts asking the analysis about the recovery from a fault, or from all of them with [`RUN`].
    pub(super) fn recovery_query(&self, fault: String) -> RecoveryQuery {
        let limits = self
            .deployments
            .iter()
            .filter_map(|it| it.workload.stats().delivery_limit());
        RecoveryQuery::new(self.analysis.clone(), self.clock, fault, limits.max())
    }

    /// Keeps the workload running after the last heal until the analysis finds it recovered, or the settle timeout
    /// expires. The analysis is asked only once the workload is steady, since it cannot see operations in flight. Lagging
    /// replicas and disconnected sessions count as not steady, even if the connected clients succeed.
    async fn settle(&mut self, before: &[steady::SystemProgress]) -> Result<(), Halt> {
        let settle = self.plan.settle;
        let hold = settle.stable_for.get();
        let deadline = self.clock.now().plus(settle.timeout.get());
        let mut query = self.recovery_query(RUN.to_owned());
        let mut since: Option<Nanos> = None;
        loop {
            self.tick().await?;
            let now = self.clock.now();
            let mut unsettled = self.unsettled(before);
            since = if unsettled.is_empty() {
                since.or(Some(now))
            } else {
                None
            };
            // Twice the hold: the metrics need one full window, and its first second still overlaps the rolling window.
            let held = since.is_some_and(|since| now.since(since) >= hold * 2);
            if held && (query.is_due(now) || now > deadline) {
                let rows = self.channels.unless_stopped(async { Ok(query.rows().await?) }).await?;
                unsettled.extend(rows.iter().filter_map(describe_unrecovered));
                if unsettled.is_empty() {
                    return Ok(());
                }
            }
            if now > deadline {
                let reason = match unsettled.is_empty() {
                    true => "steady state has not held for long enough".to_owned(),
                    false => unsettled.join("; "),
                };
                let text = format!(
                    "the workload did not settle within {} ms: {reason}",
                    settle.timeout.as_millis()
                );
                self.note(HarnessKind::Note, text);
                // Clients do not notice a replica that never returns, so no other check would.
                for deployment in self.deployments.iter().filter(|it| !it.is_ready_for_fault()) {
                    let text = format!(
                        "{} had no leader, or a replica that was not in sync, at the end of `settle.timeout`; see the \
                         nodes' logs, or raise it",
                        deployment.name()
                    );
                    self.note(HarnessKind::NotInSync, text);
                }
                return Ok(());
            }
        }
    }

    async fn drain(&mut self) -> Result<(), Halt> {
        // A manually injected fault may still be active and block pending deliveries.
        self.heal_all().await;
        self.channels
            .unless_stopped(async {
                for deployment in &mut self.deployments {
                    deployment.stop_load().await;
                }
                Ok(())
            })
            .await?;
        let timeout = self.plan.drain_timeout.get();
        let deadline = self.clock.now().plus(timeout);
        // A slice can end late, which must not take time from another system or give it more.
        let slice = if self.deployments.len() == 1 {
            DRAIN_SLICE
        } else {
            timeout
        };
        let drained = loop {
            let slice = deadline.since(self.clock.now()).min(slice);
            let all = join_all(self.deployments.iter_mut().map(|it| it.workload.drain(slice)));
            let drained = self.channels.unless_stopped(async { Ok(all.await) }).await?;
            self.publish_progress();
            if !drained.contains(&false) {
                return Ok(());
            } else if self.clock.now() >= deadline {
                break drained;
            }
        };
        for (deployment, is_drained) in self.deployments.iter().zip(drained) {
            let (system, pending) = (deployment.name().to_owned(), deployment.workload.pending());
            self.recorder.record(match is_drained {
                true => Event::custom(SystemDrained { system, at: deadline }),
                false => Event::Harness(HarnessEvent {
                    at: deadline,
                    kind: HarnessKind::NotDrained,
                    text: format!("{pending} deliveries were still pending {timeout:?} after the workload stopped"),
                }),
            });
        }
        Ok(())
    }

    async fn fence(&mut self) -> Result<(), Halt> {
        for index in 0..self.deployments.len() {
            let fenced = self
                .channels
                .unless_stopped(async { Ok(self.deployments[index].workload.fence().await) })
                .await?;
            if let Err(error) = fenced {
                self.note(
                    HarnessKind::NotFenced,
                    format!("the fence was not confirmed, so missing items may only be late: {error}"),
                );
            }
        }
        Ok(())
    }

    async fn read_back(&mut self) -> Result<(), Halt> {
        for index in 0..self.deployments.len() {
            let read = self
                .channels
                .unless_stopped(async {
                    let Deployment { workload, system, .. } = &mut self.deployments[index];
                    let read = workload.read_back().await;
                    if let Some(sampler) = Arc::clone(system).sampler() {
                        sampler.record_final_state(&self.recorder, self.clock).await;
                    }
                    Ok(read)
                })
                .await?;
            if read.incomplete > 0 {
                let text = format!(
                    "{} of {} logs could not be read completely",
                    read.incomplete,
                    read.incomplete + read.complete
                );
                self.note(HarnessKind::Note, text);
            }
        }
        Ok(())
    }
}

/// Describes a class that is still outside its baseline. One that cannot be measured is not worth waiting for.
fn describe_unrecovered(row: &Row) -> Option<String> {
    let times = [row.time_to_recover_ms, row.time_to_recover_after_heal_ms];
    let describe = || format!("{} of {} has not returned to its baseline", row.class, row.system);
    times.contains(&Measurement::Never).then(describe)
}
