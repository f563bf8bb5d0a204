//! Applies and undoes each [`Action`] on nodes, links and clients.

use std::sync::Arc;

use firedrill_backend::{BackendError, NodeSignal};
use firedrill_core::{
    base::{Nanos, lock},
    target::NodeName,
};
use firedrill_workload::{WorkloadControl, WorkloadError};

use super::{
    Shared,
    active::{ActiveFault, Stage},
};
use crate::{
    evidence::Evidence,
    injector::InjectorContext,
    network::error::LinkError,
    process::nodes::HealError,
    resolve::{Action, LinkRules},
};

/// The result of applying an action.
pub(super) enum InjectionOutcome {
    Active(Evidence),
    /// The action took effect and has already ended, such as a restart or a leader transfer.
    Finished {
        began: Evidence,
        ended: Evidence,
    },
    Unverified(String),
    /// The action was not attempted, so it must not be undone.
    Rejected(String),
}

/// A client fault was applied to a system without a workload.
#[derive(Debug, thiserror::Error)]
#[error("there are no clients to apply the fault to")]
pub(super) struct NoClients;

fn unverified(error: impl std::fmt::Display) -> InjectionOutcome {
    InjectionOutcome::Unverified(error.to_string())
}

impl Shared {
    pub(super) async fn apply(&self, fault: &ActiveFault) -> InjectionOutcome {
        match &fault.resolved.action {
            Action::Kill(nodes) => self
                .nodes
                .signal(nodes, NodeSignal::Kill)
                .await
                .map_or_else(unverified, InjectionOutcome::Active),
            Action::PowerLoss(nodes) => self
                .nodes
                .signal(nodes, NodeSignal::PowerLoss)
                .await
                .inspect(|evidence| self.record_power_loss(fault, nodes, evidence.at))
                .map_or_else(unverified, InjectionOutcome::Active),
            Action::Stop(nodes) => self
                .nodes
                .signal(nodes, NodeSignal::Term)
                .await
                .map_or_else(unverified, InjectionOutcome::Active),
            Action::StopAll(start) => {
                let running = self.nodes.backend.running();
                let processes = start.processes().into_iter();
                let running: Vec<_> = processes.filter(|name| running.contains(name)).collect();
                self.nodes
                    .signal(&running, NodeSignal::Term)
                    .await
                    .map_or_else(unverified, InjectionOutcome::Active)
            }
            Action::Freeze(nodes) => {
                lock(&self.frozen).hold(&fault.id, nodes);
                self.nodes
                    .signal(nodes, NodeSignal::Stop)
                    .await
                    .map_or_else(unverified, InjectionOutcome::Active)
            }
            Action::Limit { nodes, limits } => {
                lock(&self.limited).hold(&fault.id, nodes, *limits);
                let at = self.clock.now();
                let limited = self.limit(nodes).await;
                limited.map_or_else(unverified, |evidence| {
                    InjectionOutcome::Active(Evidence { at, ..evidence })
                })
            }
            Action::CrashLoop { nodes, up, down } => self
                .start_crash_loop(fault, nodes, *up, *down)
                .await
                .map_or_else(unverified, InjectionOutcome::Active),
            Action::Disk(nodes, disk_fault) => self
                .impair_disks(fault, nodes, disk_fault)
                .map_or_else(unverified, InjectionOutcome::Active),
            Action::ClockSkew(nodes, offset) => self
                .skew_clocks(fault, nodes, *offset)
                .await
                .map_or_else(unverified, InjectionOutcome::Active),
            Action::ClockJump(nodes, offset) => match self.step_clocks(fault, nodes, *offset).await {
                Ok(began) => InjectionOutcome::Finished {
                    ended: self.nodes.nothing_to_undo(began.at),
                    began,
                },
                Err(error) => unverified(error),
            },
            Action::Restart(nodes) => match self.nodes.signal(nodes, NodeSignal::Term).await {
                Err(error) => unverified(error),
                Ok(began) => match self.nodes.start(nodes).await {
                    Ok(ended) => InjectionOutcome::Finished { began, ended },
                    Err(error) => InjectionOutcome::Unverified(format!("{}; then: {error}", began.text)),
                },
            },
            Action::LinkRules(rules) => match self.apply_rules(&fault.id, rules, fault.expires).await {
                Ok(evidence) => InjectionOutcome::Active(evidence),
                Err(error) => unverified(error),
            },
            Action::LimitConnections { rules, max } => match self
                .network
                .limit_connections(&fault.id, rules, *max, fault.expires)
                .await
            {
                Ok(evidence) => InjectionOutcome::Active(evidence),
                Err(error) => unverified(error),
            },
            Action::TransferLeader { group, to } => match self.nodes.transfer(group, to).await {
                Ok((began, ended)) => InjectionOutcome::Finished { began, ended },
                Err(error) => unverified(error),
            },
            Action::Wipe { node, refused } => match self.nodes.wipe(node, *refused).await {
                Ok((began, ended)) => InjectionOutcome::Finished { began, ended },
                Err(error) => unverified(error),
            },
            Action::Load { factor, ramp } => match self.control() {
                Ok(control) => {
                    let evidence = if ramp.is_zero() {
                        control.hold(&fault.id, *factor, self.clock).await
                    } else {
                        control.ramp(&fault.id, *factor, *ramp, self.clock).await
                    };
                    into_evidence(evidence).map_or_else(unverified, InjectionOutcome::Active)
                }
                Err(error) => unverified(error),
            },
            Action::Disconnect { share, reconnect } => match self.control() {
                Ok(control) => into_evidence(
                    control
                        .disconnect()
                        .hold(&fault.id, *share, *reconnect, self.clock)
                        .await,
                )
                .map_or_else(unverified, InjectionOutcome::Active),
                Err(error) => unverified(error),
            },
            Action::Custom(_) if self.overlaps_same_kind(fault) => InjectionOutcome::Rejected(format!(
                "another `{}` is still active on the same target; heal it before this one starts",
                fault.kind
            )),
            Action::Custom(action) => match action.run(self.injector_context(), true).await {
                Ok(evidence) if action.heals => InjectionOutcome::Active(evidence),
                Ok(began) => InjectionOutcome::Finished {
                    ended: self.nodes.nothing_to_undo(self.clock.now()),
                    began,
                },
                Err(error) => InjectionOutcome::Unverified(error.to_string()),
            },
            Action::PauseClients { share } => match self.control() {
                Ok(control) => into_evidence(control.pause().hold(&fault.id, *share, self.clock).await)
                    .map_or_else(unverified, InjectionOutcome::Active),
                Err(error) => unverified(error),
            },
            Action::RestartClients { share } => match self.control() {
                Ok(control) => match into_evidence(control.restart(*share, self.clock).await) {
                    Ok(began) => InjectionOutcome::Finished {
                        ended: self.nodes.nothing_to_undo(began.at),
                        began,
                    },
                    Err(error) => unverified(error),
                },
                Err(error) => unverified(error),
            },
            // `fire` handles these separately.
            Action::Flap { .. } => InjectionOutcome::Unverified("a flap must be applied burst by burst".to_owned()),
            Action::UntilRepaired { .. } => {
                InjectionOutcome::Unverified("`until_repaired` must be applied by its repair loop".to_owned())
            }
            Action::Operation(_) => {
                InjectionOutcome::Unverified("an admin operation must be applied by its runner".to_owned())
            }
        }
    }

