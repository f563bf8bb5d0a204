//! The phases of a run. [`sequence`] lists them in order.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use firedrill_backend::journal::StateDir;
use firedrill_core::{
    base::{Nanos, RunClock, millis},
    history::{Event, HarnessEvent, HarnessKind, Phase, PhaseEvent, Recorder},
};
use firedrill_fault::FaultSpec;
use firedrill_system::System;
use firedrill_workload::{Progress, steady};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::JoinSet,
};

use super::{
    deployment::Deployment,
    handle::ManualDriver,
    live::{RunOutcome, Tick},
    runs::{InjectedFault, RunError},
    steps::StepRunner,
};
use crate::plan::Plan;

/// Interval at which workload progress is sampled.
pub(super) const TICK: Duration = Duration::from_millis(100);
/// Interval at which progress is published to watchers.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(500);
/// The drain is awaited in slices of this length, so that progress can be published in between.
const DRAIN_SLICE: Duration = Duration::from_millis(500);

/// An external request to a run.
#[derive(Debug)]
pub(super) enum Command {
    /// Inject a fault now.
    Inject {
        spec: Box<FaultSpec>,
        /// The target system. May be `None` if the run has only one.
        system: Option<String>,
        lease: Duration,
        reply: oneshot::Sender<Result<InjectedFault, RunError>>,
    },
    /// Heal one fault, or all of them.
    Heal {
        fault: Option<String>,
        reply: oneshot::Sender<Result<Vec<String>, RunError>>,
    },
}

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
}

/// Why a run ended early.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Halt {
    /// The run was asked to stop.
    Interrupted,
    /// Steady state was not reached, so there is no baseline.
    NotSteady,
    /// A node was not ready within the start timeout.
    TimedOut(String),
    /// The harness failed, or the system failed before any fault was injected.
    Failed(String),
}

impl<E: std::error::Error> From<E> for Halt {
    fn from(error: E) -> Self {
        let mut text = error.to_string();
        let mut source = error.source();
        while let Some(cause) = source {
            // Most messages already include their cause.
            let message = cause.to_string();
            if !text.contains(&message) {
                text = format!("{text}: {message}");
            }
            source = cause.source();
        }
        Self::Failed(text)
    }
}

/// The state of a run in progress.
pub(super) struct Run {
    pub(super) plan: Plan,
    pub(super) clock: RunClock,
    pub(super) recorder: Recorder,
    pub(super) deployments: Vec<Deployment>,
    pub(super) channels: RunChannels,
    /// Set if test code drives the run. Taken when the sequence starts.
    pub(super) driver: Option<ManualDriver>,
    /// Exports the history to the telemetry collector. Set once the header is written.
    #[cfg(feature = "otlp")]
    pub(super) mirror: Option<crate::telemetry::MirrorTask>,
}

/// The channels of a run in progress and their bookkeeping.
pub(super) struct RunChannels {
    pub(super) progress: watch::Sender<Tick>,
    pub(super) phase: watch::Sender<Option<Phase>>,
    pub(super) stopped: watch::Receiver<bool>,
    pub(super) commands: mpsc::Receiver<Command>,
    pub(super) last_published: Nanos,
    /// Number of faults injected manually so far.
    pub(super) injected: u32,
    /// Commands in progress.
    pub(super) running_commands: JoinSet<()>,
}

/// Runs the phases in order. However it returns, the caller then heals, tears down and checks.
pub(super) async fn sequence(run: &mut Run) -> Result<(), Halt> {
    run.enter(Phase::Prepare);
    run.start_systems().await?;
    run.prepare_load().await?;

    run.enter(Phase::WarmUp);
    run.start_load().await?;
    let steady = run.await_steady().await?;

    run.enter(Phase::Disturb);
    StepRunner::new(run).run_all().await?;

    run.finish(&steady).await
}

impl Run {
    /// Runs the phases after the last fault: settle, drain, fence and read back.
    pub(super) async fn finish(&mut self, steady: &[steady::SystemProgress]) -> Result<(), Halt> {
        self.enter(Phase::Settle);
        self.settle(steady).await?;

        self.enter(Phase::Drain);
        self.drain().await?;

        self.enter(Phase::Fence);
        self.fence().await?;

        self.enter(Phase::ReadBack);
        self.read_back().await
    }

