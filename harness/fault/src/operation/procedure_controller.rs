//! The controller for procedures, in which the harness acts as the operator of an external system.
//!
//! A command's exit status only shows that it was accepted. Wherever nodes report their status, the result is confirmed
//! from that.

use firedrill_core::{
    history::{MEMBERS_GAUGE, MigrationChange, MigrationEnd, ProgressCounts},
    target::{NodeName, Observations, busiest_leader, leader_of},
};
use firedrill_system::{Hook, HookCall, Operator};

use super::{
    context::{Operation, OperationOutcome},
    error::ProcedureError,
};
use crate::procedure::ProcedureStep;

/// Drives one procedure.
pub(super) struct ProcedureController {
    pub(super) op: Operation,
    pub(super) done: ProgressCounts,
}

impl ProcedureController {
    /// Runs the steps until one fails, which stops the operation.
    pub(super) async fn run(mut self, steps: Vec<(NodeName, ProcedureStep)>) -> OperationOutcome {
        self.done.items_total = steps.len() as u64;
        let (mut end, mut evidence) = (MigrationEnd::Completed, Vec::new());
        let was_erased = |node: &NodeName| {
            steps
                .iter()
                .any(|it| it.0 == *node && matches!(it.1, ProcedureStep::Discard))
        };
        for (node, step) in &steps {
            self.op.progress.send_modify(|it| it.target = vec![node.clone()]);
            let result = match step {
                ProcedureStep::Exec(command) => self.exec(node, command).await,
                ProcedureStep::Join if was_erased(node) => self.rejoin(node).await,
                ProcedureStep::Join => self.join(node).await,
                ProcedureStep::Leave => self.leave(node).await,
                ProcedureStep::Discard => self.discard(node).await,
                ProcedureStep::Switchover(group) => self.switch_over(node, group).await,
                ProcedureStep::Pod(step) => self.change_pods(node, step).await,
            };
            match result {
                Ok(text) => evidence.push(text),
                Err(error) => {
                    end = MigrationEnd::Stopped;
                    evidence.push(error.to_string());
                    break;
                }
            }
            self.done.items = self.done.items_total.min(self.done.items + 1);
        }
        self.op.outcome(end, self.done, evidence.join("; "))
    }

    async fn exec(&mut self, node: &str, command: &[String]) -> Result<String, ProcedureError> {
        let leader = busiest_leader(&self.op.nodes.system.current_topology(), &self.op.nodes.observe().await);
        self.hook(Hook::Exec(command), node, node, leader.as_deref()).await?;
        Ok(format!("the command exited with 0 on {node}"))
    }

    async fn join(&mut self, node: &str) -> Result<String, ProcedureError> {
        let (leader, _) = self.find_members(node).await?;
        let printed = self.hook(Hook::AddMember, &leader, node, Some(&leader)).await?;
        self.record_membership(node, true);
        self.operator()?.join(node, &leader, &printed)?;
        self.hook(Hook::Init, node, node, Some(&leader)).await?;
        self.enter("start", node);
        let started = self.op.start(node).await?;
        self.hook(Hook::AfterJoin, node, node, Some(&leader)).await?;
        let groups = self.op.nodes.system.topology().groups.iter();
        let held: Vec<String> = groups.filter(|it| it.1.contains(node)).map(|it| it.0.clone()).collect();
        if held.is_empty() {
            return Ok(started.text);
        }
        self.enter("catch_up", node);
        let (previous_poll, _) = self
            .op
            .nodes
            .wait_for_catch_up(node, None, &held, self.op.deadline)
            .await?;
        self.op.previous_poll = Some(previous_poll);
        Ok(format!("{} and reports that it has caught up", started.text))
    }

