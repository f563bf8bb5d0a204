//! The thread and runtime that own a drill's run. They keep it going while the test blocks, and tear it down while the
//! test unwinds.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread::JoinHandle,
};

use firedrill_core::base::Exit;

use super::{Error, Result, interrupt::SignalGuard};
use crate::{
    controller::{ManualRunRequest, RunError, RunHandle, RunHandleError, RunOutcome, create_test_run_dir},
    plan::Plan,
};

/// Number of runtime worker threads, the same as in the CLI.
const WORKERS: usize = 2;

/// Owns a run's thread and its output directory.
pub(super) struct RunThread {
    run: Arc<RunHandle>,
    thread: Option<JoinHandle<()>>,
    dir: PathBuf,
    /// The command that reproduces the run.
    command: String,
    /// Whether a workload was started. Without one, the directory is not worth keeping.
    loaded: AtomicBool,
    /// Whether a failure was already reported to the test.
    reported: AtomicBool,
}

impl RunThread {
    /// Starts a run of `plan` in a directory named after its scenario.
    pub(super) fn start(plan: Plan, program: Option<PathBuf>) -> Result<Self> {
        let command = plan.command.clone().unwrap_or_default();
        let dir = create_test_run_dir(&plan.scenario)
            .map_err(|error| Error::Harness(format!("failed to create the run directory: {error}")))?;
        let signal_guard = SignalGuard::register()
            .map_err(|error| Error::Harness(format!("failed to install signal handlers: {error}")))?;
        let request = ManualRunRequest {
            plan,
            dir: dir.clone(),
            program,
        };
        let (report, started) = mpsc::sync_channel(1);
        let thread = std::thread::Builder::new()
            .name("drill".to_owned())
            .spawn(move || host_run(request, signal_guard, &report))
            .map_err(|error| Error::Harness(format!("failed to start the run's thread: {error}")))?;
        let gone = |_| RunError::Failure("the run's thread ended before the run began".to_owned());
        match started.recv().map_err(gone).and_then(|started| started) {
            Ok(run) => Ok(Self {
                run,
                thread: Some(thread),
                dir,
                command,
                loaded: AtomicBool::new(false),
                reported: AtomicBool::new(false),
            }),
            Err(error) => {
                // The run never started, so there is nothing to keep.
                let _ = fs::remove_dir_all(&dir);
                Err(error.into())
            }
        }
    }

    pub(super) fn run(&self) -> &RunHandle {
        &self.run
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(super) fn mark_loaded(&self) {
        self.loaded.store(true, Ordering::Relaxed);
    }

    /// Waits for the run to end and returns its outcome.
    pub(super) async fn ended(&self) -> RunOutcome {
        self.run.feed().outcome().await
    }

    /// Converts the error of a handle call, if any. If the run has ended, the error describes its outcome.
    pub(super) async fn explain<T>(&self, result: Result<T, RunHandleError>) -> Result<T> {
        match result {
            Ok(value) => Ok(value),
            Err(RunHandleError::Run(error)) => Err(error.into()),
            Err(RunHandleError::Ended) => {
                let ended = self.ended().await;
                Err(Error::from_outcome(&ended, self.report(&ended.reasons)))
            }
        }
    }

    /// Formats `reasons` with the report path and the reproduce command, and marks the failure as reported.
    pub(super) fn report(&self, reasons: &[String]) -> String {
        self.reported.store(true, Ordering::Relaxed);
        format!(
            "{}\n{}\n  reproduce: {}",
            reasons.join("\n"),
            self.dir.join("report.html").display(),
            self.command
        )
    }
}

impl Drop for RunThread {
    fn drop(&mut self) {
        self.run.stop();
        if let Some(thread) = self.thread.take() {
            // A panic on that thread was already printed, and panics within the run are caught.
            let _ = thread.join();
        }
        let ended = self.run.feed().ended.borrow().clone().unwrap_or_default();
        let reported = self.reported.load(Ordering::Relaxed);
        let passed = ended.verdict == Some(firedrill_analysis::checks::Verdict::Pass);
        let dirty = ended.exit_code == i32::from(Exit::HealFailed.code());
        let unused = !self.loaded.load(Ordering::Relaxed) && !dirty;
        let contradicted = ended.results.as_ref().map_or(&[][..], |it| &it.contradicted_recoveries);
        if !reported && !std::thread::panicking() && !contradicted.is_empty() {
            // The test never called `finish`, and would pass on numbers that the run contradicts.
            panic!("{}", self.report(contradicted));
        } else if !reported && !std::thread::panicking() && (passed || unused) {
            // There is nothing to investigate.
            if let Err(error) = fs::remove_dir_all(&self.dir) {
                eprintln!("failed to remove {}: {error}", self.dir.display());
            }
        } else if !reported {
            eprintln!("firedrill: {}", self.report(&ended.reasons));
        }
    }
}

/// Hosts the run until it finishes, is stopped or is interrupted by a signal.
fn host_run(
    request: ManualRunRequest,
    mut signal_guard: SignalGuard,
    report: &mpsc::SyncSender<Result<Arc<RunHandle>, RunError>>,
) {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(WORKERS)
        .thread_name("drill")
        .enable_all()
        .build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => {
            let _ = report.send(Err(RunError::Failure(format!("failed to start a runtime: {error}"))));
            return;
        }
    };
    runtime.block_on(async {
        let run = match RunHandle::start(request) {
            Ok(run) => Arc::new(run),
            Err(error) => {
                let _ = report.send(Err(error));
                return;
            }
        };
        let mut ended = run.feed().ended;
        let _ = report.send(Ok(Arc::clone(&run)));
        tokio::select! {
            biased;
            _ = ended.wait_for(Option::is_some) => return,
            () = signal_guard.interrupted() => run.stop(),
        }
        // An error means that the run's task is gone.
        let _ = ended.wait_for(Option::is_some).await;
    });
    // Shut the runtime down before the guard allows the process to exit.
    drop(runtime);
    drop(signal_guard);
}
