//! Runs driven step by step from test code in the same process. They go through the same phases as a scenario run:
//! preparation, steady state, faults, healing, settling and read-back.

use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf, time::Duration};

use firedrill_backend::journal::StateDir;
use firedrill_core::{
    base::{Expr, Nanos, RunClock},
    history::{HarnessKind, History, Phase, Recorder},
    target::NodeName,
};
use firedrill_fault::{FaultSpec, LEASE};
use firedrill_recovery as recovery;
use firedrill_recovery::{Measurement, Row};
use firedrill_workload::{WorkloadStats, steady};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::JoinSet,
};

use super::{
    deployment::{Deployment, RunContext},
    lifecycle,
    live::{Feed, RunOutcome, Tick},
    run_dir,
    runs::{InjectedFault, RunError},
    sequence::{Command, Halt, Launch, Run, TICK, stopped},
};
use crate::plan::{self, Plan};

/// Capacity of the action queue and of the command queue.
const QUEUE_MAX: usize = 16;
/// Maximum number of concurrent waits for recovery.
const WATCHES_MAX: usize = 64;
/// Interval between history analyses once the live statistics indicate recovery.
const ANALYSIS_INTERVAL: Duration = Duration::from_millis(500);

/// Each node's own listen addresses, which bypass the link proxies.
pub type Addresses = BTreeMap<NodeName, Vec<SocketAddr>>;
type Reply<T> = oneshot::Sender<Result<T, RunError>>;

/// Parameters of a run driven from test code.
#[derive(Debug)]
pub struct ManualRunRequest {
    /// The systems, seed and limits. It has no steps; workloads are added with [`RunHandle::load`].
    pub plan: Plan,
    /// The run directory. It must be absent or empty.
    pub dir: PathBuf,
    /// The executable for messaging nodes. Defaults to the current one.
    pub program: Option<PathBuf>,
}

/// An error from a [`RunHandle`] call.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RunHandleError {
    /// The run has ended or is ending. [`Feed::ended`] has the outcome.
    #[error("the run has ended")]
    Ended,
    /// The call was rejected or failed.
    #[error(transparent)]
    Run(#[from] RunError),
}

/// Recovery from a fault, as measured so far.
#[derive(Clone, Debug)]
pub struct RecoveryStatus {
    /// Whether every operation class is back at steady state or never left it.
    pub recovered: bool,
    /// Metrics over all clients, one row per operation class of the workload.
    pub rows: Vec<Row>,
}

/// A request from the [`RunHandle`] that advances the run.
pub(super) enum Action {
    /// Start the workload. `plan` is the final plan.
    Load { plan: Box<Plan>, reply: Reply<()> },
    /// Wait for steady state.
    Steady { duration: Duration, reply: Reply<()> },
    /// Wait for recovery from a fault.
    Recovered {
        fault: String,
        timeout: Duration,
        reply: Reply<RecoveryStatus>,
    },
    /// Finish the run.
    Finish,
}

/// The run's side of the channels to its [`RunHandle`].
pub(super) struct ManualDriver {
    actions: mpsc::Receiver<Action>,
    up: watch::Sender<Option<Addresses>>,
    program: Option<PathBuf>,
}

/// Handle that drives a run. Dropping it heals all faults, tears the systems down and ends the run.
#[derive(Debug)]
pub struct RunHandle {
    actions: mpsc::Sender<Action>,
    commands: mpsc::Sender<Command>,
    up: watch::Receiver<Option<Addresses>>,
    stop: watch::Sender<bool>,
    feed: Feed,
}

