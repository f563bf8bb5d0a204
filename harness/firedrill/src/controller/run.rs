//! A run in progress: its state, the progress that it publishes and the commands that it serves.

use std::{path::PathBuf, sync::Arc, time::Duration};

use firedrill_backend::journal::StateDir;
use firedrill_core::{
    base::{Nanos, RunClock, boxed, millis},
    history::{Event, HarnessEvent, HarnessKind, MigrationChange, Phase, PhaseEvent, Recorder, TraceContext},
};
use firedrill_fault::{Engine, FaultGroup, FaultSpec};
use firedrill_system::System;
use firedrill_workload::{LoadSpec, Progress, steady};
use tokio::{
    sync::{mpsc, watch},
    task::JoinSet,
};

use super::{
    analysis::LiveAnalysis,
    deployment::Deployment,
    error::{Halt, RunError},
    live::{Feed, RunOutcome, Tick},
    requests::{Command, InjectedFault, ManualDriver},
    run_dir,
};
use crate::plan::{self, Plan};

/// Interval at which workload progress is sampled.
pub(super) const TICK: Duration = Duration::from_millis(100);

/// Interval at which progress is published to watchers.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(500);
/// Capacity of a run's command queue and action queue.
pub(super) const QUEUE_MAX: usize = 16;

/// Everything needed to start a run.
pub(super) struct Launch {
    pub(super) plan: Plan,
    pub(super) dir: PathBuf,
    /// Where the run registers itself, so that it can be cleaned up after a crash.
    pub(super) state: StateDir,
    pub(super) recorder: watch::Sender<Option<Recorder>>,
    pub(super) progress: watch::Sender<Tick>,
    pub(super) phase: watch::Sender<Option<Phase>>,
    pub(super) ended: watch::Sender<Option<RunOutcome>>,
    pub(super) stopped: watch::Receiver<bool>,
    pub(super) commands: mpsc::Receiver<Command>,
    /// Set if test code drives the run instead of the plan's steps.
    pub(super) driver: Option<ManualDriver>,
    /// The span that started the run.
    pub(super) parent: Option<TraceContext>,
    /// Whether the nodes' directories are kept even if the run passes.
    pub(super) keep_data: bool,
    /// Whether the first violation ends the steps and the load.
    pub(super) fail_fast: bool,
}

/// The channels through which a run's owner watches, commands and stops it.
#[derive(Clone, Debug)]
pub(super) struct RunControls {
    pub(super) feed: Feed,
    pub(super) phase: watch::Receiver<Option<Phase>>,
    pub(super) commands: mpsc::Sender<Command>,
    pub(super) stop: watch::Sender<bool>,
}

impl Launch {
    /// Creates the run directory and the channels of a run that follows its plan's steps.
    pub(super) fn prepare(plan: Plan, dir: Option<PathBuf>) -> Result<(Self, RunControls), RunError> {
        raise_open_files_limit();
        let state = StateDir::of_user().map_err(|error| RunError::Failure(error.to_string()))?;
        let is_requested = dir.is_some();
        let dir = run_dir::create(dir, &plan.scenario, plan.seed).map_err(|error| match is_requested {
            true => RunError::InvalidArgument(error.to_string()),
            false => RunError::Failure(error.to_string()),
        })?;
        let (stop, stopped) = watch::channel(false);
        let (commands, inbox) = mpsc::channel(QUEUE_MAX);
        let launch = Self {
            plan,
            dir: dir.clone(),
            state,
            recorder: watch::Sender::new(None),
            progress: watch::Sender::new(Tick::default()),
            phase: watch::Sender::new(None),
            ended: watch::Sender::new(None),
            stopped,
            commands: inbox,
            driver: None,
            keep_data: false,
            fail_fast: false,
            parent: std::env::var("TRACEPARENT")
                .ok()
                .and_then(|it| TraceContext::parse(&it)),
        };
        let controls = RunControls {
            feed: Feed {
                dir,
                recorder: launch.recorder.subscribe(),
                progress: launch.progress.subscribe(),
                ended: launch.ended.subscribe(),
            },
            phase: launch.phase.subscribe(),
            commands,
            stop,
        };
        Ok((launch, controls))
    }
}

