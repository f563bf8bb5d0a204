//! Watches and signals the processes of one node: its first process and all descendants.
//!
//! The node runs until its last process exits, so a program may daemonise. After a crash, helper processes must not
//! keep it alive, so they are killed.

use std::{
    collections::BTreeSet,
    io,
    process::{Child, ChildStdout, Command},
    sync::{Arc, Mutex},
    time::Duration,
};

use firedrill_core::{
    base::{Nanos, RunClock, StopSignal, lock},
    history::ProcessChange,
};
use nix::{
    sys::signal::{Signal, killpg},
    unistd::Pid,
};
use tokio::sync::{Notify, watch};

use super::supervisor::{Launch, Report, SUPERVISOR};
use crate::{
    StopPolicy,
    helper::Channel,
    node::Exit,
    procfs::{self, ProcessTable},
};

/// Maximum wait for a supervisor to start its program.
const LAUNCH_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval between searches for orphans that have not received the stop signal.
const ORPHAN_INTERVAL: Duration = Duration::from_millis(20);

/// The observed state of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ProcessState {
    /// Running since this time.
    Running(Nanos),
    /// Its first process has been stopped since this time.
    Stopped(Nanos),
    /// All its processes have exited.
    Ended {
        at: Nanos,
        exit: Exit,
        /// For example `exit 0` or `signal 9`.
        how: String,
    },
}

/// A started node that is not watched yet. Dropping it kills the node.
#[derive(Debug)]
pub(super) struct Spawned {
    pub(super) pid: u32,
    pub(super) stdout: Option<ChildStdout>,
    supervisor: u32,
    helper: HelperProcess,
}

#[derive(Debug)]
struct HelperProcess {
    child: Child,
    channel: Arc<Channel>,
}

impl Drop for HelperProcess {
    fn drop(&mut self) {
        self.channel.hang_up();
        let _ = self.child.wait();
    }
}

impl Spawned {
    /// Starts a program under a supervisor. `redirect` sets its output. Blocks.
    pub(super) fn new(launch: &Launch, redirect: impl FnOnce(&mut Command)) -> io::Result<Self> {
        procfs::skip_earlier_processes();
        let (child, channel) = SUPERVISOR.spawn(redirect)?;
        let channel = Arc::new(channel);
        let mut helper = HelperProcess { child, channel };
        helper.channel.set_timeout(Some(LAUNCH_TIMEOUT))?;
        helper.channel.send(launch)?;
        let mut pids = None;
        loop {
            match (helper.channel.receive()?, pids) {
                (Report::Forked { supervisor, pid }, None) => pids = Some((supervisor, pid)),
                (Report::Running, Some((supervisor, pid))) => {
                    helper.channel.set_timeout(None)?;
                    return Ok(Self {
                        pid,
                        stdout: helper.child.stdout.take(),
                        supervisor,
                        helper,
                    });
                }
                (Report::Failed(reason), _) => return Err(io::Error::other(reason)),
                (other, _) => return Err(io::Error::other(format!("unexpected {other:?} from the supervisor"))),
            }
        }
    }
}

/// A node's processes.
#[derive(Debug)]
pub(super) struct Process {
    /// The first process.
    pub(super) pid: u32,
    /// The ancestor of all the node's processes.
    pub(super) supervisor: u32,
    pub(super) stop: StopPolicy,
    channel: Arc<Channel>,
    state: watch::Sender<ProcessState>,
    signals: Mutex<SignalState>,
    /// Notified when the first process or an orphan exits.
    pub(super) exits: Notify,
}

#[derive(Debug, Default)]
struct SignalState {
    first_exited: bool,
    ended: bool,
    /// Whether the run requested the exit.
    exit_requested: bool,
    stop_requested: bool,
    /// Whether the last signal of a fault was a freeze. A daemon's stops are not reported, so the state cannot tell.
    frozen: bool,
    /// The process groups that have received the stop signal.
    stopping: BTreeSet<u32>,
    /// Requested stops that the kernel has not reported yet. SIGCONT does not clear this, because it may be sent before
    /// the stop is reported.
    stops_requested: u32,
}

impl Process {
    /// Records whether the run holds the node frozen from now on, and returns whether it did so far.
    pub(super) fn replace_frozen(&self, frozen: bool) -> bool {
        std::mem::replace(&mut lock(&self.signals).frozen, frozen)
    }

    /// Starts watching a node. The watcher thread calls `on_change` for each stop and resume, and finally for the exit.
    pub(super) fn watch(
        spawned: Spawned,
        stop: StopPolicy,
        clock: RunClock,
        on_change: impl Fn(Nanos, ProcessChange) + Send + 'static,
    ) -> io::Result<Arc<Self>> {
        let process = Arc::new(Self {
            pid: spawned.pid,
            supervisor: spawned.supervisor,
            stop,
            channel: Arc::clone(&spawned.helper.channel),
            state: watch::Sender::new(ProcessState::Running(clock.now())),
            signals: Mutex::default(),
            exits: Notify::new(),
        });
        let (watched, oom_kills) = (Arc::clone(&process), crate::procfs::OomKills::now());
        std::thread::Builder::new()
            .name(format!("watch-{}", process.pid))
            .spawn(move || {
                let (at, exit) = watched.follow(clock, &on_change);
                let asked_for = {
                    let mut signals = lock(&watched.signals);
                    signals.ended = true;
                    signals.exit_requested
                };
                let how = match exit {
                    Exit::Unknown => "its supervisor was killed".to_owned(),
                    _ => oom_kills.explain(exit.to_string(), !asked_for && exit.is_kill()),
                };
                // Reaping the supervisor also releases its copy of the mount table.
                drop(spawned);
                let change = ProcessChange::Ended {
                    how: how.clone(),
                    asked_for,
                };
                on_change(at, change);
                watched.state.send_replace(ProcessState::Ended { at, exit, how });
            })?;
        Ok(process)
    }