impl RunHandle {
    /// Starts a run on the current tokio runtime. The run starts its nodes and then waits for further calls.
    ///
    /// # Errors
    /// Fails if this machine lacks a required capability or the run directory is unusable.
    pub fn start(request: ManualRunRequest) -> Result<Self, RunError> {
        let ManualRunRequest { plan, dir, program } = request;
        if let Some(missing) = plan::missing(&plan) {
            return Err(RunError::CapabilityMissing(missing));
        }
        let state = StateDir::of_user().map_err(|error| RunError::Failure(error.to_string()))?;
        let dir = run_dir::create(Some(dir), &plan.scenario, plan.seed)
            .map_err(|error| RunError::Failure(error.to_string()))?;
        let (actions, action) = mpsc::channel(QUEUE_MAX);
        let (commands, inbox) = mpsc::channel(QUEUE_MAX);
        let (up_tx, up) = watch::channel(None);
        let (stop, stopped) = watch::channel(false);
        let (recorder_tx, recorder) = watch::channel(None::<Recorder>);
        let (progress_tx, progress) = watch::channel(Tick::default());
        let (ended_tx, ended) = watch::channel(None::<RunOutcome>);
        lifecycle::spawn(Launch {
            plan,
            dir: dir.clone(),
            state,
            recorder: recorder_tx,
            progress: progress_tx,
            phase: watch::Sender::new(None),
            ended: ended_tx,
            stopped,
            commands: inbox,
            driver: Some(ManualDriver {
                actions: action,
                up: up_tx,
                program,
            }),
        });
        Ok(Self {
            actions,
            commands,
            up,
            stop,
            feed: Feed {
                dir,
                recorder,
                progress,
                ended,
            },
        })
    }

    /// Returns the run's live feed.
    #[must_use]
    pub fn feed(&self) -> Feed {
        self.feed.clone()
    }

    /// Waits until every node is ready and returns their listen addresses.
    ///
    /// # Errors
    /// Fails if the run ends first.
    pub async fn up(&self) -> Result<Addresses, RunHandleError> {
        let mut up = self.up.clone();
        let up = up.wait_for(Option::is_some).await.map_err(|_| RunHandleError::Ended)?;
        up.clone().ok_or(RunHandleError::Ended)
    }

    /// Prepares and starts the workloads. `plan` is the initial plan plus the workloads; this call freezes it.
    ///
    /// # Errors
    /// Fails if a workload was already started or the run ends first.
    pub async fn load(&self, plan: Plan) -> Result<(), RunHandleError> {
        let plan = Box::new(plan);
        self.request(|reply| Action::Load { plan, reply }).await
    }

    /// Waits, up to the plan's timeout, until the steady-state conditions have held continuously for `duration`.
    ///
    /// # Errors
    /// Fails if there is no workload or steady state was already reached. A timeout ends the run.
    pub async fn steady(&self, duration: Duration) -> Result<(), RunHandleError> {
        self.request(|reply| Action::Steady { duration, reply }).await
    }

    /// Injects a fault and returns once it is known whether it took effect.
    ///
    /// # Errors
    /// Fails if the fault is invalid for this system or the fault engine fails.
    pub async fn inject(&self, spec: FaultSpec) -> Result<InjectedFault, RunHandleError> {
        let (reply, answer) = oneshot::channel();
        let command = Command::Inject {
            spec: Box::new(spec),
            system: None,
            lease: LEASE,
            reply,
        };
        self.commands.send(command).await.map_err(|_| RunHandleError::Ended)?;
        Ok(answer.await.map_err(|_| RunHandleError::Ended)??)
    }

