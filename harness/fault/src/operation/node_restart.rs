//! Restarts one node in a rollout.
//!
//! The node stops gracefully, starts on its target release, catches up and takes back its leaders, so that the new
//! release serves traffic before the next node restarts. A missing answer is never treated as a result. Before the
//! stop, the node and the leaders of its groups are polled until all have answered. After the start, those leaders'
//! commit indexes are the catch-up target.
//!
//! A node of an external system may report no status, and is then back once it is ready.

use std::time::Duration;

use firedrill_backend::{Direction, LinkRule, Plane};
use firedrill_core::{
    base::Nanos,
    history::{GroupStatus, NodeStatus},
    target::{Observations, leader_of},
};
use firedrill_system::SystemError;

use super::{
    context::POLL_INTERVAL,
    error::{OperationError, RolloutError, StatusError},
    rollout_controller::RolloutController,
    state::{NodeRestart, NodeRoles},
};
use crate::nodes::Nodes;

/// Timeout for determining a node's roles.
const ROLES_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for a restarted node to apply the entries that were committed when it became ready.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);

impl RolloutController {
    /// Stops and starts `node`, waits for it to catch up, and returns its leaders. The inner error is the reason why it
    /// did not recover.
    pub(super) async fn restart(
        &mut self,
        node: &str,
        until: Nanos,
    ) -> Result<Result<(), RolloutError>, OperationError> {
        let is_rollback = self.state.failure.is_some();
        let name = |phase: &str| {
            if is_rollback {
                format!("back {node}, {phase}")
            } else {
                format!("{phase} {node}")
            }
        };
        let roles = match self.initial_roles(node, until).await {
            Ok(roles) => roles,
            Err(reason) => return Ok(Err(reason)),
        };
        if self.state.restart.as_ref().is_none_or(|restart| restart.node != node) {
            self.state.roles.insert(node.to_owned(), roles.clone());
            self.state.restart = Some(NodeRestart {
                node: node.to_owned(),
                ended: false,
            });
            self.save().await?;
        }
        self.op.progress.send_modify(|progress| {
            progress.source = vec![node.to_owned()];
            progress.target = vec![node.to_owned()];
        });
        let mut version_before = None;
        if !self.state.restart.as_ref().is_some_and(|restart| restart.ended) {
            if self.op.nodes.system.topology().external.is_some() && !is_rollback {
                version_before = self.op.nodes.system.observe(node).await.map(|status| status.release);
            }
            self.enter(&name("stop"));
            if let Err(error) = self.op.stop(node).await {
                return Ok(Err(error.into()));
            }
            if let Some(restart) = &mut self.state.restart {
                restart.ended = true;
            }
            self.save().await?;
        }
        self.enter(&name("start"));
        let release = self.state.rollout.release(node, is_rollback).map(str::to_owned);
        if let Some(release) = &release
            && let Err(error) = self.op.nodes.set_release(node, release).await
        {
            return Ok(Err(RolloutError::SetRelease {
                node: node.to_owned(),
                release: release.clone(),
                source: error.into(),
            }));
        }
        if let Err(error) = self.op.start(node).await {
            return Ok(Err(error.into()));
        }
        if !self.op.nodes.reports_status(node) {
            return Ok(self.op.nodes.check_release(node, release.as_deref(), ""));
        }
        self.enter(&name("catch_up"));
        let deadline = self.op.clock.now().plus(CATCH_UP_TIMEOUT).min(until);
        match self
            .op
            .nodes
            .wait_for_catch_up(node, release.as_deref(), &roles.held, deadline)
            .await
        {
            Ok((previous_poll, reported)) => {
                self.op.previous_poll = Some(previous_poll);
                if let Some(release) = release.filter(|_| version_before.as_ref() == Some(&reported)) {
                    self.warn_same_version(&release, &reported);
                }
                self.state.reported.insert(node.to_owned(), reported);
            }
            Err(reason) => return Ok(Err(reason)),
        }
        if self.op.nodes.system.leadership().is_err() {
            return Ok(Ok(()));
        }
        self.enter(&name("lead"));
        let led = self.restore_leadership(node, &roles.led).await;
        // A health gate tests the node only if it serves traffic, so it must lead. A rollback has no gate.
        let gated = !is_rollback && self.state.rollout.gate.is_some();
        Ok(led.or_else(|reason| {
            if gated {
                return Err(reason);
            }
            // Other nodes keep leading these groups, and the history records the roles.
            tracing::warn!(node, "{reason}");
            Ok(())
        }))
    }