/// Raises the soft limit, often 1,024, because each connection takes a descriptor. Nodes inherit it.
fn raise_open_files_limit() {
    use nix::sys::resource::{Resource::RLIMIT_NOFILE, getrlimit, setrlimit};
    // Some programs allocate memory for, or close, every possible descriptor.
    const WANTED: u64 = 1 << 16;
    if let Ok((soft, hard)) = getrlimit(RLIMIT_NOFILE) {
        // If this fails, operations that get no socket are reported as shed.
        let _ = setrlimit(RLIMIT_NOFILE, soft.max(hard.min(WANTED)), hard);
    }
}

/// The state of a run in progress.
pub(super) struct Run {
    pub(super) plan: Plan,
    pub(super) clock: RunClock,
    pub(super) recorder: Recorder,
    /// Runs once the header is written.
    pub(super) analysis: LiveAnalysis,
    /// Whether the first violation ends the steps and the load.
    pub(super) fail_fast: bool,
    pub(super) deployments: Vec<Deployment>,
    pub(super) log_follower: Option<firedrill_backend::LogFollower>,
    pub(super) channels: RunChannels,
    /// Set if test code drives the run. Taken when the sequence starts.
    pub(super) driver: Option<ManualDriver>,
    /// Exports the history to the telemetry collector. Set once the header is written.
    #[cfg(feature = "otlp")]
    pub(super) exporter: Option<firedrill_telemetry::LiveExport>,
    /// The span that started the run.
    pub(super) parent: Option<TraceContext>,
}

/// The channels of a run in progress and their bookkeeping.
pub(super) struct RunChannels {
    pub(super) progress: watch::Sender<Tick>,
    pub(super) phase: watch::Sender<Option<Phase>>,
    pub(super) stopped: watch::Receiver<bool>,
    pub(super) commands: mpsc::Receiver<Command>,
    pub(super) last_published: Nanos,
    /// When the last step is planned to end, once the steps have begun.
    pub(super) steps_end: Option<Nanos>,
    /// IDs of the faults injected manually so far.
    pub(super) injected: Vec<String>,
    /// Why no fault may be injected now, if none may.
    pub(super) faults_refused: Option<&'static str>,
    /// Commands in progress.
    pub(super) running_commands: JoinSet<()>,
}

impl Run {
    pub(super) fn enter(&self, phase: Phase) {
        let is_real = !self.clock.is_virtual();
        self.recorder.record(Event::Phase(PhaseEvent {
            at: self.clock.now(),
            phase,
            processor_ms: is_real.then(processor_ms).flatten(),
        }));
        self.channels.phase.send_replace(Some(phase));
    }

    pub(super) fn note(&self, kind: HarnessKind, text: impl Into<String>) {
        self.recorder.record(Event::Harness(HarnessEvent {
            at: self.clock.now(),
            kind,
            text: text.into(),
        }));
    }

    /// Returns whether every replica has applied its group's committed entries, allowing for those in flight.
    pub(super) fn replicas_caught_up(&self) -> bool {
        self.deployments.iter().all(Deployment::replicas_caught_up)
    }

    /// Fails if the driver of a system has.
    pub(super) fn check_drivers(&self) -> Result<(), Halt> {
        let failure = self.deployments.iter().find_map(|it| it.system.driver()?.failure());
        failure.map_or(Ok(()), |failure| Err(Halt::Driver(failure)))
    }

    /// Fails if the load must not go on: a driver or the analysis has failed, or the run is to fail fast.
    pub(super) fn check_halt(&self) -> Result<(), Halt> {
        self.check_drivers()?;
        self.analysis.check(self.fail_fast)
    }

    /// Waits for one tick while serving commands and publishing progress.
    pub(super) async fn tick(&mut self) -> Result<(), Halt> {
        let until = self.clock.now().plus(TICK);
        self.serve_until(until).await
    }

    /// Serves commands until `until`.
    pub(super) async fn serve_until(&mut self, until: Nanos) -> Result<(), Halt> {
        loop {
            let command = tokio::select! {
                biased;
                () = stopped(&mut self.channels.stopped) => return Err(Halt::Interrupted),
                Some(command) = self.channels.commands.recv() => command,
                () = self.clock.sleep_until(until) => break,
            };
            self.serve(command);
        }
        self.publish_if_due();
        self.check_halt()
    }

    pub(super) fn publish_if_due(&mut self) {
        if self.clock.now().since(self.channels.last_published) >= PUBLISH_INTERVAL {
            self.publish_progress();
        }
    }

    /// Returns the systems laid out so far.
    pub(super) fn systems(&self) -> Vec<Arc<dyn System>> {
        self.deployments
            .iter()
            .map(|deployment| Arc::clone(&deployment.system))
            .collect()
    }

