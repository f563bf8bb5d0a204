//! The phases of a run that test code drives through a `RunHandle`.

use std::{sync::Arc, time::Duration};

use firedrill_analysis::{
    metrics::{Measurement, recovery::Row},
    verdict::RecoveryReported,
};
use firedrill_core::{
    base::{Expr, Nanos, RunClock, boxed},
    history::{Event, HarnessKind, Phase, Recorder},
};
use firedrill_workload::{WorkloadStats, steady};
use tokio::task::JoinSet;

use super::{
    analysis::RecoveryQuery,
    deployment::RunContext,
    error::{Halt, RunError},
    requests::{Action, Command, ManualDriver, RecoveryStatus, Reply},
    run::{Run, TICK, stopped},
    view::cluster_view,
};

/// Maximum number of concurrent waits for recovery.
const WATCHES_MAX: usize = 16;

const NO_BASELINE: &str =
    "steady state provides the baseline and has not been confirmed; call `steady()` or WaitForSteadyState first";

/// Runs the phases as the handle requests them. However it returns, the caller then heals, tears down and checks.
pub(super) async fn manual_sequence(run: &mut Run, context: &RunContext, mut driver: ManualDriver) -> Result<(), Halt> {
    run.lay_out(context, driver.program.take()).await?;
    run.enter(Phase::Prepare);
    run.start_systems().await?;
    driver.up.send_replace(Some(Arc::new(cluster_view(run).await?)));

    run.channels.faults_refused = Some(NO_BASELINE);
    let baseline = match run.await_load(context, &mut driver).await? {
        true => run.await_baseline(&mut driver).await?,
        false => {
            run.enter(Phase::Steady);
            Vec::new()
        }
    };

    run.channels.faults_refused = None;
    let mut settled = run.disturb(&mut driver).await?;
    run.channels.faults_refused = Some("no fault can follow the end of the load");
    run.end_load(&baseline).await?;
    while let Some(reply) = settled.take() {
        let _ = reply.send(Ok(()));
        settled = run.await_finish(&mut driver).await?;
    }
    run.verify().await
}

impl Run {
    /// Waits for the load and starts it. Returns false if the run has none.
    async fn await_load(&mut self, context: &RunContext, driver: &mut ManualDriver) -> Result<bool, Halt> {
        let reply = loop {
            match self.next_action(driver).await? {
                Action::Load { plan, closures, reply } => {
                    self.plan = *plan;
                    self.freeze(context)?;
                    for deployment in &mut self.deployments {
                        deployment.create_workload(&self.plan, closures.clone())?;
                    }
                    break Some(reply);
                }
                Action::CallerLoad { plan, workload } => {
                    self.plan = *plan;
                    self.freeze(context)?;
                    let index = self.entry_index().unwrap_or(0);
                    let deployment = &mut self.deployments[index];
                    workload.stats().follow(context.snapshots.clone());
                    deployment.engine = deployment.engine.clone().with_workload_stats(workload.stats());
                    deployment.engine.require_client_traffic();
                    deployment.workload = workload;
                    break None;
                }
                Action::SkipLoad => {
                    self.freeze(context)?;
                    for (index, deployment) in self.deployments.iter().enumerate() {
                        if self.entry_index().is_none_or(|entry| entry == index) {
                            deployment.engine.require_client_traffic();
                        }
                    }
                    return Ok(false);
                }
                Action::Finish => return Err(self.never_steady("no workload was started")),
                other => other.reject("no workload is running; start one first"),
            }
        };
        self.prepare_load().await?;
        self.enter(Phase::WarmUp);
        self.start_load().await?;
        if let Some(reply) = reply {
            let _ = reply.send(Ok(()));
        }
        Ok(true)
    }

    async fn await_baseline(&mut self, driver: &mut ManualDriver) -> Result<Vec<steady::SystemProgress>, Halt> {
        loop {
            match self.next_action(driver).await? {
                Action::Steady { duration, reply } => {
                    let steady = self.steady_for(duration).await?;
                    let _ = reply.send(Ok(()));
                    return Ok(steady);
                }
                Action::Finish => return Err(self.never_steady("the test did not wait for it")),
                other => other.reject(NO_BASELINE),
            }
        }
    }

    /// Keeps the nodes running for the caller's read-back. Returns `None` for `Finish`, or the reply to another `Settle`.
    async fn await_finish(&mut self, driver: &mut ManualDriver) -> Result<Option<Reply<()>>, Halt> {
        loop {
            match self.next_action(driver).await? {
                Action::Finish => return Ok(None),
                Action::Settle { reply } => return Ok(Some(reply)),
                other => other.reject("the load has ended; finish the run to get its metrics"),
            }
        }
    }

    /// Waits for the next action, serving commands in the meantime.
    async fn next_action(&mut self, driver: &mut ManualDriver) -> Result<Action, Halt> {
        loop {
            tokio::select! {
                biased;
                () = stopped(&mut self.channels.stopped) => return Err(Halt::Interrupted),
                next = driver.actions.recv() => return next.ok_or(Halt::Interrupted),
                Some(command) = self.channels.commands.recv() => self.serve(command),
                () = self.clock.sleep(TICK) => self.publish_if_due(),
            }
            self.check_halt()?;
        }
    }

