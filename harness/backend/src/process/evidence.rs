//! Verifies that a signal took effect on all processes of a node, using /proc and the node's ports.

use std::{net::SocketAddr, time::Duration};

use firedrill_core::base::Nanos;

use super::{
    backend::{ProcessBackend, SIGNAL_TIMEOUT},
    child::{Process, ProcessState},
};
use crate::{BackendError, NodeSignal, SignalEvidence, connect::all_refuse, procfs};

/// Interval between checks of thread states during a freeze or resume.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

impl ProcessBackend {
    pub(super) async fn evidence(
        &self,
        node: &str,
        process: &Process,
        listens: &[SocketAddr],
        signal: NodeSignal,
        sent: Nanos,
    ) -> Result<SignalEvidence, BackendError> {
        let (at, text) = match signal {
            NodeSignal::Stop | NodeSignal::Cont => {
                let frozen = signal == NodeSignal::Stop;
                self.until_threads_are(frozen, node, process, sent).await?
            }
            NodeSignal::Kill | NodeSignal::PowerLoss | NodeSignal::Term => {
                let (at, how) = self.until_ended(node, process, signal, sent).await?;
                self.net.sync_listeners().await;
                let (ports, since) = all_refuse(node, listens, &self.net.dialer(node), self.config.clock).await?;
                let text = format!(
                    "process {} and all its descendants are gone ({how}){ports}",
                    process.pid
                );
                (at.max(since), text)
            }
        };
        Ok(SignalEvidence {
            node: node.to_owned(),
            sent,
            // If the condition already held, it counts from the time of the request.
            effective: at.max(sent),
            text,
            resumed_early: false,
        })
    }

    /// Returns when and how the node's last process exited.
    async fn until_ended(
        &self,
        node: &str,
        process: &Process,
        signal: NodeSignal,
        sent: Nanos,
    ) -> Result<(Nanos, String), BackendError> {
        let graceful = signal == NodeSignal::Term;
        let timeout = if graceful { process.stop.timeout } else { SIGNAL_TIMEOUT };
        let left = sent.plus(timeout).since(self.config.clock.now());
        match tokio::time::timeout(left, process.until_ended()).await {
            Ok((at, _, how)) => Ok((at, how)),
            _ if graceful => Err(process.stop.timed_out(node, process.stop_signal().as_str())),
            _ => Err(BackendError::NoEvidence {
                what: format!("node `{node}`: exit after SIGKILL"),
                timeout,
                observed: format!("processes {:?} are left", process.pids()),
            }),
        }
    }

    /// Polls until all threads of the node are frozen, or until none is.
    async fn until_threads_are(
        &self,
        frozen: bool,
        node: &str,
        process: &Process,
        sent: Nanos,
    ) -> Result<(Nanos, String), BackendError> {
        let clock = self.config.clock;
        loop {
            let at = clock.now();
            let pids = process.pids();
            let states: String = pids.iter().map(|pid| procfs::thread_states(*pid)).collect();
            // A thread in state D, such as the parent of a frozen vfork child, stops before it runs again.
            let stopped = |state| matches!(state, 'T' | 't' | 'Z') || state == 'D';
            let reached = if frozen {
                states.chars().all(stopped)
            } else {
                !states.contains(['T', 't'])
            };
            // Wait for the supervisor's report too, which the next signal would erase.
            let first = procfs::thread_states(process.pid);
            let state = process.state().borrow().clone();
            let reported = matches!(state, ProcessState::Stopped(_)) == frozen;
            if reached && !states.is_empty() && (reported || first.is_empty() || first.contains('D')) {
                let (threads, others) = (states.len(), pids.len() - 1);
                let whose = format!("{threads} threads of process {} and {others} more processes", pids[0]);
                let text = match (frozen, states.matches('D').count()) {
                    (false, _) => format!("none of {whose} is in state T"),
                    (true, 0) => format!("all {whose} are in state T"),
                    (true, blocked) => format!("all {whose} are in state T, except {blocked} blocked in the kernel"),
                };
                // The first process resumes last, and the supervisor saw that sooner than this poll.
                let at = match state {
                    ProcessState::Running(since) if !frozen && since >= sent => since,
                    _ => at,
                };
                return Ok((at, text));
            }
            if process.has_ended() || clock.now() >= sent.plus(SIGNAL_TIMEOUT) {
                return Err(BackendError::NoEvidence {
                    what: format!(
                        "node `{node}`: {} of every thread",
                        if frozen { "freeze" } else { "resume" }
                    ),
                    timeout: SIGNAL_TIMEOUT,
                    observed: format!("{state:?}, threads `{states}`"),
                });
            }
            clock.sleep(POLL_INTERVAL).await;
        }
    }
}