    /// Heals a fault and waits for confirmation. Does nothing if the fault has already ended.
    ///
    /// # Errors
    /// Fails if the fault could not be healed.
    pub async fn heal(&self, fault: &str) -> Result<(), RunHandleError> {
        let (reply, answer) = oneshot::channel();
        let fault = Some(fault.to_owned());
        let command = Command::Heal { fault, reply };
        self.commands.send(command).await.map_err(|_| RunHandleError::Ended)?;
        match answer.await.map_err(|_| RunHandleError::Ended)? {
            Ok(_) | Err(RunError::NoSuchFault(_)) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Requests a heal without waiting. If the queue is full, the request is dropped and the fault is healed when the
    /// run ends.
    pub fn heal_soon(&self, fault: &str) {
        let (reply, _) = oneshot::channel();
        let fault = Some(fault.to_owned());
        let _ = self.commands.try_send(Command::Heal { fault, reply });
    }

    /// Waits until the workload has recovered from `fault` and stayed steady for the plan's `settle.stable_for`. `timeout`
    /// does not include that period.
    ///
    /// # Errors
    /// Fails if steady state was not reached beforehand or the run has ended.
    pub async fn recovered(&self, fault: &str, timeout: Duration) -> Result<RecoveryStatus, RunHandleError> {
        let fault = fault.to_owned();
        self.request(|reply| Action::Recovered { fault, timeout, reply }).await
    }

    /// Starts the final phases: heal, settle, drain, fence, read back, tear down and check. [`Feed::ended`] signals
    /// completion.
    ///
    /// # Errors
    /// Fails if the run has already ended.
    pub async fn finish(&self) -> Result<(), RunHandleError> {
        self.actions
            .send(Action::Finish)
            .await
            .map_err(|_| RunHandleError::Ended)
    }

    /// Asks the run to heal, tear down and end.
    pub fn stop(&self) {
        self.stop.send_replace(true);
    }

    async fn request<T>(&self, action: impl FnOnce(Reply<T>) -> Action) -> Result<T, RunHandleError> {
        let (reply, answer) = oneshot::channel();
        self.actions
            .send(action(reply))
            .await
            .map_err(|_| RunHandleError::Ended)?;
        Ok(answer.await.map_err(|_| RunHandleError::Ended)??)
    }
}

impl Action {
    /// Rejects an action that is not valid in the current phase.
    fn reject(self, reason: &str) {
        let reason = RunError::WrongPhase(reason.to_owned());
        // The caller may have stopped waiting.
        match self {
            Self::Load { reply, .. } | Self::Steady { reply, .. } => drop(reply.send(Err(reason))),
            Self::Recovered { reply, .. } => drop(reply.send(Err(reason))),
            Self::Finish => {}
        }
    }
}

/// Runs the phases as the handle requests them. However it returns, the caller then heals, tears down and checks.
pub(super) async fn manual_sequence(run: &mut Run, context: &RunContext, mut driver: ManualDriver) -> Result<(), Halt> {
    for spec in &run.plan.systems.clone() {
        let deployment =
            Deployment::lay_out(run.systems(), spec, &run.plan, context.clone(), driver.program.take()).await?;
        run.deployments.push(deployment);
    }
    run.enter(Phase::Prepare);
    run.start_systems().await?;
    driver.up.send_replace(Some(run.addresses()?));

    let reply = loop {
        match run.next_action(&mut driver).await? {
            Action::Load { plan, reply } => {
                run.plan = *plan;
                break reply;
            }
            Action::Finish => return Err(run.never_steady("no workload was started")),
            other => other.reject("no workload is running; start one first"),
        }
    };
    run.freeze(context)?;
    for deployment in &mut run.deployments {
        deployment.create_workload(&run.plan)?;
    }
    run.prepare_load().await?;
    run.enter(Phase::WarmUp);
    run.start_load().await?;
    let _ = reply.send(Ok(()));

    let steady = loop {
        match run.next_action(&mut driver).await? {
            Action::Steady { duration, reply } => {
                let steady = run.steady_for(duration).await?;
                let _ = reply.send(Ok(()));
                break steady;
            }
            Action::Finish => return Err(run.never_steady("`steady()` was not called")),
            other => {
                other.reject("steady state has not been confirmed, so there is no baseline; call `steady()` first")
            }
        }
    };

    run.disturb(&mut driver).await?;
    run.finish(&steady).await
}

impl Run {
    fn addresses(&self) -> Result<Addresses, Halt> {
        let mut addresses = Addresses::new();
        for deployment in &self.deployments {
            for node in &deployment.system.topology().nodes {
                let listens = deployment.system.node_spec(&node.name)?.listens;
                addresses.insert(node.name.clone(), listens);
            }
        }
        Ok(addresses)
    }

    /// Waits for the next action, serving commands in the meantime.
    async fn next_action(&mut self, driver: &mut ManualDriver) -> Result<Action, Halt> {
        loop {
            tokio::select! {
                biased;
                () = stopped(&mut self.channels.stopped) => return Err(Halt::Interrupted),
                next = driver.actions.recv() => return next.ok_or(Halt::Interrupted),
                Some(command) = self.channels.commands.recv() => match command {
                    Command::Inject { reply, .. } => {
                        let reason = "cannot inject a fault before steady state, which provides the baseline; call \
                         `steady()` first";
                        let _ = reply.send(Err(RunError::WrongPhase(reason.to_owned())));
                    }
                    heal @ Command::Heal { .. } => self.serve(heal),
                },
                () = self.clock.sleep(TICK) => self.publish_if_due(),
            }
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
        if requested_ms != self.plan.steady.for_ms {
            self.note(
                HarnessKind::Note,
                format!("steady state must hold for {requested_ms} ms"),
            );
            self.plan.steady.for_ms = requested_ms;
        }
        self.await_steady().await
    }

    /// Serves commands and actions until `Finish`, then heals all faults. The disturb phase begins with the first
    /// fault.
    async fn disturb(&mut self, driver: &mut ManualDriver) -> Result<(), Halt> {
        let mut disturbed = false;
        let mut watches = JoinSet::new();
        loop {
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
                    Action::Finish => break,
                    Action::Recovered { fault, timeout, reply } if watches.len() < WATCHES_MAX => {
                        let watch = RecoveryWatch::new(self, fault);
                        watches.spawn(async move {
                            // The caller may have stopped waiting.
                            let _ = reply.send(watch.wait(timeout).await);
                        });
                    }
                    other @ Action::Recovered { .. } => other.reject("too many concurrent waits for recovery"),
                    other => other.reject("the workload has already started and reached steady state; `start()` and `steady()` can \
                     each be called once per run"),
                },
                Some(_) = watches.join_next() => {}
                () = self.clock.sleep(TICK) => {}
            }
            self.publish_if_due();
        }
        if !disturbed {
            self.enter(Phase::Disturb);
        }
        self.heal_all().await
    }
}

/// Polls for the workload's recovery from one fault.
struct RecoveryWatch {
    fault: String,
    clock: RunClock,
    recorder: Recorder,
    stats: Vec<(String, WorkloadStats)>,
    require: Vec<Expr>,
    hold: Duration,
}

impl RecoveryWatch {
    fn new(run: &Run, fault: String) -> Self {
        let deployments = run.deployments.iter();
        Self {
            fault,
            clock: run.clock,
            recorder: run.recorder.clone(),
            stats: deployments
                .map(|deployment| (deployment.name.clone(), deployment.workload.stats()))
                .collect(),
            require: run.plan.steady.require.clone(),
            hold: Duration::from_millis(run.plan.settle.stable_for_ms),
        }
    }

