//! Requests a leader transfer and confirms it from the new leader's status.

use std::{sync::Arc, time::Duration};

use firedrill_core::{
    base::{Nanos, RunClock},
    history::NodeStatus,
    target::{Observations, leader_of},
};
use firedrill_system::{System, SystemError};
use tokio::task::JoinSet;

use crate::{evidence::Evidence, nodes::Nodes};

/// Maximum wait for the new leader to report its leadership.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between requests. The old leader may lose leadership before the transfer, or abandon it because the target
/// lags.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum number of transfer requests.
const REQUESTS_MAX: u32 = 4;
/// Timeout for one request. A transfer that completes later is still detected by polling.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between polls of the new leader, which bounds the error of the recorded time.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The new leader was not observed in time.
#[derive(Debug, thiserror::Error)]
#[error(
    "{to} did not become leader of {group} within {TIMEOUT:?} ({requests} requests){}{}",
    if .refusals.is_empty() { "" } else { "; rejected: " },
    .refusals.join(", ")
)]
pub(crate) struct HandoffError {
    to: String,
    group: String,
    requests: u32,
    refusals: Vec<String>,
}

impl Nodes {
    /// Transfers leadership of `group` to `to` and waits until `to` reports that it leads in a later term. Returns the
    /// evidence for the start, dated at the request because writes may stall from then on, and for the end.
    pub(crate) async fn transfer(&self, group: &str, to: &str) -> Result<(Evidence, Evidence), HandoffError> {
        let before = self.observe().await;
        let handoff = LeaderHandoff {
            system: &self.system,
            clock: self.clock,
            group,
            to,
        };
        let at = self.clock.now();
        let observed = handoff.confirm(&before).await?;
        let ended = Evidence::nothing_to_undo(observed.at);
        Ok((Evidence { at, ..observed }, ended))
    }
}

/// One leader transfer.
struct LeaderHandoff<'a> {
    system: &'a Arc<dyn System>,
    clock: RunClock,
    group: &'a str,
    to: &'a str,
}

impl LeaderHandoff<'_> {
    /// Requests the transfer, with retries, and waits until `to` reports that it leads in a later term than in
    /// `before`. A successful response alone does not count as evidence.
    ///
    /// # Errors
    /// Fails if the transfer is not observed in time. It may still have happened.
    async fn confirm(&self, before: &Observations) -> Result<Evidence, HandoffError> {
        let term = term_of_leader(self.group, before);
        let began = self.clock.now();
        let (mut requests, mut refusals) = (0, Vec::new());
        let mut pending = JoinSet::new();
        while self.clock.now() < began.plus(TIMEOUT) {
            if requests < REQUESTS_MAX && self.clock.now() >= began.plus(RETRY_INTERVAL * requests) {
                requests += 1;
                self.send_request(&mut pending);
            }
            while let Some(answer) = pending.try_join_next() {
                match answer {
                    Ok(Ok(())) => {}
                    Ok(Err(refusal)) => refusals.push(refusal.to_string()),
                    Err(error) => refusals.push(error.to_string()),
                }
            }
            let status = self.poll(began).await;
            let at = self.clock.now();
            let leads = status.as_ref().and_then(|status| leader_term(self.group, status));
            if let Some(now) = leads.filter(|now| Some(*now) > term) {
                return Ok(Evidence {
                    at,
                    text: self.describe(now, term, requests),
                });
            }
            self.clock.sleep(POLL_INTERVAL).await;
        }
        refusals.dedup();
        Err(HandoffError {
            to: self.to.to_owned(),
            group: self.group.to_owned(),
            requests,
            refusals,
        })
    }

    /// Returns the status of the new leader, or `None` if it does not answer before the transfer times out.
    async fn poll(&self, began: Nanos) -> Option<NodeStatus> {
        tokio::select! {
            biased;
            status = self.system.observe(self.to) => status,
            () = self.clock.sleep_until(began.plus(TIMEOUT)) => None,
        }
    }

    fn send_request(&self, pending: &mut JoinSet<Result<(), SystemError>>) {
        let (system, clock) = (Arc::clone(self.system), self.clock);
        let (group, to) = (self.group.to_owned(), self.to.to_owned());
        pending.spawn(async move {
            tokio::select! {
                biased;
                answer = async { system.leadership()?.transfer_leader(&group, &to).await } => answer,
                () = clock.sleep(REQUEST_TIMEOUT) => Err(SystemError::TimedOut(REQUEST_TIMEOUT)),
            }
        });
    }

    fn describe(&self, now: u64, before: Option<u64>, requests: u32) -> String {
        let retries = if requests > 1 {
            format!(" ({requests} requests)")
        } else {
            String::new()
        };
        format!(
            "{} reports that it leads {} in term {now}, previously term {}{retries}",
            self.to,
            self.group,
            before.unwrap_or(0)
        )
    }
}