    pub(super) async fn apply_rules(&self, id: &str, rules: &LinkRules, expires: Nanos) -> Result<Evidence, LinkError> {
        let since = self.network.apply(id, rules, expires).await?;
        self.network.verify(rules, since).await
    }

    pub(super) async fn undo(&self, fault: &ActiveFault) -> Result<Evidence, HealError> {
        match &fault.resolved.action {
            Action::Kill(nodes) | Action::PowerLoss(nodes) | Action::Stop(nodes) | Action::Restart(nodes) => {
                self.nodes.start(nodes).await
            }
            Action::StopAll(start) => self.nodes.start_in_order(start).await,
            Action::Freeze(nodes) => {
                let (free, held) = lock(&self.frozen).release(&fault.id, nodes);
                let mut evidence = self.nodes.resume(&free).await.map_err(HealError::dirty)?;
                if evidence.text.contains(firedrill_backend::RESUMED_EARLY) {
                    self.record_inconclusive(fault, "ended early: something else resumed a process of its target");
                }
                if !held.is_empty() {
                    evidence.text = format!("{}; {} still frozen by another fault", evidence.text, held.join(", "));
                }
                Ok(evidence)
            }
            Action::Limit { nodes, limits } => {
                lock(&self.limited).release(&fault.id, nodes);
                let mut parts = vec![self.limit(nodes).await.map_err(HealError::dirty)?];
                if limits.memory_bytes.is_some() {
                    parts.extend(self.restart_exited(nodes).await?);
                }
                Ok(Evidence::combine(parts, self.clock.now()))
            }
            Action::CrashLoop { nodes, .. } => self.end_crash_loop(fault, nodes).await,
            Action::Disk(nodes, disk_fault) => self.repair_disks(fault, nodes, disk_fault).await,
            Action::ClockSkew(nodes, _) => self.correct_clocks(fault, nodes).await.map_err(HealError::dirty),
            Action::LinkRules(rules) | Action::Flap { rules, .. } | Action::UntilRepaired { rules, .. } => {
                self.network.lift(&fault.id, rules).await.map_err(HealError::dirty)
            }
            Action::LimitConnections { rules, max } => {
                let lifted = self.network.unlimit_connections(&fault.id, rules, *max).await;
                lifted.map_err(HealError::dirty)
            }
            // If the workload has already ended, there is no rate to restore or verify.
            Action::Load { .. } => {
                let control = self.control().map_err(HealError::dirty)?;
                let evidence = into_evidence(control.release(&fault.id, self.clock).await);
                Ok(evidence.unwrap_or_else(|_| self.nodes.nothing_to_undo(self.clock.now())))
            }
            Action::Custom(action) if action.heals => {
                let healed = action.run(self.injector_context(), false).await;
                healed.map_err(HealError::dirty)
            }
            Action::PauseClients { .. } => {
                let control = self.control().map_err(HealError::dirty)?;
                let (at, text) = control.pause().release(&fault.id, self.clock).await;
                Ok(Evidence { at, text })
            }
            Action::Disconnect { .. } => {
                let control = self.control().map_err(HealError::dirty)?;
                let (at, text) = control.disconnect().release(&fault.id, self.clock).await;
                Ok(Evidence { at, text })
            }
            Action::TransferLeader { .. }
            | Action::ClockJump(..)
            | Action::RestartClients { .. }
            | Action::Wipe { .. }
            | Action::Custom(_)
            | Action::Operation(_) => Ok(self.nodes.nothing_to_undo(self.clock.now())),
        }
    }