    /// Returns the index of the system that users reach, if there is one.
    pub(super) fn entry_index(&self) -> Option<usize> {
        let entry = plan::entry_system(&self.plan)?;
        self.deployments.iter().position(|it| it.name() == entry)
    }

    /// Returns the workload progress of each system.
    pub(super) fn progress_by_system(&self) -> Vec<steady::SystemProgress> {
        let deployments = self.deployments.iter();
        deployments
            .map(|deployment| (deployment.name().to_owned(), deployment.workload.progress()))
            .collect()
    }

    /// Returns the combined progress of all systems, for display.
    pub(super) fn progress(&self) -> Progress {
        let mut all = Progress::default();
        for deployment in &self.deployments {
            merge(&mut all, deployment.workload.progress());
        }
        all
    }

    pub(super) fn publish_progress(&mut self) {
        let at = self.clock.now();
        self.channels.last_published = at;
        let active = self.deployments.iter().flat_map(|it| it.engine.active());
        let faults_active = u32::try_from(active.count()).unwrap_or(u32::MAX);
        self.channels.progress.send_replace(Tick {
            at,
            progress: self.progress(),
            faults_active,
            steps_end: self.channels.steps_end,
        });
    }
}

impl RunChannels {
    /// Runs `work` unless the run is asked to stop first. Commands stay queued in the meantime.
    pub(super) async fn unless_stopped<T>(&mut self, work: impl Future<Output = Result<T, Halt>>) -> Result<T, Halt> {
        tokio::select! {
            biased;
            () = stopped(&mut self.stopped) => Err(Halt::Interrupted),
            done = work => done,
        }
    }
}

/// Completes when the run is asked to stop or its controller is dropped.
pub(super) async fn stopped(stop: &mut watch::Receiver<bool>) {
    let _ = stop.wait_for(|stop| *stop).await;
}

/// Returns the CPU time used by this process. It is only reported, never used for scheduling.
fn processor_ms() -> Option<f64> {
    let used = nix::time::clock_gettime(nix::time::ClockId::CLOCK_PROCESS_CPUTIME_ID).ok()?;
    Some(millis(Duration::from(used)))
}

/// Adds `one` to `all`. For a class present in both, success rate and latency come from the busier system.
fn merge(all: &mut Progress, one: Progress) {
    for (class, more) in one.classes {
        let sum = all.classes.entry(class).or_default();
        if more.recent > sum.recent {
            (sum.success, sum.p99_ms, sum.p50_ms) = (more.success, more.p99_ms, more.p50_ms);
        }
        sum.ok += more.ok;
        sum.failed += more.failed;
        sum.unknown += more.unknown;
        sum.shed += more.shed;
        sum.recent += more.recent;
    }
    all.pending += one.pending;
    all.sessions_connected += one.sessions_connected;
    all.sessions_total += one.sessions_total;
    all.lag_p99_ms = all.lag_p99_ms.max(one.lag_p99_ms);
}

impl Run {
    /// Heals all active faults, including manual ones that are still being injected.
    pub(super) async fn heal_all(&mut self) {
        // Two passes: the first cuts short any flap and so lets running commands end, but they may have armed another
        // fault.
        for first_pass in [true, false] {
            for deployment in &self.deployments {
                if let Err(error) = deployment.engine.heal_all().await {
                    self.note(
                        HarnessKind::Note,
                        format!("failed to heal the active faults of `{}`: {error}", deployment.name()),
                    );
                }
            }
            while first_pass && self.channels.running_commands.join_next().await.is_some() {}
        }
    }

    /// Starts a command in its own task, so that scheduled steps do not wait for its confirmation.
    pub(super) fn serve(&mut self, command: Command) {
        // Reap finished tasks. At most one remains per waiting caller.
        while self.channels.running_commands.try_join_next().is_some() {}
        match command {
            Command::Inject {
                spec,
                system,
                lease,
                reply,
            } => match self.prepare_manual_fault(&spec, system.as_deref()) {
                Ok((id, engine)) => {
                    let (clock, recorder) = (self.clock, self.recorder.clone());
                    self.channels.running_commands.spawn(boxed(async move {
                        // The caller may have stopped waiting. The lease still ends the fault.
                        let _ = reply.send(inject(clock, &recorder, engine, id, &spec, lease).await);
                    }));
                }
                Err(error) => {
                    let _ = reply.send(Err(error));
                }
            },
            Command::Heal { fault, reply } => {
                let engines: Vec<_> = self
                    .deployments
                    .iter()
                    .map(|deployment| deployment.engine.clone())
                    .collect();
                self.channels.running_commands.spawn(boxed(async move {
                    let _ = reply.send(heal(&engines, fault.as_deref()).await);
                }));
            }
        }
    }