    pub(super) fn enter(&self, phase: Phase) {
        self.recorder.record(Event::Phase(PhaseEvent {
            at: self.clock.now(),
            phase,
            processor_ms: processor_ms(),
            host_idle_ms: host_idle_ms(),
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

    pub(super) async fn start_systems(&mut self) -> Result<(), Halt> {
        let Self {
            deployments, channels, ..
        } = self;
        channels
            .unless_stopped(async {
                for deployment in deployments {
                    deployment.start().await?;
                }
                Ok(())
            })
            .await
    }

    pub(super) async fn prepare_load(&mut self) -> Result<(), Halt> {
        let Self {
            deployments, channels, ..
        } = self;
        channels
            .unless_stopped(async {
                for deployment in deployments {
                    deployment.arrange().await?;
                    deployment.workload.prepare().await?;
                }
                Ok(())
            })
            .await
    }

    pub(super) async fn start_load(&mut self) -> Result<(), Halt> {
        for deployment in &mut self.deployments {
            deployment.workload.start().await?;
        }
        Ok(())
    }

    /// Waits until the steady-state conditions have held for the planned duration, and returns each system's baseline.
    ///
    /// The `steady` phase begins when the conditions first hold. If they stop holding, the run returns to warm-up, and
    /// the history counts the incomplete window as warm-up. The whole wait must fit into `timeout_ms`.
    pub(super) async fn await_steady(&mut self) -> Result<Vec<steady::SystemProgress>, Halt> {
        let steady = self.plan.steady.clone();
        let deadline = self.clock.now().plus(Duration::from_millis(steady.timeout_ms));
        let mut since: Option<Nanos> = None;
        let mut last_violation = String::new();
        loop {
            self.tick().await?;
            let now = self.clock.now();
            let unmet = steady::unmet(&self.progress_by_system(), &steady.require);
            match (unmet.is_empty(), since) {
                (true, Some(began)) if now.since(began) >= Duration::from_millis(steady.for_ms) => {
                    let baseline = |Deployment { name, workload, .. }: &Deployment| {
                        (name.clone(), workload.stats().end_baseline(workload.progress()))
                    };
                    return Ok(self.deployments.iter().map(baseline).collect());
                }
                (true, None) => {
                    self.enter(Phase::Steady);
                    since = Some(now);
                    for deployment in &self.deployments {
                        deployment.workload.stats().begin_baseline();
                    }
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
                    format!("steady state was not reached within {} ms: {reason}", steady.timeout_ms),
                );
                return Err(Halt::NotSteady);
            }
        }
    }

    /// Keeps the workload running after the last heal until it is steady again or the settle timeout expires. Lagging
    /// replicas and disconnected sessions count as not steady, even if the connected clients succeed.
    async fn settle(&mut self, before: &[steady::SystemProgress]) -> Result<(), Halt> {
        let settle = self.plan.settle;
        let hold = Duration::from_millis(settle.stable_for_ms);
        let deadline = self.clock.now().plus(Duration::from_millis(settle.timeout_ms));
        let began = self.clock.now();
        let mut since: Option<Nanos> = None;
        loop {
            self.tick().await?;
            let now = self.clock.now();
            let unsettled = steady::unsettled(
                before,
                &self.progress_by_system(),
                &self.plan.steady.require,
                self.replicas_caught_up(),
            );
            since = if unsettled.is_empty() {
                since.or(Some(now))
            } else {
                None
            };
            // Twice the hold: the metrics need one full window, and its first second still overlaps the rolling window.
            let held = since.is_some_and(|since| now.since(since) >= hold * 2);
            if held && now.since(began) >= hold * 2 {
                return Ok(());
            }
            if now > deadline {
                let reason = match unsettled.is_empty() {
                    true => "steady state has not held for long enough".to_owned(),
                    false => unsettled.join("; "),
                };
                let text = format!("the workload did not settle within {} ms: {reason}", settle.timeout_ms);
                self.note(HarnessKind::Note, text);
                return Ok(());
            }
        }
    }

    async fn drain(&mut self) -> Result<(), Halt> {
        // A manually injected fault may still be active and block pending deliveries.
        self.heal_all().await?;
        let Self {
            deployments, channels, ..
        } = &mut *self;
        channels
            .unless_stopped(async {
                for deployment in deployments {
                    deployment.workload.stop_sending().await;
                }
                Ok(())
            })
            .await?;
        let timeout = Duration::from_millis(self.plan.drain_timeout_ms);
        let deadline = self.clock.now().plus(timeout);
        for index in 0..self.deployments.len() {
            loop {
                let remaining = deadline.since(self.clock.now());
                let Self {
                    deployments, channels, ..
                } = &mut *self;
                let slice = deployments[index].workload.drain(remaining.min(DRAIN_SLICE));
                let drained = channels.unless_stopped(async { Ok(slice.await) }).await?;
                self.publish_progress();
                if drained {
                    break;
                }
                if remaining.is_zero() {
                    let pending = self.deployments[index].workload.pending();
                    let text =
                        format!("{pending} deliveries were still pending {timeout:?} after the workload stopped");
                    self.note(HarnessKind::NotDrained, text);
                    break;
                }
            }
        }
        Ok(())
    }

    async fn fence(&mut self) -> Result<(), Halt> {
        for index in 0..self.deployments.len() {
            let Self {
                deployments, channels, ..
            } = &mut *self;
            let fenced = channels
                .unless_stopped(async { Ok(deployments[index].workload.fence().await) })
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
            let Self {
                deployments, channels, ..
            } = &mut *self;
            let read = channels
                .unless_stopped(async { Ok(deployments[index].workload.read_back().await) })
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

    /// Returns whether every replica has applied its group's committed entries, allowing for those in flight.
    fn replicas_caught_up(&self) -> bool {
        self.deployments.iter().all(Deployment::replicas_caught_up)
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
        Ok(())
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

    /// Returns the workload progress of each system.
    pub(super) fn progress_by_system(&self) -> Vec<steady::SystemProgress> {
        let deployments = self.deployments.iter();
        deployments
            .map(|deployment| (deployment.name.clone(), deployment.workload.progress()))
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

    fn publish_progress(&mut self) {
        let at = self.clock.now();
        self.channels.last_published = at;
        let faults_active = self
            .deployments
            .iter()
            .map(|deployment| deployment.engine.active().len())
            .sum::<usize>();
        let faults_active = u32::try_from(faults_active).unwrap_or(u32::MAX);
        self.channels.progress.send_replace(Tick {
            at,
            progress: self.progress(),
            faults_active,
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

/// Returns the idle time of all processors since boot (proc_uptime(5)). Zero means that the kernel does not count it.
fn host_idle_ms() -> Option<f64> {
    let uptime = std::fs::read_to_string("/proc/uptime").ok()?;
    let seconds: f64 = uptime.split_whitespace().nth(1)?.parse().ok()?;
    (seconds > 0.0).then_some(seconds * 1e3)
}

/// Adds `one` to `all`. For a class present in both, success rate and latency come from the busier system.
fn merge(all: &mut Progress, one: Progress) {
    let mut classes: BTreeMap<_, _> = std::mem::take(&mut all.classes);
    for (class, more) in one.classes {
        let sum = classes.entry(class).or_default();
        if more.recent > sum.recent {
            (sum.success, sum.p99_ms, sum.p50_ms) = (more.success, more.p99_ms, more.p50_ms);
        }
        sum.ok += more.ok;
        sum.failed += more.failed;
        sum.unknown += more.unknown;
        sum.shed += more.shed;
        sum.recent += more.recent;
    }
    all.classes = classes;
    all.pending += one.pending;
    all.sessions_connected += one.sessions_connected;
    all.sessions_total += one.sessions_total;
    all.lag_p99_ms = all.lag_p99_ms.max(one.lag_p99_ms);
}