fn leader_term(group: &str, status: &NodeStatus) -> Option<u64> {
    let found = status
        .groups
        .iter()
        .find(|status| status.group == group && status.leader);
    found.map(|status| status.term)
}

fn term_of_leader(group: &str, confirm: &Observations) -> Option<u64> {
    leader_term(group, confirm.get(&leader_of(group, confirm)?)?)
}

#[cfg(test)]
mod tests {
    use std::{path::Path, sync::Mutex};

    use async_trait::async_trait;
    use firedrill_backend::{Backend, NodeSpec};
    use firedrill_core::{history::GroupStatus, target::Topology};
    use firedrill_system::{Leadership, Unsupported, WorkloadContext};
    use firedrill_workload::{LoadSpec, Workload};

    use super::*;

    /// The scripted response to a transfer request. The last entry of a script repeats.
    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Behaviour {
        /// Transfers leadership and responds.
        Transfers,
        /// Transfers leadership but never responds.
        TransfersWithoutReply,
        /// Acknowledges the request but does nothing.
        Ignores,
        /// Rejects the request.
        Rejects,
        /// Transfers leadership to a different node.
        TransfersElsewhere,
    }

    struct ScriptedSystem {
        topology: Topology,
        script: Vec<Behaviour>,
        requests: Mutex<usize>,
        leader: Mutex<(&'static str, u64)>,
        /// Whether the new leader answers status requests.
        answers: bool,
    }

    #[async_trait]
    impl System for ScriptedSystem {
        fn name(&self) -> &'static str {
            "main"
        }
        fn kind(&self) -> &'static str {
            "scripted"
        }
        fn topology(&self) -> &Topology {
            &self.topology
        }
        async fn layout(&mut self, _: &dyn Backend, _: &Path) -> Result<(), SystemError> {
            Ok(())
        }
        fn node_spec(&self, node: &str) -> Result<NodeSpec, SystemError> {
            Err(SystemError::Invalid(format!("no node {node}")))
        }
        async fn observe(&self, node: &str) -> Option<NodeStatus> {
            if !self.answers {
                return std::future::pending().await;
            }
            Some(status(node, *self.leader.lock().unwrap()))
        }
        fn workload(&self, _: &[LoadSpec], _: WorkloadContext) -> Result<Box<dyn Workload>, SystemError> {
            Err(SystemError::other("no clients"))
        }

