//! Watches the container of one incarnation of a node until it exits.

use std::{
    pin::pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bollard::{
    Docker,
    errors::Error,
    query_parameters::{InspectContainerOptions, WaitContainerOptions},
};
use firedrill_core::{
    base::{Nanos, RunClock, lock},
    history::{ProcessChange, ProcessEvent},
};
use tokio::sync::{broadcast, watch};
use tokio_stream::StreamExt as _;

use super::cgroup;
use crate::{StopPolicy, node::Exit, pidfd::PidFd, procfs::OomKills};

/// Interval between checks whether a container whose exit Docker has not reported is running again.
const REPLACED_INTERVAL: Duration = Duration::from_millis(200);

/// The observed state of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ContainerState {
    Running,
    Frozen,
    Ended {
        at: Nanos,
        /// For example `exit 0` or `signal 9`.
        how: String,
    },
}

/// A node's container.
#[derive(Debug)]
pub(super) struct Container {
    pub(super) docker: Docker,
    pub(super) id: String,
    /// Host pid of its first process, or 0 if it exited before it was inspected.
    pub(super) pid: u32,
    pub(super) node: String,
    pub(super) clock: RunClock,
    /// Handle to that process, or `None` if it had already exited.
    pidfd: Option<PidFd>,
    /// The container's configured stop signal. After any other signal except SIGKILL, Docker treats the exit as a crash
    /// and may restart it.
    pub(super) own_stop_signal: String,
    stop: Mutex<StopPolicy>,
    system: String,
    state: watch::Sender<ContainerState>,
    exit_requested: AtomicBool,
    events: broadcast::Sender<ProcessEvent>,
}

impl Container {
    /// Starts watching container `id`, which was started at `at`. State changes are sent to `events`.
    pub(super) async fn watch(
        docker: &Docker,
        id: String,
        (system, node): (&str, &str),
        (clock, at): (RunClock, Nanos),
        events: broadcast::Sender<ProcessEvent>,
    ) -> Result<Arc<Self>, Error> {
        let observed = docker.inspect_container(&id, None::<InspectContainerOptions>).await?;
        let stop_signal = observed.config.and_then(|config| config.stop_signal);
        let pid = observed.state.and_then(|state| u32::try_from(state.pid?).ok());
        let pid = pid.unwrap_or_default();
        // Check after opening the pidfd, because the pid may have been reused.
        let pidfd = PidFd::open(pid).ok().filter(|_| cgroup::is_in(pid, &id));
        let container = Arc::new(Self {
            docker: docker.clone(),
            id,
            pid,
            node: node.to_owned(),
            clock,
            pidfd,
            stop: Mutex::default(),
            own_stop_signal: stop_signal.unwrap_or_else(|| "SIGTERM".to_owned()),
            system: system.to_owned(),
            state: watch::Sender::new(ContainerState::Running),
            exit_requested: AtomicBool::new(false),
            events,
        });
        container.emit(at, ProcessChange::Started);
        tokio::spawn(Arc::clone(&container).follow(OomKills::now()));
        Ok(container)
    }

    pub(super) fn stop_policy(&self) -> StopPolicy {
        *lock(&self.stop)
    }

    pub(super) fn set_stop_policy(&self, stop: StopPolicy) {
        *lock(&self.stop) = stop;
    }

    /// Returns the name of the signal that asks it to shut down.
    pub(super) fn stop_signal(&self) -> &str {
        match self.stop_policy().signal {
            Some(chosen) => chosen.signal().as_str(),
            None => &self.own_stop_signal,
        }
    }

    /// Subscribes to the container's state.
    pub(super) fn state(&self) -> watch::Receiver<ContainerState> {
        self.state.subscribe()
    }

    /// Waits for the container to exit and describes how it did.
    pub(super) async fn until_ended(&self) -> String {
        let mut state = self.state();
        let ended = state
            .wait_for(|state| matches!(state, ContainerState::Ended { .. }))
            .await;
        match ended.as_deref() {
            Ok(ContainerState::Ended { how, .. }) => how.clone(),
            _ => "exit status unknown".to_owned(),
        }
    }

    pub(super) fn has_ended(&self) -> bool {
        matches!(*self.state.borrow(), ContainerState::Ended { .. })
    }

    /// Marks the coming exit as requested by the run.
    pub(super) fn expect_exit(&self) {
        self.exit_requested.store(true, Ordering::Release);
    }