    fn warn_same_version(&self, release: &str, version: &str) {
        let releases = self.op.nodes.system.releases();
        let is_simulated = releases.is_ok_and(|it| it.resets_clients(release) == Some(true));
        if !version.is_empty() && !is_simulated {
            let text = format!("nodes report version {version} both before and after the change to release {release}");
            self.op.warn_unconfirmed(&text);
        }
    }

    /// Returns the roles of `node` before its first restart, polling until it and its groups' leaders have answered.
    async fn initial_roles(&self, node: &str, until: Nanos) -> Result<NodeRoles, RolloutError> {
        if let Some(roles) = self.state.roles.get(node) {
            return Ok(roles.clone());
        }
        if !self.op.nodes.reports_status(node) {
            return Ok(NodeRoles::default());
        }
        let deadline = self.op.clock.now().plus(ROLES_TIMEOUT).min(until);
        loop {
            let missing = match roles(node, &self.op.nodes.observe().await) {
                Ok(roles) => return Ok(roles),
                Err(missing) => missing,
            };
            if self.op.clock.now() >= deadline {
                return Err(RolloutError::UnknownRoles {
                    node: node.to_owned(),
                    source: missing,
                });
            }
            self.op.clock.sleep(POLL_INTERVAL).await;
        }
    }

    /// Transfers leadership of the groups in `led` back to `node`. One success is enough.
    ///
    /// # Errors
    /// Fails if `led` is not empty and every transfer fails.
    async fn restore_leadership(&self, node: &str, led: &[String]) -> Result<(), RolloutError> {
        let statuses = self.op.nodes.observe().await;
        let mut errors = Vec::new();
        for group in led {
            if leader_of(group, &statuses).as_deref() == Some(node) {
                continue;
            }
            if let Err(reason) = self.op.nodes.transfer(group, node).await {
                errors.push(reason.to_string());
            }
        }
        if led.is_empty() || errors.len() < led.len() {
            return Ok(());
        }
        Err(RolloutError::Leadership {
            node: node.to_owned(),
            failures: errors,
        })
    }
}

impl Nodes {
    /// Sets the release that `node` runs from its next start, and applies the defect that the release simulates.
    async fn set_release(&self, node: &str, release: &str) -> Result<(), SystemError> {
        let releases = self.system.releases()?;
        releases.set_release(node, release)?;
        if let Some(reset) = releases.resets_clients(release) {
            let rule = LinkRule {
                reset,
                ..LinkRule::default()
            };
            let links = self.backend.links()?.all().into_iter();
            let links = links.filter(|link| link.plane == Plane::Client && link.to == node);
            let rules: Vec<_> = links.map(|link| (link, Direction::Forward, rule)).collect();
            self.backend.links()?.set_rules(&rules).await?;
        }
        Ok(())
    }

    /// Returns whether `node` is expected to answer status requests.
    fn reports_status(&self, node: &str) -> bool {
        let topology = self.system.topology();
        topology.external.is_none() || topology.groups.values().any(|holders| holders.contains(node))
    }

    /// Fails if `node` was started on `release`, but what it `reported` does not fit.
    fn check_release(&self, node: &str, release: Option<&str>, reported: &str) -> Result<(), RolloutError> {
        let runs = |release| self.system.releases().is_ok_and(|it| it.is_release(release, reported));
        release.filter(|release| !runs(release)).map_or(Ok(()), |release| {
            Err(RolloutError::WrongRelease {
                node: node.to_owned(),
                expected: release.to_owned(),
                reported: reported.to_owned(),
            })
        })
    }

