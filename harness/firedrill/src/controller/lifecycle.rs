//! The lifecycle of a run: setup, the phase sequence, and the cleanup and analysis that follow however it ends.

use std::{
    io,
    path::{Path, PathBuf},
    pin::Pin,
    time::SystemTime,
};

use firedrill_analysis::verdict::RunAnalysis;
use firedrill_backend::{
    self as backend, SweepReport, clean_up_run,
    host_load::HostWatch,
    journal::{Journal, JournalError, StateDir, unique_run},
    sweep,
};
use firedrill_core::{
    base::{Exit, Nanos, RunClock, boxed, virtual_time},
    history::{self, HarnessKind, Header, Phase, Recorder, RecorderLimits},
};
use firedrill_report as report;
use firedrill_workload::StallWatch;
use tokio::task::JoinSet;

use super::{
    analysis::{AnalysisError, LiveAnalysis},
    backends::{follow_logs, shared_network},
    catch_panic::catch_panic,
    deployment::{Deployment, RunContext},
    error::Halt,
    live::RunOutcome,
    manual::manual_sequence,
    run::{Launch, Run, RunChannels},
    run_dir,
    sequence::sequence,
};
use crate::{
    plan::{self, Plan, YamlError},
    scenario::LoadKind,
};

/// As much as a main thread gets, since the nodes' storage runs on it too.
const SIMULATION_STACK_BYTES: usize = 8 << 20;

/// The body of a run, executed between setup and cleanup.
type RunBody = for<'a> fn(&'a mut Run, &'a RunContext) -> RunFuture<'a>;
pub(super) type RunFuture<'a> = Pin<Box<dyn Future<Output = Result<(), Halt>> + Send + 'a>>;