    /// Sends SIGKILL directly, bypassing Docker. This works only if it is permitted and the container is not frozen.
    pub(super) fn kill_directly(&self) {
        self.expect_exit();
        if let Some(pidfd) = &self.pidfd {
            // Errors are ignored, because the caller also kills it through Docker.
            let _ = pidfd.kill();
        }
    }

    /// Records that the container was observed to freeze or resume.
    pub(super) fn observed(&self, at: Nanos, frozen: bool) {
        let (state, change) = if frozen {
            (ContainerState::Frozen, ProcessChange::Stopped { asked_for: true })
        } else {
            (ContainerState::Running, ProcessChange::Continued)
        };
        let changed = self.state.send_if_modified(|now| {
            let changes = !matches!(now, ContainerState::Ended { .. }) && *now != state;
            if changes {
                *now = state;
            }
            changes
        });
        if changed {
            self.emit(at, change);
        }
    }

    fn emit(&self, at: Nanos, change: ProcessChange) {
        // There may be no subscribers.
        let _ = self.events.send(ProcessEvent {
            at,
            system: self.system.clone(),
            node: self.node.clone(),
            pid: self.pid,
            change,
        });
    }

    async fn follow(self: Arc<Self>, oom_kills: OomKills) {
        // The pidfd gives the precise exit time. Docker reports the exit status later.
        let exit = async {
            self.pidfd.as_ref()?.wait().await.ok()?;
            Some(self.clock.now())
        };
        // Ask Docker from the start: once it restarts a container, it no longer reports the earlier exit.
        let (mut exit, mut reported) = (pin!(exit), pin!(self.exit_code()));
        let (at, code) = tokio::select! {
            biased;
            at = &mut exit => tokio::select! {
                biased;
                code = reported => (at, code),
                () = self.until_replaced(), if at.is_some() => (at, Ok(None)),
            },
            code = &mut reported => (exit.await, code),
        };
        let at = at.unwrap_or_else(|| self.clock.now());
        let asked_for = self.exit_requested.load(Ordering::Acquire);
        let was_killed = !asked_for
            && code
                .as_ref()
                .is_ok_and(|it| it.is_none_or(|code| Exit::Code(code).is_kill()));
        let how = match code {
            // A container killed by a signal exits with 128 plus the signal number.
            Ok(Some(code @ 129..=192)) => Exit::Signal(code - 128).to_string(),
            Ok(code) => code.map_or(Exit::Unknown, Exit::Code).to_string(),
            Err(error) => format!("exit status unknown: {error}"),
        };
        let how = if !asked_for && self.ran_out_of_memory().await {
            format!("{how}, out of memory")
        } else {
            // Docker clears its flag on a restart, and on cgroup v1 it may set it late.
            oom_kills.explain(how, was_killed)
        };
        // Update the state and emit the event atomically, because a subscriber may check the state and restart the
        // node.
        self.state.send_modify(|state| {
            *state = ContainerState::Ended { at, how: how.clone() };
            self.emit(at, ProcessChange::Ended { how, asked_for });
        });
    }

    /// Waits until the container runs with another process.
    async fn until_replaced(&self) {
        loop {
            self.clock.sleep(REPLACED_INTERVAL).await;
            let observed = self
                .docker
                .inspect_container(&self.id, None::<InspectContainerOptions>)
                .await;
            let pid = observed.ok().and_then(|it| it.state?.pid);
            if pid.is_some_and(|pid| pid != 0 && pid != i64::from(self.pid)) {
                return;
            }
        }
    }

    /// Returns whether Docker saw the kernel kill one of its processes for lack of memory.
    async fn ran_out_of_memory(&self) -> bool {
        let observed = self.docker.inspect_container(&self.id, None::<InspectContainerOptions>);
        observed.await.ok().and_then(|it| it.state?.oom_killed) == Some(true)
    }

    /// Waits for Docker to report the exit.
    async fn exit_code(&self) -> Result<Option<i64>, Error> {
        let mut ends = Box::pin(self.docker.wait_container(&self.id, None::<WaitContainerOptions>));
        match ends.next().await {
            Some(Err(Error::DockerContainerWaitError { code, .. })) => Ok(Some(code)),
            ended => ended.map(|it| it.map(|ended| ended.status_code)).transpose(),
        }
    }
}