    /// Validates a manual fault and returns its ID and the engine of its system.
    fn prepare_manual_fault(&mut self, spec: &FaultSpec, system: Option<&str>) -> Result<(String, Engine), RunError> {
        if let Some(reason) = self.channels.faults_refused {
            return Err(RunError::WrongPhase(reason.to_owned()));
        }
        let names: Vec<&str> = self.deployments.iter().map(|deployment| deployment.name()).collect();
        let found = match (
            system.or(spec.implied_system().filter(|it| names.contains(it))),
            names.len(),
        ) {
            (_, 0) => return Err(RunError::WrongPhase("the run has no system yet".to_owned())),
            (None, _) => self.entry_index(),
            (Some(system), _) => names.iter().position(|name| *name == system),
        };
        let deployment = found.map(|index| &self.deployments[index]).ok_or_else(|| {
            let requested = system.unwrap_or("(not specified)");
            RunError::Invalid(format!(
                "cannot select system `{requested}`; this run has {}",
                names.join(", ")
            ))
        })?;
        deployment
            .engine
            .check(spec)
            .map_err(|error| RunError::Invalid(error.to_string()))?;
        let has_clients = |load: &LoadSpec| load.system == deployment.name() && !load.settings.contains_key("sent_by");
        let unmet = match spec.info().group {
            FaultGroup::Client if !self.plan.loads.iter().any(has_clients) => Some("a `load` that firedrill sends"),
            FaultGroup::Clock if !plan::shifts_clocks(&self.plan, deployment.name()) => {
                Some("to be a step of the scenario")
            }
            _ => None,
        };
        if let Some(unmet) = unmet {
            return Err(RunError::CapabilityMissing(format!("`{}` needs {unmet}", spec.kind())));
        }
        let backend = self.plan.backend.as_str();
        plan::check_manual_fault(spec, backend, deployment.system.as_ref()).map_err(RunError::CapabilityMissing)?;
        let id = format!("manual-{}-{}", self.channels.injected.len() + 1, spec.kind());
        self.channels.injected.push(id.clone());
        Ok((id, deployment.engine.clone()))
    }
}

async fn inject(
    clock: RunClock,
    recorder: &Recorder,
    engine: Engine,
    id: String,
    spec: &FaultSpec,
    lease: Duration,
) -> Result<InjectedFault, RunError> {
    let (lease_engine, lease_id) = (engine.clone(), id.clone());
    let (started, start) = tokio::sync::oneshot::channel::<Nanos>();
    let needs_heal = spec.info().heals;
    // The lease ends the fault, even a flap in mid-burst. The engine ignores the heal if the fault has already ended.
    tokio::spawn(boxed(async move {
        clock.sleep(lease).await;
        // A fault that took effect late still lasts as long as it should.
        if needs_heal && let Ok(start) = start.await {
            clock.sleep_until(start.plus(lease)).await;
        }
        let _ = lease_engine.heal(&lease_id).await;
    }));
    let injection = engine.inject(&id, spec).await?;
    let _ = started.send(injection.lasts_from.unwrap_or_default());
    let events = recorder.timeline(0);
    let migration = events.iter().rev().find_map(|event| match &**event {
        Event::Migration(it) if it.id == id => match it.change {
            MigrationChange::Ended { how, .. } => Some(how),
            _ => None,
        },
        _ => None,
    });
    Ok(InjectedFault {
        migration,
        id,
        outcome: injection.outcome.to_owned(),
        targets: injection.targets,
        evidence: injection.evidence,
    })
}

async fn heal(engines: &[Engine], fault: Option<&str>) -> Result<Vec<String>, RunError> {
    let mut healed = Vec::new();
    for engine in engines {
        for id in engine.active() {
            if fault.is_none_or(|fault| fault == id) {
                engine.heal(&id).await?;
                healed.push(id);
            }
        }
    }
    match fault {
        Some(fault) if healed.is_empty() => Err(RunError::NoSuchFault(fault.to_owned())),
        _ => Ok(healed),
    }
}
