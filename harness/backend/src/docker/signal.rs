//! Signals a container and verifies the effect independently of Docker, through the kernel and the node's ports.

use std::{net::SocketAddr, time::Duration};

use bollard::{errors::Error, query_parameters::KillContainerOptions};
use firedrill_core::base::Nanos;

use super::{
    cgroup::is_frozen,
    container::{Container, ContainerState},
};
use crate::{
    BackendError, NodeSignal, SignalEvidence,
    connect::{Dialer, all_refuse},
    docker_api::engine::short,
};

/// Maximum wait for a signal to take effect.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(15);
/// Interval between checks of the freezer state.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

impl Container {
    /// Makes the Docker API call that corresponds to `signal`.
    pub(super) async fn send(&self, signal: NodeSignal) -> Result<(), Error> {
        let kill = |signal: &str| {
            self.expect_exit();
            let options = KillContainerOptions {
                signal: signal.to_owned(),
            };
            self.docker.kill_container(&self.id, Some(options))
        };
        match signal {
            NodeSignal::Kill | NodeSignal::PowerLoss => kill("SIGKILL").await,
            NodeSignal::Term => kill(self.stop_signal()).await,
            NodeSignal::Stop => self.docker.pause_container(&self.id).await,
            NodeSignal::Cont => self.docker.unpause_container(&self.id).await,
        }
    }

    /// Sends `signal` and waits for evidence of its effect.
    pub(super) async fn signal(
        &self,
        listens: &[SocketAddr],
        signal: NodeSignal,
        sent: Nanos,
    ) -> Result<SignalEvidence, BackendError> {
        // Docker rejects pausing a paused container although the goal is met, so the observed state decides.
        let refused = self.send(signal).await.err();
        let (observed, what) = match signal {
            NodeSignal::Kill | NodeSignal::PowerLoss => {
                (self.ended(listens, SIGNAL_TIMEOUT).await?, "exit after SIGKILL")
            }
            NodeSignal::Term => {
                let stop = self.stop_policy();
                let timeout = if refused.is_some() {
                    SIGNAL_TIMEOUT
                } else {
                    stop.timeout
                };
                let ended = self.ended(listens, timeout).await?;
                if ended.is_none() && refused.is_none() {
                    return Err(stop.timed_out(&self.node, self.stop_signal()));
                }
                (ended, "exit after the stop signal")
            }
            NodeSignal::Stop => (self.wait_for_freezer(true).await, "freeze"),
            NodeSignal::Cont => (self.wait_for_freezer(false).await, "resume"),
        };
        let Some((at, text)) = observed else {
            let docker_error = refused.map_or_else(|| "none".to_owned(), |error| error.to_string());
            return Err(BackendError::NoEvidence {
                what: format!("node `{}`: {what}", self.node),
                timeout: SIGNAL_TIMEOUT,
                observed: format!("state: {:?}; Docker error: {docker_error}", *self.state().borrow()),
            });
        };
        // If the condition already held, it counts from the time of the request.
        Ok(SignalEvidence::new(&self.node, sent, at.max(sent), text))
    }

    /// Waits until the container has exited and its ports refuse connections. Returns the time and the evidence text,
    /// or `None` on timeout.
    async fn ended(&self, listens: &[SocketAddr], timeout: Duration) -> Result<Option<(Nanos, String)>, BackendError> {
        let mut state = self.state();
        let ended = tokio::select! {
            biased;
            state = state.wait_for(|state| matches!(state, ContainerState::Ended { .. })) => state.map(|state| state.clone()).ok(),
            () = self.clock.sleep(timeout) => None,
        };
        let Some(ContainerState::Ended { at, how }) = ended else {
            return Ok(None);
        };
        let (ports, since) = all_refuse(&self.node, listens, &Dialer::default(), self.clock).await?;
        let text = format!("container {} is gone ({how}){ports}", short(&self.id));
        Ok(Some((at.max(since), text)))
    }

    /// Waits until the cgroup's freezer state equals `frozen`. Returns the time and the evidence text, or `None` on
    /// timeout or exit.
    async fn wait_for_freezer(&self, frozen: bool) -> Option<(Nanos, String)> {
        let until = self.clock.now().plus(SIGNAL_TIMEOUT);
        while is_frozen(self.pid) != Some(frozen) {
            if self.has_ended() || self.clock.now() >= until {
                return None;
            }
            self.clock.sleep(POLL_INTERVAL).await;
        }
        let at = self.clock.now();
        self.observed(at, frozen);
        let state = if frozen { "frozen" } else { "not frozen" };
        Some((at, format!("the cgroup of container {} is {state}", short(&self.id))))
    }
}
