//! Watches and signals a node's child process.
//!
//! A thread blocks in `waitid` for exits, stops and resumes, which gives precise times without polling. The process is
//! reaped under the same lock that guards signals, so a signal never reaches a process that reuses the pid.

use std::{
    io,
    sync::{Arc, Mutex},
};

use firedrill_core::{
    base::{Nanos, RunClock, StopSignal, lock},
    history::ProcessChange,
};
use nix::{
    errno::Errno,
    sys::{
        signal::{Signal, kill, killpg},
        wait::{Id, WaitPidFlag, WaitStatus, waitid},
    },
    unistd::Pid,
};
use tokio::sync::watch;

use crate::StopPolicy;

/// The observed state of a process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ProcessState {
    /// Running since this time.
    Running(Nanos),
    /// All its threads have been stopped since this time.
    Stopped(Nanos),
    /// Exited and reaped.
    Ended {
        at: Nanos,
        /// For example `exit 0` or `signal 9`.
        how: String,
    },
}

/// A node's process.
#[derive(Debug)]
pub(super) struct Process {
    pub(super) pid: u32,
    pub(super) stop: StopPolicy,
    state: watch::Sender<ProcessState>,
    /// Held while sending a signal and while reaping the process.
    signals: Mutex<SignalState>,
}

#[derive(Debug, Default)]
struct SignalState {
    reaped: bool,
    /// Whether the run requested the exit.
    exit_requested: bool,
    /// Requested stops that the kernel has not reported yet. SIGCONT does not clear this, because it may be sent before
    /// the stop is reported.
    stops_requested: u32,
}

impl Process {
    /// Starts watching the child `pid`. The watcher thread calls `on_change` for each stop and resume, and finally for
    /// the exit, after reaping.
    pub(super) fn watch(
        pid: u32,
        stop: StopPolicy,
        clock: RunClock,
        on_change: impl Fn(Nanos, ProcessChange) + Send + 'static,
    ) -> io::Result<Arc<Self>> {
        let process = Arc::new(Self {
            pid,
            stop,
            state: watch::Sender::new(ProcessState::Running(clock.now())),
            signals: Mutex::default(),
        });
        let watched = Arc::clone(&process);
        std::thread::Builder::new()
            .name(format!("watch-{pid}"))
            .spawn(move || watched.follow(clock, on_change))?;
        Ok(process)
    }

    /// Returns the signal that asks it to shut down.
    pub(super) fn stop_signal(&self) -> Signal {
        self.stop.signal.map_or(Signal::SIGTERM, StopSignal::signal)
    }

    /// Subscribes to the process's state.
    pub(super) fn state(&self) -> watch::Receiver<ProcessState> {
        self.state.subscribe()
    }

    /// Signals the process group. Returns `false` if the process has exited. The whole group is signalled because the
    /// node may be a wrapper such as a shell, and freezing only that would leave the program running.
    pub(super) fn signal(&self, signal: Signal) -> io::Result<bool> {
        let mut signals = lock(&self.signals);
        if signals.reaped {
            return Ok(false);
        }
        if signal == Signal::SIGKILL || signal == self.stop_signal() {
            signals.exit_requested = true;
        }
        if signal == Signal::SIGSTOP {
            signals.stops_requested += 1;
        }
        let pid = pid_of(self.pid);
        // A node leads its own process group. Fall back to the pid for a child that does not.
        let sent = match killpg(pid, signal) {
            Err(Errno::ESRCH) => kill(pid, signal),
            sent => sent,
        };
        match sent {
            Ok(()) => Ok(true),
            // It has exited and is about to be reaped.
            Err(Errno::ESRCH) => Ok(false),
            Err(errno) => Err(errno.into()),
        }
    }

    /// Returns whether the process has been reaped. This becomes true before the exit is announced.
    pub(super) fn has_ended(&self) -> bool {
        lock(&self.signals).reaped
    }

    fn follow(&self, clock: RunClock, on_change: impl Fn(Nanos, ProcessChange)) {
        let id = || Id::Pid(pid_of(self.pid));
        let any = WaitPidFlag::WEXITED | WaitPidFlag::WSTOPPED | WaitPidFlag::WCONTINUED;
        let how = loop {
            // Peek without reaping, so that the pid cannot be reused before `reaped` is set.
            let status = waitid(id(), any | WaitPidFlag::WNOWAIT);
            let at = clock.now();
            match status {
                Ok(WaitStatus::Stopped(..)) => {
                    let _ = waitid(id(), WaitPidFlag::WSTOPPED | WaitPidFlag::WNOHANG);
                    let asked_for = std::mem::take(&mut lock(&self.signals).stops_requested) > 0;
                    on_change(at, ProcessChange::Stopped { asked_for });
                    self.state.send_replace(ProcessState::Stopped(at));
                }
                Ok(WaitStatus::Continued(_)) => {
                    let _ = waitid(id(), WaitPidFlag::WCONTINUED | WaitPidFlag::WNOHANG);
                    on_change(at, ProcessChange::Continued);
                    self.state.send_replace(ProcessState::Running(at));
                }
                Ok(WaitStatus::Exited(_, code)) => break (at, format!("exit {code}")),
                Ok(WaitStatus::Signaled(_, signal, _)) => break (at, format!("signal {}", signal as i32)),
                Err(Errno::EINTR) => {}
                Ok(other) => break (at, format!("{other:?}")),
                Err(errno) => break (at, format!("exit status unknown: {errno}")),
            }
        };
        let (at, how) = how;
        let asked_for = {
            let mut signals = lock(&self.signals);
            let _ = waitid(id(), WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG);
            signals.reaped = true;
            signals.exit_requested
        };
        on_change(
            at,
            ProcessChange::Ended {
                how: how.clone(),
                asked_for,
            },
        );
        self.state.send_replace(ProcessState::Ended { at, how });
    }
}

fn pid_of(pid: u32) -> Pid {
    Pid::from_raw(i32::try_from(pid).unwrap_or(i32::MAX))
}