    /// Waits until the node has ended, and returns when and how it did.
    pub(super) async fn until_ended(&self) -> (Nanos, Exit, String) {
        let mut state = self.state();
        let ended = state
            .wait_for(|state| matches!(state, ProcessState::Ended { .. }))
            .await;
        match ended.as_deref() {
            Ok(ProcessState::Ended { at, exit, how }) => (*at, *exit, how.clone()),
            _ => unreachable!("`self` holds the sender"),
        }
    }

    /// Returns the signal that asks it to shut down.
    pub(super) fn stop_signal(&self) -> Signal {
        self.stop.signal.map_or(Signal::SIGTERM, StopSignal::signal)
    }

    /// Subscribes to the node's state.
    pub(super) fn state(&self) -> watch::Receiver<ProcessState> {
        self.state.subscribe()
    }

    /// Returns whether the node has exited. This becomes true before the exit is announced.
    pub(super) fn has_ended(&self) -> bool {
        lock(&self.signals).ended
    }

    /// Returns the pids of the node's processes, parents first.
    pub(super) fn pids(&self) -> Vec<u32> {
        if self.has_ended() {
            return Vec::new();
        }
        ProcessTable::read().descendants(self.supervisor)
    }

    /// Sends SIGKILL, SIGSTOP or the stop signal to the first process's group. This takes microseconds, so several
    /// nodes can be hit at almost the same time. Call [`Process::signal_rest`] afterwards.
    pub(super) fn signal_first(&self, signal: Signal) {
        let mut signals = lock(&self.signals);
        match signal {
            Signal::SIGCONT => return,
            Signal::SIGSTOP => signals.stops_requested += 1,
            Signal::SIGKILL => signals.exit_requested = true,
            _ => {
                (signals.exit_requested, signals.stop_requested) = (true, true);
                signals.stopping = BTreeSet::from_iter((!signals.first_exited).then_some(self.pid));
            }
        }
        if !signals.first_exited && !signals.ended {
            // Errors are ignored here and below, because the caller observes the effect.
            let _ = killpg(Pid::from_raw(self.pid.cast_signed()), signal);
        }
    }

    /// Sends `signal` to the other processes. The stop signal goes only to orphans, once the first process has exited,
    /// because a server shuts down its own children in the order that it needs.
    pub(super) fn signal_rest(&self, signal: Signal) {
        let mut signals = lock(&self.signals);
        if signals.ended {
            return;
        }
        if matches!(signal, Signal::SIGKILL | Signal::SIGSTOP | Signal::SIGCONT) {
            return procfs::signal_descendants(self.supervisor, signal);
        }
        if !signals.first_exited {
            return;
        }
        for group in ProcessTable::read().groups_of_children(self.supervisor) {
            if signals.stopping.insert(group) {
                let _ = killpg(Pid::from_raw(group.cast_signed()), signal);
            }
        }
    }

    pub(super) fn signal(&self, signal: Signal) {
        self.signal_first(signal);
        self.signal_rest(signal);
    }

    /// Kills what is left of a node whose server has exited, unless the run has asked it to exit.
    pub(super) fn end_after_crash(&self) {
        let signals = lock(&self.signals);
        if !signals.exit_requested && !signals.ended {
            procfs::signal_descendants(self.supervisor, Signal::SIGKILL);
        }
    }

    /// Makes the supervisor kill the node, as if the harness had died.
    pub(super) fn abandon(&self) {
        self.channel.hang_up();
    }

    /// Handles the supervisor's reports. Returns when and how the node ended.
    fn follow(&self, clock: RunClock, on_change: &impl Fn(Nanos, ProcessChange)) -> (Nanos, Exit) {
        loop {
            match self.channel.receive() {
                Ok(Report::Stopped(at)) => {
                    let asked_for = std::mem::take(&mut lock(&self.signals).stops_requested) > 0;
                    on_change(at, ProcessChange::Stopped { asked_for });
                    self.state.send_replace(ProcessState::Stopped(at));
                }
                Ok(Report::Continued(at)) => {
                    on_change(at, ProcessChange::Continued);
                    self.state.send_replace(ProcessState::Running(at));
                }
                Ok(Report::Exited { kill_rest }) => {
                    let _ = self.channel.set_timeout(Some(ORPHAN_INTERVAL));
                    lock(&self.signals).first_exited = true;
                    if kill_rest {
                        self.end_after_crash();
                    }
                    self.exits.notify_one();
                }
                Ok(Report::OrphanExited) => self.exits.notify_one(),
                Ok(Report::Empty { at, how }) => return (at, how),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    let stopping = lock(&self.signals).stop_requested;
                    if stopping {
                        self.signal_rest(self.stop_signal());
                    }
                }
                Ok(_) | Err(_) => return (clock.now(), Exit::Unknown),
            }
        }
    }
}