    /// Adds a node that was erased. If it keeps its data somewhere else, it has only been restarted.
    async fn rejoin(&mut self, node: &str) -> Result<String, ProcedureError> {
        let joined = self.join(node).await?;
        let spec = self.op.nodes.system.node_spec(node)?;
        match self.op.nodes.backend.commands()?.file_written_outside(&spec) {
            Some(file) => Err(ProcedureError::NotErased {
                node: node.to_owned(),
                file,
            }),
            None => Ok(joined),
        }
    }

    async fn leave(&mut self, node: &str) -> Result<String, ProcedureError> {
        let (leader, other) = self.find_members(node).await?;
        self.record_membership(node, false);
        let removed = self.remove_member(node, &other, &leader).await;
        // After an error it may still be a member, so the checks must still apply to it.
        let removed = removed.inspect_err(|_| self.record_membership(node, true))?;
        self.operator()?.leave(node)?;
        self.enter("stop", node);
        let stopped = self.op.stop(node).await;
        // A removed node may exit by itself just before the signal.
        if self.op.nodes.backend.running().contains(node) {
            stopped?;
        }
        Ok(format!("{node} has exited, and {removed}"))
    }

    async fn discard(&mut self, node: &str) -> Result<String, ProcedureError> {
        self.enter("stop", node);
        self.op.kill_all(&[node.to_owned()]).await?;
        self.record_membership(node, false);
        self.operator()?.leave(node)?;
        self.enter("erase", node);
        self.op
            .nodes
            .backend
            .commands()?
            .erase(&self.op.nodes.system.node_spec(node)?)
            .await?;
        let (leader, other) = self.find_members(node).await?;
        let removed = self.remove_member(node, &other, &leader).await?;
        Ok(format!("{node} was killed and erased, and {removed}"))
    }

    /// Runs `remove_member`, and waits until the leader counts only the other members. Returns the evidence.
    async fn remove_member(&mut self, node: &str, on: &str, leader: &str) -> Result<String, ProcedureError> {
        self.hook(Hook::RemoveMember, on, node, Some(leader)).await?;
        let topology = self.op.nodes.system.current_topology();
        let others = topology.nodes.iter().filter(|it| it.name != node).count();
        let others = f64::from(u32::try_from(others).unwrap_or(u32::MAX));
        let mut members = None;
        if !topology.groups.is_empty() {
            let reported = |statuses: &Observations| {
                let leader = statuses.get(&busiest_leader(&topology, statuses)?)?;
                let members = leader.gauges.get(MEMBERS_GAUGE).copied();
                members.is_none_or(|members| members <= others).then_some(members)
            };
            let still_member = || ProcedureError::StillMember(node.to_owned());
            members = self.op.poll(|it| reported(it).ok_or_else(still_member)).await?;
        }
        let Some(members) = members else {
            let text = format!("the removal of {node} is unconfirmed, because the system does not report its members");
            self.op.warn_unconfirmed(&text);
            return Ok(text);
        };
        Ok(format!("the leader reports {members} members"))
    }

    async fn switch_over(&mut self, to: &str, group: &str) -> Result<String, ProcedureError> {
        let from = leader_of(group, &self.op.nodes.observe().await).filter(|from| from != to);
        let from = from.ok_or_else(|| ProcedureError::NoFollower(to.to_owned()))?;
        self.op.progress.send_modify(|it| it.source = vec![from.clone()]);
        self.hook(Hook::Switchover, &from, to, Some(&from)).await?;
        self.enter("lead", to);
        let switched = self.op.poll(|statuses| match is_sole_leader(to, group, statuses) {
            true => Ok(()),
            false => Err(leaders(group, statuses).map(|(node, _)| node.clone()).collect()),
        });
        let node = to.to_owned();
        switched
            .await
            .map_err(|claims| ProcedureError::NotLeader { node, claims })?;
        Ok(format!("{to} reports that it leads {group} in place of {from}"))
    }

