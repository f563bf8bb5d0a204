//! Handles Ctrl-C and SIGTERM, so that all runs heal and tear down before the process exits.
//!
//! The first signal stops every run, and the process exits once they have ended. A second signal exits immediately, and
//! the kernel kills the nodes, unless that signal follows within [`REPEATED_SIGNAL_WINDOW`].

use std::{
    io,
    sync::{Mutex, MutexGuard},
};

use firedrill_core::base::{Exit, REPEATED_SIGNAL_WINDOW, RunClock, lock};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::watch,
};

/// The conventional shell exit code for SIGTERM.
const TERMINATED: i32 = 143;

/// Global, because signal handlers are process-wide.
static SIGNAL_STATE: Mutex<Option<SignalState>> = Mutex::new(None);

struct SignalState {
    interrupted: watch::Sender<bool>,
    /// Number of runs that have not ended.
    active_runs: watch::Sender<usize>,
}

/// Subscribes a run to signals. After the first signal, the process exits once all guards are dropped.
pub(super) struct SignalGuard {
    interrupted: watch::Receiver<bool>,
    active_runs: watch::Sender<usize>,
}

fn state() -> MutexGuard<'static, Option<SignalState>> {
    lock(&SIGNAL_STATE)
}

impl SignalGuard {
    /// Registers a run. The first call installs the signal handlers.
    pub(super) fn register() -> io::Result<Self> {
        let mut state = state();
        let state = match &mut *state {
            Some(state) => state,
            none => none.insert(install_handlers()?),
        };
        state.active_runs.send_modify(|active_runs| *active_runs += 1);
        Ok(Self {
            interrupted: state.interrupted.subscribe(),
            active_runs: state.active_runs.clone(),
        })
    }

    /// Completes when the process is asked to exit.
    pub(super) async fn interrupted(&mut self) {
        if self.interrupted.wait_for(|interrupted| *interrupted).await.is_err() {
            std::future::pending().await
        }
    }
}

impl Drop for SignalGuard {
    fn drop(&mut self) {
        self.active_runs
            .send_modify(|active_runs| *active_runs = active_runs.saturating_sub(1));
    }
}

fn install_handlers() -> io::Result<SignalState> {
    let (interrupted, active_runs) = (watch::Sender::new(false), watch::Sender::new(0));
    let (notify, run_count) = (interrupted.clone(), active_runs.subscribe());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let signals = {
        let _runtime_guard = runtime.enter();
        (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?)
    };
    std::thread::Builder::new().name("signals".to_owned()).spawn(move || {
        let code = runtime.block_on(async move {
            let ((mut interrupt, mut terminate), mut run_count) = (signals, run_count);
            let code = tokio::select! {
                _ = interrupt.recv() => i32::from(Exit::Interrupted.code()),
                _ = terminate.recv() => TERMINATED,
            };
            notify.send_replace(true);
            let clock = RunClock::start();
            let repeats_until = clock.now().plus(REPEATED_SIGNAL_WINDOW);
            loop {
                tokio::select! {
                    _ = run_count.wait_for(|active_runs| *active_runs == 0) => return code,
                    _ = interrupt.recv() => {}
                    _ = terminate.recv() => {}
                }
                if clock.now() >= repeats_until {
                    return code;
                }
            }
        });
        std::process::exit(code)
    })?;
    Ok(SignalState {
        interrupted,
        active_runs,
    })
}