        fn leadership(&self) -> Result<&dyn Leadership, Unsupported> {
            Ok(self)
        }
    }

    #[async_trait]
    impl Leadership for ScriptedSystem {
        async fn transfer_leader(&self, _: &str, to: &str) -> Result<(), SystemError> {
            let script = {
                let mut requests = self.requests.lock().unwrap();
                *requests += 1;
                *self.script.get(*requests - 1).or(self.script.last()).unwrap()
            };
            assert_eq!(to, "n1");
            let elect = |node| {
                let mut leader = self.leader.lock().unwrap();
                *leader = (node, leader.1 + 1);
            };
            match script {
                Behaviour::Transfers => elect("n1"),
                Behaviour::TransfersElsewhere => elect("n3"),
                Behaviour::Ignores => {}
                Behaviour::Rejects => return Err(SystemError::other("not the leader")),
                Behaviour::TransfersWithoutReply => {
                    elect("n1");
                    return std::future::pending().await;
                }
            }
            Ok(())
        }
    }

    fn status(node: &str, (leader, term): (&str, u64)) -> NodeStatus {
        NodeStatus {
            groups: vec![GroupStatus {
                group: "shard:0".to_owned(),
                leader: leader == node,
                term,
                ..GroupStatus::default()
            }],
            ..NodeStatus::default()
        }
    }

    /// Runs a transfer from n2, the leader in term 4. Returns the result, the end time and the number of requests.
    async fn run_transfer(script: &[Behaviour], answers: bool) -> (Result<Evidence, HandoffError>, Nanos, usize) {
        let scripted = Arc::new(ScriptedSystem {
            topology: Topology::default(),
            script: script.to_vec(),
            requests: Mutex::new(0),
            leader: Mutex::new(("n2", 4)),
            answers,
        });
        let before = Observations::from([("n2".to_owned(), status("n2", ("n2", 4)))]);
        let system: Arc<dyn System> = Arc::clone(&scripted) as _;
        let clock = RunClock::start_virtual();
        let handoff = LeaderHandoff {
            system: &system,
            clock,
            group: "shard:0",
            to: "n1",
        };
        let confirm = handoff.confirm(&before).await;
        let requests = *scripted.requests.lock().unwrap();
        (confirm, clock.now(), requests)
    }

    #[tokio::test(start_paused = true)]
    async fn new_leader_status_confirms_transfer() {
        let (confirm, _, requests) = run_transfer(&[Behaviour::Transfers], true).await;
        let confirm = confirm.expect("seen");
        assert_eq!(
            confirm.text,
            "n1 reports that it leads shard:0 in term 5, previously term 4"
        );
        assert!(confirm.at <= Nanos::from_millis(4), "{confirm:?}");
        assert_eq!(requests, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn unanswered_request_does_not_delay_confirmation() {
        let (confirm, at, _) = run_transfer(&[Behaviour::TransfersWithoutReply], true).await;
        assert!(confirm.is_ok(), "{confirm:?}");
        assert!(at <= Nanos::from_millis(4), "{at:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn rejected_or_ignored_request_is_retried() {
        for first in [Behaviour::Rejects, Behaviour::Ignores] {
            let (confirm, at, requests) = run_transfer(&[first, first, Behaviour::Transfers], true).await;
            let text = confirm.expect("seen").text;
            assert!(text.ends_with("previously term 4 (3 requests)"), "{text}");
            assert!(
                at >= Nanos::from_millis(4000) && at <= Nanos::from_millis(4010),
                "{at:?}"
            );
            assert_eq!(requests, 3);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn acknowledgement_alone_does_not_confirm_transfer() {
        let (confirm, at, requests) = run_transfer(&[Behaviour::Ignores], true).await;
        let reason = confirm.expect_err("the transfer never happens").to_string();
        assert!(
            reason.contains("n1 did not become leader of shard:0 within 10s (4 requests)"),
            "{reason}"
        );
        assert_eq!(requests, 4, "retries are bounded");
        assert!(
            at >= Nanos::from_millis(10_000) && at <= Nanos::from_millis(10_010),
            "{at:?}"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn transfer_to_wrong_node_fails() {
        let script = [Behaviour::TransfersElsewhere, Behaviour::Rejects];
        let reason = run_transfer(&script, true).await.0.expect_err("n3 leads").to_string();
        assert!(reason.ends_with("rejected: not the leader"), "{reason}");
    }

    #[tokio::test(start_paused = true)]
    async fn unresponsive_new_leader_times_out() {
        let (confirm, at, _) = run_transfer(&[Behaviour::Transfers], false).await;
        assert!(confirm.is_err());
        assert!(at <= Nanos::from_millis(10_010), "{at:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn unchanged_term_does_not_confirm_transfer() {
        let led: Arc<dyn System> = Arc::new(ScriptedSystem {
            topology: Topology::default(),
            script: vec![Behaviour::Ignores],
            requests: Mutex::new(0),
            leader: Mutex::new(("n1", 4)),
            answers: true,
        });
        let handoff = LeaderHandoff {
            system: &led,
            clock: RunClock::start_virtual(),
            group: "shard:0",
            to: "n1",
        };
        let before = Observations::from([("n1".to_owned(), status("n1", ("n1", 4)))]);
        assert!(handoff.confirm(&before).await.is_err());
    }
}