    /// Sets the limits of each node to the lowest of all active faults.
    async fn limit(&self, nodes: &[NodeName]) -> Result<Evidence, BackendError> {
        let mut evidence = Vec::new();
        for node in nodes {
            let limits = lock(&self.limited).effective(node);
            evidence.push(Evidence::from(self.nodes.backend.limit(node, limits).await?));
        }
        Ok(Evidence::combine(evidence, self.clock.now()))
    }

    fn overlaps_same_kind(&self, fault: &ActiveFault) -> bool {
        self.active().values().any(|other| {
            // A locked stage means that the fault is being applied or undone.
            (other.id != fault.id && other.kind == fault.kind)
                && other.stage.try_lock().map_or(true, |stage| *stage == Stage::Applied)
                && other
                    .resolved
                    .targets
                    .iter()
                    .any(|it| fault.resolved.targets.contains(it))
        })
    }

    fn injector_context(&self) -> InjectorContext<'_> {
        InjectorContext {
            system: self.nodes.system.as_ref(),
            backend: self.nodes.backend.as_ref(),
            clock: self.clock,
        }
    }

    pub(super) fn control(&self) -> Result<&Arc<WorkloadControl>, NoClients> {
        self.control.get().ok_or(NoClients)
    }
}

fn into_evidence(evidence: Result<(Nanos, String), WorkloadError>) -> Result<Evidence, WorkloadError> {
    evidence.map(|(at, text)| Evidence { at, text })
}