    /// Waits until `node` reports `release` and has applied the entries that its leaders had committed when it first
    /// answered. Returns the last time at which it was behind, and the release that it reports.
    pub(super) async fn wait_for_catch_up(
        &self,
        node: &str,
        release: Option<&str>,
        held: &[String],
        deadline: Nanos,
    ) -> Result<(Nanos, String), RolloutError> {
        let began = self.clock.now();
        let mut previous_poll = began;
        let mut goals: Option<Vec<u64>> = None;
        loop {
            let requested_at = self.clock.now();
            let statuses = self.observe().await;
            let own = statuses.get(node);
            if let Some(own) = own {
                self.check_release(node, release, &own.release)?;
            }
            let caught_up = own
                .ok_or_else(|| StatusError::NoAnswer(node.to_owned()))
                .and_then(|own| {
                    let commits = || held.iter().map(|group| commit_index(group, &statuses)).collect();
                    let known = goals.take().map_or_else(commits, Ok)?;
                    let Some(group) = first_lagging_group(own, held, goals.insert(known), &statuses) else {
                        return Ok(own.release.clone());
                    };
                    let (node, group) = (node.to_owned(), group.to_owned());
                    Err(StatusError::Behind { node, group })
                });
            let missing = match caught_up {
                Ok(reported) => return Ok((previous_poll, reported)),
                Err(missing) => missing,
            };
            if self.clock.now() >= deadline {
                let waited = self.clock.now().since(began);
                return Err(RolloutError::CatchUp {
                    node: node.to_owned(),
                    waited,
                    source: missing,
                });
            }
            previous_poll = requested_at;
            self.clock.sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns the roles of `node` according to `statuses`, or which status is missing.
fn roles(node: &str, statuses: &Observations) -> Result<NodeRoles, StatusError> {
    let own = statuses
        .get(node)
        .ok_or_else(|| StatusError::NoAnswer(node.to_owned()))?;
    let (mut led, mut held) = (Vec::new(), Vec::new());
    for group in own.groups.iter().map(|it| it.group.clone()) {
        let leader = leader_of(&group, statuses).ok_or_else(|| StatusError::NoLeader(group.to_owned()))?;
        if leader == node {
            led.push(group.clone());
        }
        held.push(group);
    }
    Ok(NodeRoles { led, held })
}

/// Returns the status of `group` as reported by its leader.
fn leader_status<'a>(group: &str, statuses: &'a Observations) -> Option<&'a GroupStatus> {
    let leader = statuses.get(&leader_of(group, statuses)?)?;
    leader.groups.iter().find(|it| it.group == group)
}

/// Returns the commit index of `group` as reported by its leader.
fn commit_index(group: &str, statuses: &Observations) -> Result<u64, StatusError> {
    let commit = leader_status(group, statuses).map(|status| status.commit);
    commit.ok_or_else(|| StatusError::NoLeader(group.to_owned()))
}

/// Returns the first group in `held` whose applied index is below its goal, or that is reported as not in sync.
fn first_lagging_group<'a>(
    own: &NodeStatus,
    held: &'a [String],
    goals: &[u64],
    statuses: &Observations,
) -> Option<&'a str> {
    let lags = |group: &str, goal: u64| {
        let own = own.groups.iter().find(|it| it.group == group);
        own.is_none_or(|own| own.applied < goal || own.in_sync == Some(false))
            || leader_status(group, statuses).is_some_and(|leader| leader.in_sync == Some(false))
    };
    let mut all = held.iter().zip(goals);
    all.find(|(group, goal)| lags(group, **goal))
        .map(|(group, _)| group.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_lags_while_it_or_its_leader_reports_that_it_is_not_in_sync() {
        let status = |leader, in_sync| NodeStatus {
            groups: vec![GroupStatus {
                leader,
                in_sync,
                ..GroupStatus::default()
            }],
            ..NodeStatus::default()
        };
        let lags = |own, of_leader| {
            let statuses = [("n1".to_owned(), status(true, of_leader))].into();
            first_lagging_group(&status(false, own), &[String::new()], &[0], &statuses).is_some()
        };
        assert!(!lags(None, None) && !lags(Some(true), Some(true)));
        assert!(lags(Some(false), None) && lags(None, Some(false)));
    }
}