    /// Uses the cheap live statistics to decide when to analyze the history, which is authoritative.
    async fn wait(self, timeout: Duration) -> Result<RecoveryStatus, RunError> {
        let deadline = self.clock.now().plus(timeout + self.hold + steady::WINDOW);
        let mut since: Option<Nanos> = None;
        let mut last_analysis: Option<Nanos> = None;
        loop {
            self.clock.sleep(TICK).await;
            let now = self.clock.now();
            let progress: Vec<_> = self
                .stats
                .iter()
                .map(|(name, it)| (name.clone(), it.progress()))
                .collect();
            since = since
                .or(Some(now))
                .filter(|_| steady::unmet(&progress, &self.require).is_empty());
            let held = since.is_some_and(|since| now.since(since) >= self.hold);
            let due = last_analysis.is_none_or(|last_analysis| now.since(last_analysis) >= ANALYSIS_INTERVAL);
            let timed_out = now > deadline;
            let should_analyze = held && due;
            if !timed_out && !should_analyze {
                continue;
            }
            last_analysis = Some(now);
            let (recorder, fault) = (self.recorder.clone(), self.fault.clone());
            let status = tokio::task::spawn_blocking(move || recovery_so_far(&recorder, &fault)).await;
            let status = status
                .map_err(|error| RunError::Failure(format!("failed to compute the recovery metrics: {error}")))?;
            if status.recovered || timed_out {
                return Ok(status);
            }
        }
    }
}

/// Computes a fault's metrics from the history so far, as the final analysis would if the workload stopped now.
fn recovery_so_far(recorder: &Recorder, fault: &str) -> RecoveryStatus {
    let recorded = recorder.recorded();
    let history = History::new(recorded.header, recorded.events);
    let rows = recovery::rows_of(&history, fault, recovery::rows(&history));
    let recovered = |row: &Row| matches!(row.time_to_recover_ms, Measurement::Value { .. } | Measurement::None);
    RecoveryStatus {
        recovered: !rows.is_empty() && rows.iter().all(recovered),
        rows,
    }
}