    /// Waits for a leader, if the system reports one. Returns it, or else the first running member, and a member other
    /// than `subject` on which to run commands.
    async fn find_members(&mut self, subject: &str) -> Result<(NodeName, NodeName), ProcedureError> {
        let (topology, running) = (self.op.nodes.system.current_topology(), self.op.nodes.backend.running());
        let mut members = topology.nodes.iter().map(|node| &node.name);
        let other = members.find(|name| *name != subject && running.contains(*name));
        let other = other.ok_or(ProcedureError::NoMember)?.clone();
        let leader = if topology.groups.is_empty() {
            other.clone()
        } else {
            let leader = self.op.poll(|it| busiest_leader(&topology, it).ok_or(())).await;
            self.op.previous_poll = None;
            leader.map_err(|()| ProcedureError::NoLeader)?
        };
        let other = if leader == subject { other } else { leader.clone() };
        self.op.progress.send_modify(|it| it.source = vec![other.clone()]);
        Ok((leader, other))
    }

    /// Runs `hook` as a phase, if it has a command, and returns its output.
    async fn hook(
        &mut self,
        hook: Hook<'_>,
        on: &str,
        target: &str,
        leader: Option<&str>,
    ) -> Result<String, ProcedureError> {
        if self.operator()?.command(hook, on).is_empty() {
            return Ok(String::new());
        }
        self.enter(hook.name(), target);
        let call = HookCall {
            hook,
            on,
            target: Some(target),
            leader,
            timeout: self.op.deadline.since(self.op.clock.now()),
        };
        Ok(self.operator()?.run(self.op.nodes.backend.as_ref(), call).await?)
    }

    fn operator(&self) -> Result<&dyn Operator, ProcedureError> {
        Ok(self.op.nodes.system.operator()?)
    }

    pub(super) fn record_membership(&self, node: &str, member: bool) {
        let node = node.to_owned();
        self.op.record_now(MigrationChange::Membership { node, member });
    }

    pub(super) fn enter(&mut self, phase: &str, node: &str) {
        let (at, phase) = (self.op.clock.now(), format!("{phase} {node}"));
        self.op.mark_began((at, format!("began with `{phase}`")).into());
        self.op.enter_now(&phase, self.done);
    }
}

/// Returns the nodes that report leading `group`, with their terms. An inferred term is 0, because nothing stops the
/// earlier leader of such a system from accepting writes.
fn leaders<'a>(group: &'a str, statuses: &'a Observations) -> impl Iterator<Item = (&'a NodeName, u64)> {
    statuses.iter().filter_map(move |(node, status)| {
        let led = status.groups.iter().find(|it| it.group == group && it.leader)?;
        Some((node, if led.term_inferred { 0 } else { led.term }))
    })
}

/// Returns whether `node` reports leading `group`, and any other such report is of an earlier term.
fn is_sole_leader(node: &str, group: &str, statuses: &Observations) -> bool {
    let own = leaders(group, statuses).find(|(leader, _)| *leader == node);
    own.is_some_and(|(_, own)| leaders(group, statuses).all(|(other, term)| other == node || term < own))
}

#[cfg(test)]
mod tests {
    use firedrill_core::history::{GroupStatus, NodeStatus};

    use super::*;

    #[test]
    fn two_primaries_without_terms_are_not_a_switchover() {
        let switched = |claims: &[(&str, u64)], term_inferred| {
            let status = |term| NodeStatus {
                groups: vec![GroupStatus {
                    leader: true,
                    term,
                    term_inferred,
                    ..GroupStatus::default()
                }],
                ..NodeStatus::default()
            };
            let statuses = claims.iter().map(|(node, term)| ((*node).to_owned(), status(*term)));
            is_sole_leader("n1", "", &statuses.collect())
        };
        assert!(switched(&[("n1", 2)], true));
        assert!(switched(&[("n1", 3), ("n2", 2)], false));
        assert!(!switched(&[("n1", 3), ("n2", 2)], true));
        assert!(!switched(&[("n2", 2)], false));
    }
}