/// Why a file of the run directory could not be produced.
#[derive(Debug, thiserror::Error)]
pub(super) enum RunFileError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    History(#[from] history::HistoryError),
    #[error(transparent)]
    Analysis(#[from] AnalysisError),
    #[error(transparent)]
    Journal(#[from] JournalError),
    #[error(transparent)]
    PlanYaml(#[from] YamlError),
    #[error("failed to serialize the plan as JSON: {0}")]
    PlanJson(#[source] serde_json::Error),
    #[error("failed to write {}: {source}", .path.display())]
    Write { path: PathBuf, source: io::Error },
    #[error("the system clock is out of range: {0}")]
    Clock(#[source] jiff::Error),
    #[error("uname failed: {0}")]
    Uname(#[source] nix::Error),
    #[error("failed to get the working directory: {0}")]
    WorkingDirectory(#[source] io::Error),
}

/// Starts a run in its own task. `launch.ended` is always set, even after a panic.
pub(super) fn spawn(launch: Launch) {
    spawn_with(launch, |run, context| Box::pin(run.execute(context)));
}

pub(super) fn spawn_with(launch: Launch, execute: RunBody) {
    let (ended, seed, is_virtual) = (launch.ended.clone(), launch.plan.seed, launch.plan.simulated);
    let run = boxed(async move {
        let (dir, ended) = (launch.dir.clone(), launch.ended.clone());
        let outcome = catch_panic(run_to_completion(launch, execute))
            .await
            .unwrap_or_else(|panic| {
                let reason = format!("the run's task panicked: {panic}; see {}", dir.display());
                failed(Exit::Internal, reason)
            });
        ended.send_replace(Some(outcome));
    });
    if !is_virtual {
        return drop(tokio::spawn(run));
    }
    let fail = move |error: io::Error| {
        let reason = format!("failed to start the simulation: {error}");
        ended.send_replace(Some(failed(Exit::Internal, reason)));
    };
    let (thread, fail_in_thread) = (std::thread::Builder::new().name("simulation".to_owned()), fail.clone());
    let thread = thread.stack_size(SIMULATION_STACK_BYTES);
    let spawned = thread.spawn(move || virtual_time::run(seed, || run).unwrap_or_else(fail_in_thread));
    spawned.map_or_else(fail, drop);
}

fn failed(exit: Exit, reason: String) -> RunOutcome {
    RunOutcome {
        exit_code: i32::from(exit.code()),
        reasons: vec![reason],
        ..RunOutcome::default()
    }
}

async fn run_to_completion(launch: Launch, execute: RunBody) -> RunOutcome {
    let Launch {
        plan,
        dir,
        state,
        recorder: publish,
        progress,
        phase,
        stopped,
        commands,
        driver,
        parent,
        keep_data,
        fail_fast,
        ..
    } = launch;
    let clock = match plan.simulated {
        true => RunClock::start_virtual(),
        false => RunClock::start(),
    };
    let origin = wall_clock();
    let opened = open(&dir, &plan, &state).await;
    let (recorder, journal, swept) = match opened {
        Ok(opened) => opened,
        Err((exit, error)) => return failed(exit, error),
    };
    publish.send_replace(Some(recorder.clone()));
    let analysis = LiveAnalysis::new(recorder.clone());
    let context = RunContext {
        snapshots: analysis.snapshots(),
        dir: dir.clone(),
        origin,
        clock,
        streams: plan.streams(),
        recorder: recorder.clone(),
        journal,
        trackers: LoadKind::trackers(&plan.loads, plan.streams()),
    };
    let channels = RunChannels {
        progress,
        phase,
        stopped,
        commands,
        last_published: Nanos(0),
        steps_end: None,
        injected: Vec::new(),
        faults_refused: None,
        running_commands: JoinSet::new(),
    };
    let mut run = Run {
        plan,
        clock,
        analysis,
        recorder: recorder.clone(),
        fail_fast,
        deployments: Vec::new(),
        log_follower: None,
        channels,
        driver,
        #[cfg(feature = "otlp")]
        exporter: None,
        parent,
    };
    // The plan of a manually driven run is not complete yet.
    if run.driver.is_none()
        && let Err(error) = run.freeze(&context)
    {
        return failed(Exit::Internal, error.to_string());
    }
    for text in swept {
        run.note(HarnessKind::Note, text);
    }
    if clock.is_virtual() && !virtual_time::IS_REPEATABLE {
        let text =
            "this build cannot repeat a simulated run exactly; build it with `--cfg tokio_unstable` in RUSTFLAGS";
        run.note(HarnessKind::NotRepeatable, text);
    }
    let containers = !crate::plan::runs_processes(&run.plan);
    let watch = (!clock.is_virtual()).then(|| {
        let host = HostWatch::start(recorder.clone(), clock, &dir, containers)?;
        StallWatch::start(recorder.clone(), clock).map(|stalls| (host, stalls))
    });
    if let Some(Err(error)) = &watch {
        run.note(
            HarnessKind::Failure,
            format!("failed to start watching the host: {error}"),
        );
    }
    let result = catch_panic(execute(&mut run, &context))
        .await
        .unwrap_or_else(|panic| Err(Halt::Failed(format!("the run panicked: {panic}"))));
    drop(watch);
    let interrupted = result == Err(Halt::Interrupted);
    if let Err(panic) = catch_panic(run.conclude(result)).await {
        run.note(HarnessKind::Failure, format!("cleanup panicked: {panic}"));
    }
    run.deployments.clear();
    run.close_journal(&context.journal).await;
    if let Err(error) = run.freeze(&context) {
        return failed(Exit::Internal, error.to_string());
    }
    #[cfg(feature = "otlp")]
    let exporter = run.exporter.take();
    let analysis = run.analysis.clone();
    drop(run);
    let (mut ended, _analysis) = match analyze(&dir, analysis).await {
        Ok((ended, analysis)) => (ended, Some(analysis)),
        Err(reason) => (failed(Exit::Internal, reason), None),
    };
    ended.interrupted = interrupted;
    if ended.exit_code == 0
        && !keep_data
        && let Err(error) = run_dir::remove_node_data(&dir)
    {
        tracing::warn!("the node data in {} was kept: {error}", dir.display());
    }
    // The history is on disk now. Release it, or a long-lived controller would keep every history in memory.
    publish.send_replace(None);
    ended.at = clock.now();
    #[cfg(feature = "otlp")]
    if let Some(exporter) = exporter
        && let Err(error) = exporter.finish(_analysis).await
        && std::env::var_os("FIREDRILL_COLLECTOR_OPTIONAL").is_none()
    {
        let dir = dir.display();
        let text =
            format!("telemetry was not exported completely: {error}; send the run with `firedrill export {dir}`");
        tracing::warn!("{text}");
        ended.telemetry_warning = Some(text);
    }
    ended
}

/// Cleans up after earlier runs and creates the history and journal files. Also returns a message for each run cleaned
/// up.
async fn open(dir: &Path, plan: &Plan, state: &StateDir) -> Result<(Recorder, Journal, Vec<String>), (Exit, String)> {
    // What earlier runs left cannot disturb a simulation, which has no sockets to clean it up with either.
    let swept = match plan.simulated {
        true => Ok(Vec::new()),
        false => sweep(state, RunClock::start()).await,
    };
    let swept = swept.map_err(|error| {
        (
            Exit::HealFailed,
            format!("failed to clean up after earlier runs: {error}"),
        )
    })?;
    if let Some(dirty) = dirty(&swept) {
        return Err((Exit::HealFailed, dirty));
    }
    let (recorder, journal) = create_files(dir, plan, state).map_err(|error| (Exit::Internal, error.to_string()))?;
    let swept = swept.iter().filter(|run| !run.owned).map(|run| {
        format!(
            "cleaned up after run {}: {} processes killed, {} actions undone",
            run.run,
            run.killed.len(),
            run.undone.len()
        )
    });
    Ok((recorder, journal, swept.collect()))
}

/// Returns an error message if earlier runs left something that could not be removed and would distort measurements.
pub(super) fn dirty(swept: &[SweepReport]) -> Option<String> {
    let left: Vec<String> = swept
        .iter()
        .filter(|run| !run.left.is_empty())
        .map(|run| format!("run {} left: {}", run.run, run.left.join(", ")))
        .collect();
    (!left.is_empty()).then(|| {
        format!(
            "failed to clean up this host: {}; remove these manually, then run `firedrill heal`",
            left.join("; ")
        )
    })
}

fn create_files(dir: &Path, plan: &Plan, state: &StateDir) -> Result<(Recorder, Journal), RunFileError> {
    let history = dir.join(history::FILE_NAME);
    let recorder = Recorder::create_deferred(&history, RecorderLimits::default())?;
    let journal = Journal::create(dir, &unique_run(&plan.scenario), state)?;
    Ok((recorder, journal))
}

impl Run {
    /// Finalizes the plan: writes it to the run directory and the history header, and starts the analysis and the
    /// telemetry export. Idempotent.
    pub(super) fn freeze(&mut self, context: &RunContext) -> Result<(), RunFileError> {
        if self.recorder.header().is_some() {
            return Ok(());
        }
        let resolved = context.dir.join("scenario.resolved.yaml");
        std::fs::write(&resolved, plan::to_yaml(&self.plan)?)
            .map_err(|source| RunFileError::Write { path: resolved, source })?;
        let header = Header {
            run_id: context.journal.run().to_owned(),
            traceparent: self.parent.map(|parent| parent.to_string()),
            ..header(&self.plan, context.origin)?
        };
        self.recorder.begin(header.clone())?;
        self.analysis.start(header, self.clock)?;
        // The spans of a simulated run would lie in the future.
        #[cfg(feature = "otlp")]
        if !self.clock.is_virtual() {
            let progress = self.channels.progress.subscribe();
            self.exporter =
                firedrill_telemetry::LiveExport::start(&self.recorder, self.analysis.snapshots(), move || {
                    let now = &progress.borrow().progress;
                    firedrill_telemetry::ClientState {
                        backlog: now.pending,
                        sessions_connected: now.sessions_connected,
                        sessions_total: now.sessions_total,
                    }
                });
        }
        self.recorder.release_written();
        Ok(())
    }

    /// Lays out all systems. `program` overrides the executable of embedded nodes.
    pub(super) async fn lay_out(&mut self, context: &RunContext, mut program: Option<PathBuf>) -> Result<(), Halt> {
        self.log_follower = follow_logs(&self.plan, context)?;
        // Starting a Compose project can take minutes, so it must be interruptible.
        let network = self
            .channels
            .unless_stopped(Box::pin(shared_network(&self.plan, context)))
            .await?;
        for spec in &self.plan.systems {
            let program = program.take_if(|_| spec.command().is_none());
            let lay_out = Deployment::lay_out(
                self.systems(),
                spec,
                &self.plan,
                context.clone(),
                program,
                network.as_ref(),
            );
            self.deployments
                .push(self.channels.unless_stopped(Box::pin(lay_out)).await?);
        }
        Ok(())
    }

    async fn execute(&mut self, context: &RunContext) -> Result<(), Halt> {
        if let Some(driver) = self.driver.take() {
            return Box::pin(manual_sequence(self, context, driver)).await;
        }
        self.lay_out(context, None).await?;
        for deployment in &mut self.deployments {
            deployment.create_workload(&self.plan, None)?;
        }
        let result = sequence(self).await;
        for tracker in context.trackers.values() {
            self.note(HarnessKind::Note, tracker.summary());
        }
        result
    }

    /// Records why the run ended early, if it did, then heals and tears down.
    async fn conclude(&mut self, result: Result<(), Halt>) {
        // A failed driver explains any other error, and voids a run that reached its end.
        let result = match result {
            Err(Halt::Interrupted) => result,
            _ => self.check_drivers().and(result),
        };
        match &result {
            Ok(()) | Err(Halt::NotSteady | Halt::Violated(_)) => {}
            Err(Halt::Driver(reason)) => self.note(HarnessKind::DriverFailed, reason),
            Err(Halt::Interrupted) => self.note(HarnessKind::Interrupted, "stop requested; healing"),
            Err(Halt::TimedOut(reason)) => self.note(HarnessKind::TimedOut, reason),
            Err(Halt::HookFailed(reason)) => self.note(HarnessKind::HookFailed, reason),
            Err(Halt::Failed(reason)) => self.note(HarnessKind::Failure, reason),
        }
        // Failed heals are already in the history, with their evidence.
        self.heal_all().await;
        for deployment in &self.deployments {
            deployment.engine.finish().await;
        }
        // What the nodes write while they are shut down explains nothing.
        self.log_follower = None;
        self.enter(Phase::TearDown);
        for deployment in &mut self.deployments {
            deployment.stop_clients().await;
        }
        for index in (0..self.deployments.len()).rev() {
            if let Err(left) = self.deployments[index].close().await {
                self.note(HarnessKind::Dirty, left);
            }
        }
        self.deployments.clear();
        if let Some(trouble) = self.recorder.failure() {
            self.note(HarnessKind::Failure, trouble);
        }
    }

    /// Closes the journal and cleans up any entries still open, which means that a panic skipped their undo.
    async fn close_journal(&self, journal: &Journal) {
        let closed = match journal.close() {
            Ok(true) => Ok(()),
            Ok(false) => {
                let backend::CleanupReport { killed, left } =
                    clean_up_run(journal.run(), Some(journal.outstanding()), self.clock).await;
                self.note(
                    HarnessKind::Note,
                    format!("killed {} leftover processes of this run", killed.len()),
                );
                for left in &left {
                    self.note(
                        HarnessKind::Dirty,
                        format!("{left}; remove it, then run `firedrill heal`"),
                    );
                }
                if left.is_empty() { journal.close_swept() } else { Ok(()) }
            }
            Err(error) => Err(error),
        };
        if let Err(error) = closed {
            self.note(HarnessKind::Dirty, format!("{error}; run `firedrill heal`"));
        }
    }
}

/// Finishes the history and its analysis, and writes the reports to the run directory.
async fn analyze(dir: &Path, analysis: LiveAnalysis) -> Result<(RunOutcome, RunAnalysis), String> {
    let dir = dir.to_owned();
    match tokio::task::spawn_blocking(move || conclude(&analysis, &dir)).await {
        Ok(result) => result.map_err(|error| error.to_string()),
        Err(error) => Err(format!("analysis failed: {error}")),
    }
}

fn conclude(analysis: &LiveAnalysis, dir: &Path) -> Result<(RunOutcome, RunAnalysis), RunFileError> {
    let analysis = analysis.finish(&dir.join(history::FILE_NAME))?;
    report::write_all(&analysis, dir)?;
    let outcome = RunOutcome {
        verdict: Some(analysis.verdict),
        exit_code: i32::from(analysis.exit().code()),
        reasons: analysis.reason_texts(),
        summary: report::summary(&analysis, false),
        summary_coloured: report::summary(&analysis, true),
        results: Some(analysis.result.clone().into()),
        ..RunOutcome::default()
    };
    Ok((outcome, analysis))
}

fn header(plan: &Plan, origin: SystemTime) -> Result<Header, RunFileError> {
    let started = jiff::Timestamp::try_from(origin).map_err(RunFileError::Clock)?;
    let uname = nix::sys::utsname::uname().map_err(RunFileError::Uname)?;
    let directory = std::env::current_dir().map_err(RunFileError::WorkingDirectory)?;
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let versions = [
        ("firedrill", env!("CARGO_PKG_VERSION").to_owned()),
        ("kernel", uname.release().to_string_lossy().into_owned()),
        ("machine", uname.machine().to_string_lossy().into_owned()),
        ("cores", cores.to_string()),
        // The scenario path in the plan is relative to this directory.
        ("directory", directory.display().to_string()),
        (
            "build",
            if cfg!(debug_assertions) { "debug" } else { "release" }.to_owned(),
        ),
    ];
    Ok(Header {
        registered_checks: firedrill_analysis::checks::registered_names()
            .into_iter()
            .map(str::to_owned)
            .collect(),
        started: started.to_string(),
        versions: versions.map(|(name, version)| (name.to_owned(), version)).into(),
        ..Header::new(plan::record(plan).map_err(RunFileError::PlanJson)?)
    })
}

#[expect(
    clippy::disallowed_methods,
    reason = "only timestamps reports and spans; no measurement uses it"
)]
fn wall_clock() -> SystemTime {
    SystemTime::now()
}
