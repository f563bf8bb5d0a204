//! Procedures: the admin operations of an external system, as sequences of steps that the harness runs.

use firedrill_core::target::NodeName;
use serde::{Deserialize, Serialize};

use super::{
    interrupt::{InterruptAction, KillTarget},
    plan::{CommonOptions, ExpectedOutcome, OperationKind, check_timeout},
    pod_steps::PodStep,
};
use crate::{
    resolve::{ResolveContext, ResolvedFault},
    spec_error::SpecError,
};

/// The phases of adding a node. Recorded names are followed by the node.
pub(crate) const JOIN_PHASES: &[&str] = &["add_member", "init", "start", "after_join", "catch_up"];
/// The phases of removing a node.
pub(crate) const LEAVE_PHASES: &[&str] = &["remove_member", "stop"];
/// The phases of a switchover.
pub(crate) const SWITCHOVER_PHASES: &[&str] = &["switchover", "lead"];

/// One step of a procedure, on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProcedureStep {
    /// Runs this command.
    Exec(Vec<String>),
    /// Announces the node, starts it and waits until it has caught up.
    Join,
    /// Removes the running node from the membership, and stops it.
    Leave,
    /// Kills the node, removes it from the membership and erases its data.
    Discard,
    /// Makes the node the leader of this group.
    Switchover(String),
    /// Has Kubernetes change the node's pod, or the whole workload.
    Pod(PodStep),
}

impl CommonOptions<'_> {
    /// Validates the options of a procedure with `phases`.
    pub(crate) fn check_procedure(&self, phases: &[&str]) -> Result<(), SpecError> {
        check_timeout(self.timeout)?;
        let Some(interrupt) = self.interrupt else { return Ok(()) };
        match interrupt.with {
            InterruptAction::Kill(KillTarget::Source | KillTarget::Target) | InterruptAction::Partition(_) => {
                interrupt.check(phases)
            }
            InterruptAction::Kill(_) | InterruptAction::Abort => Err(SpecError::Invalid(
                "an operator's commands cannot be aborted or resumed; interrupt with `kill: source`, `kill: target` or \
                 `partition: source_from_target`"
                    .to_owned(),
            )),
        }
    }

    /// Builds the fault that runs `steps` in order.
    pub(crate) fn resolve_procedure(self, steps: Vec<(NodeName, ProcedureStep)>) -> ResolvedFault {
        let mut targets: Vec<NodeName> = steps.iter().map(|(node, _)| node.clone()).collect();
        targets.dedup();
        // An interrupt must not excuse a command that would have failed anyway.
        let expected_outcome = self.expected_outcome.or(Some(ExpectedOutcome::Completed));
        let options = Self {
            expected_outcome,
            ..self
        };
        options.resolve(OperationKind::Procedure(steps), targets, Vec::new())
    }

    /// Builds the fault that runs `step`, which concerns all nodes.
    pub(crate) fn resolve_on_all(self, step: PodStep, context: &ResolveContext<'_>) -> ResolvedFault {
        ResolvedFault {
            targets: context.all_nodes(),
            affected: context.all_nodes(),
            ..self.resolve_procedure(vec![(NodeName::new(), ProcedureStep::Pod(step))])
        }
    }
}
