//! Requests a leader transfer and confirms it from the new leader's status.

use std::{sync::Arc, time::Duration};

use firedrill_core::{
    history::NodeStatus,
    target::{Observations, leader_of},
};
use firedrill_system::SystemError;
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
        let at = self.clock.now();
        let observed = self.confirm_transfer(group, to, &before).await?;
        let ended = Evidence::nothing_to_undo(observed.at);
        Ok((Evidence { at, ..observed }, ended))
    }
    /// Requests the transfer, with retries, and waits until `to` reports that it leads in a later term than in
    /// `before`. A successful response alone does not count as evidence.
    ///
    /// # Errors
    /// Fails if the transfer is not observed in time. It may still have happened.
    async fn confirm_transfer(&self, group: &str, to: &str, before: &Observations) -> Result<Evidence, HandoffError> {
        let term = term_of_leader(group, before);
        let began = self.clock.now();
        let (mut requests, mut refusals) = (0, Vec::new());
        let mut pending = JoinSet::new();
        while self.clock.now() < began.plus(TIMEOUT) {
            if requests < REQUESTS_MAX && self.clock.now() >= began.plus(RETRY_INTERVAL * requests) {
                requests += 1;
                self.request_transfer(group, to, &mut pending);
            }
            while let Some(answer) = pending.try_join_next() {
                match answer {
                    Ok(Ok(())) => {}
                    Ok(Err(refusal)) => refusals.push(refusal.to_string()),
                    Err(error) => refusals.push(error.to_string()),
                }
            }
            let status = tokio::select! {
                biased;
                status = self.system.observe(to) => status,
                () = self.clock.sleep_until(began.plus(TIMEOUT)) => None,
            };
            let at = self.clock.now();
            let leads = status.as_ref().and_then(|status| leader_term(group, status));
            if let Some(now) = leads.filter(|now| Some(*now) > term) {
                let before = term.unwrap_or(0);
                let mut text = format!("{to} reports that it leads {group} in term {now}, previously term {before}");
                text.extend((requests > 1).then(|| format!(" ({requests} requests)")));
                return Ok(Evidence { at, text });
            }
            self.clock.sleep(POLL_INTERVAL).await;
        }
        refusals.dedup();
        Err(HandoffError {
            to: to.to_owned(),
            group: group.to_owned(),
            requests,
            refusals,
        })
    }

    fn request_transfer(&self, group: &str, to: &str, pending: &mut JoinSet<Result<(), SystemError>>) {
        let (system, clock) = (Arc::clone(&self.system), self.clock);
        let (group, to) = (group.to_owned(), to.to_owned());
        pending.spawn(async move {
            tokio::select! {
                biased;
                answer = async { system.leadership()?.transfer_leader(&group, &to).await } => answer,
                () = clock.sleep(REQUEST_TIMEOUT) => Err(SystemError::TimedOut(REQUEST_TIMEOUT)),
            }
        });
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
    use std::sync::Mutex;

    use async_trait::async_trait;
    use firedrill_system::Leadership;

    use super::*;
    use crate::testing::{FakeSystem, Rig, replica};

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
        script: Vec<Behaviour>,
        requests: Mutex<usize>,
        leader: Mutex<(&'static str, u64)>,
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

    /// Runs a transfer to n1 from `leader`, which leads in term 4. Returns the evidence text or the error, the end time
    /// in ms and the number of requests.
    async fn transfer(
        leader: &'static str,
        script: &[Behaviour],
        answers: bool,
    ) -> (Result<String, String>, u64, usize) {
        let scripted = Arc::new(ScriptedSystem {
            script: script.to_vec(),
            requests: Mutex::new(0),
            leader: Mutex::new((leader, 4)),
        });
        let state = Arc::clone(&scripted);
        let status = move |node: &str| {
            let (leader, term) = *state.leader.lock().unwrap();
            let mut status = replica("shard:0", leader == node);
            status.groups[0].term = term;
            status
        };
        let before = Observations::from([(leader.to_owned(), status(leader))]);
        let mut system = FakeSystem::new(&[], move |node| Some(status(node)));
        system.leadership = Some(Arc::clone(&scripted) as _);
        system.response_time = (!answers).then_some(Duration::from_secs(3600));
        let nodes = Rig::new(system).engine.shared.nodes.clone();
        let result = nodes.confirm_transfer("shard:0", "n1", &before).await;
        let result = result.map(|it| it.text).map_err(|error| error.to_string());
        (
            result,
            nodes.clock.now().0 / 1_000_000,
            *scripted.requests.lock().unwrap(),
        )
    }

    #[tokio::test(start_paused = true)]
    async fn status_of_the_new_leader_confirms_a_transfer_with_or_without_a_reply() {
        for behaviour in [Behaviour::Transfers, Behaviour::TransfersWithoutReply] {
            let (result, ms, requests) = transfer("n2", &[behaviour], true).await;
            let expected = "n1 reports that it leads shard:0 in term 5, previously term 4";
            assert_eq!((result.as_deref(), requests), (Ok(expected), 1));
            assert!(ms <= 4, "{ms}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn rejected_or_ignored_request_is_retried() {
        for first in [Behaviour::Rejects, Behaviour::Ignores] {
            let (result, ms, requests) = transfer("n2", &[first, first, Behaviour::Transfers], true).await;
            assert!(result.unwrap().ends_with("previously term 4 (3 requests)"));
            assert!((4000..=4010).contains(&ms) && requests == 3, "{ms} ms, {requests}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn transfer_fails_unless_the_target_reports_leading_in_a_later_term() {
        let late = "n1 did not become leader of shard:0 within 10s (4 requests)";
        let elsewhere = [Behaviour::TransfersElsewhere, Behaviour::Rejects];
        for (leader, script, answers, ending, sent) in [
            ("n2", &[Behaviour::Ignores][..], true, late, 4),
            ("n1", &[Behaviour::Ignores], true, late, 4),
            ("n2", &elsewhere, true, "rejected: not the leader", 4),
            ("n2", &[Behaviour::Transfers], false, "(1 requests)", 1),
        ] {
            let (result, ms, requests) = transfer(leader, script, answers).await;
            assert!(result.as_ref().is_err_and(|it| it.ends_with(ending)), "{result:?}");
            assert!(
                (10_000..=10_010).contains(&ms) && requests == sent,
                "{ms} ms, {requests}"
            );
        }
    }
}