    fn never_steady(&self, reason: &str) -> Halt {
        self.note(
            HarnessKind::NotSteady,
            format!("the run finished before steady state: {reason}"),
        );
        Halt::NotSteady
    }

    async fn steady_for(&mut self, duration: Duration) -> Result<Vec<steady::SystemProgress>, Halt> {
        let requested_ms = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        if requested_ms != self.plan.steady_state.lasts.as_millis() {
            self.note(
                HarnessKind::Note,
                format!("steady state must hold for {requested_ms} ms"),
            );
            self.plan.steady_state.lasts = firedrill_core::base::HumanDuration::from_millis(requested_ms);
        }
        self.await_steady().await
    }

    /// Serves commands and actions until `Settle` or `Finish`, then heals all faults. Returns the reply to `Settle`.
    /// The disturb phase begins with the first fault.
    async fn disturb(&mut self, driver: &mut ManualDriver) -> Result<Option<Reply<()>>, Halt> {
        let mut disturbed = false;
        let mut watches = JoinSet::new();
        let settled = loop {
            tokio::select! {
                biased;
                () = stopped(&mut self.channels.stopped) => return Err(Halt::Interrupted),
                Some(command) = self.channels.commands.recv() => {
                    if !disturbed && matches!(command, Command::Inject { .. }) {
                        self.enter(Phase::Disturb);
                        disturbed = true;
                    }
                    self.serve(command);
                }
                next = driver.actions.recv() => match next.ok_or(Halt::Interrupted)? {
                    Action::Finish => break None,
                    Action::Settle { reply } => break Some(reply),
                    Action::Recovered { fault, reply, .. } if !self.channels.injected.contains(&fault) => {
                        let _ = reply.send(Err(RunError::NoSuchFault(fault)));
                    }
                    Action::Recovered { fault, timeout, mut reply } if watches.len() < WATCHES_MAX => {
                        let watch = RecoveryWatch::new(self, fault);
                        watches.spawn(boxed(async move {
                            tokio::select! {
                                biased;
                                () = reply.closed() => {}
                                status = watch.wait(timeout) => drop(reply.send(status)),
                            }
                        }));
                    }
                    other @ Action::Recovered { .. } => other.reject("too many concurrent waits for recovery"),
                    other => other.reject("the load has already started and reached steady state; each happens once per run"),
                },
                Some(_) = watches.join_next() => {}
                () = self.clock.sleep(TICK) => {}
            }
            self.publish_if_due();
            self.check_halt()?;
        };
        if !disturbed {
            self.enter(Phase::Disturb);
        }
        self.heal_all().await;
        Ok(settled)
    }
}

/// Polls for the workload's recovery from one fault.
struct RecoveryWatch {
    query: RecoveryQuery,
    clock: RunClock,
    pub(super) recorder: Recorder,
    stats: Vec<(String, WorkloadStats)>,
    require: Vec<Expr>,
    hold: Duration,
}

impl RecoveryWatch {
    pub(super) fn new(run: &Run, fault: String) -> Self {
        let deployments = run.deployments.iter();
        Self {
            query: run.recovery_query(fault),
            clock: run.clock,
            recorder: run.recorder.clone(),
            stats: deployments
                .map(|deployment| (deployment.name().to_owned(), deployment.workload.stats()))
                .collect(),
            require: run.plan.steady_state.require.clone(),
            hold: run.plan.settle.stable_for.get(),
        }
    }

    /// Uses the cheap live statistics to decide when to ask the analysis, which is authoritative.
    async fn wait(mut self, timeout: Duration) -> Result<RecoveryStatus, RunError> {
        let hold = self.hold + self.query.in_transit.unwrap_or_default();
        let deadline = self.clock.now().plus(timeout + hold + steady::WINDOW);
        let mut since: Option<Nanos> = None;
        loop {
            self.clock.sleep(TICK).await;
            let now = self.clock.now();
            let progress: Vec<_> = self
                .stats
                .iter()
                .map(|(name, it)| (name.clone(), it.progress()))
                .collect();
            let is_steady =
                steady::unmet(&progress, &self.require).is_empty() && steady::overdue(&progress).count() == 0;
            since = since.or(Some(now)).filter(|_| is_steady);
            let held = since.is_some_and(|since| now.since(since) >= hold);
            let timed_out = now > deadline;
            let should_ask = held && self.query.is_due(now);
            if !timed_out && !should_ask {
                continue;
            }
            let rows = self.query.rows().await;
            let rows = rows.map_err(|error| RunError::Failure(error.to_string()))?;
            let is_back = |row: &Row| matches!(row.time_to_recover_ms, Measurement::Value { .. } | Measurement::None);
            // Operations that still hang are in the live statistics, but not yet in the history.
            let recovered = since.is_some() && !rows.is_empty() && rows.iter().all(is_back);
            if recovered || timed_out {
                // The final analysis checks these against its own.
                for row in &rows {
                    let reported = RecoveryReported::new(now, row, recovered);
                    self.recorder.record(Event::custom(reported));
                }
                return Ok(RecoveryStatus { recovered, rows });
            }
        }
    }
}
