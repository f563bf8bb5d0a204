//! The plan of an operation: its work, timeout and expected outcome.

use std::time::Duration;

use firedrill_core::history::MigrationEnd;
use firedrill_system::Throttle;

use super::{
    checkpoint::Checkpoint,
    interrupt::{Interrupt, InterruptAction, KillTarget},
};
use crate::{prelude::*, procedure::ProcedureStep};

/// Default operation timeout.
const DEFAULT_TIMEOUT: HumanDuration = HumanDuration::from_secs(60);
/// Maximum operation timeout.
const TIMEOUT_MAX: HumanDuration = HumanDuration::from_secs(3600);

/// A resolved admin operation.
pub(super) struct OperationPlan {
    /// The work to do, as the state from which the first controller starts.
    pub(super) work: Checkpoint,
    /// Fault to inject mid-operation.
    pub(super) interrupt: Option<Interrupt>,
    pub(super) timeout: Duration,
    pub(super) expected_outcome: ExpectedOutcome,
}

/// The parameters that every admin operation has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CommonOptions<'a> {
    pub(crate) throttle: Option<Throttle>,
    pub(crate) interrupt: Option<&'a Interrupt>,
    pub(crate) expected_outcome: Option<ExpectedOutcome>,
    pub(crate) timeout: Option<HumanDuration>,
}

impl CommonOptions<'_> {
    /// Builds the fault that runs `work`. `targets` is for display. `groups` lists the affected groups; empty means the
    /// whole service.
    pub(crate) fn resolve(&self, work: Checkpoint, targets: Vec<NodeName>, groups: Vec<String>) -> ResolvedFault {
        let plan = OperationPlan {
            work,
            interrupt: self.interrupt.cloned(),
            timeout: timeout(self.timeout),
            expected_outcome: ExpectedOutcome::or_default(self.expected_outcome, self.interrupt),
        };
        ResolvedFault::new(
            plan,
            Footprint {
                groups,
                ..Footprint::of(targets)
            },
        )
    }

    /// Validates the timeout, and the interrupt against the operation's `phases`. `refusal` returns why the operation
    /// does not support an action at a trigger, which is a phase or a percentage.
    pub(crate) fn check(
        &self,
        phases: &[&str],
        refusal: impl FnOnce(InterruptAction, &str) -> Option<&'static str>,
    ) -> Result<(), SpecError> {
        SpecError::check_duration("timeout", self.timeout, TIMEOUT_MAX)?;
        let Some(interrupt) = self.interrupt else { return Ok(()) };
        interrupt.check(phases)?;
        refusal(interrupt.with, &interrupt.at.to_string()).map_or(Ok(()), SpecError::invalid)
    }

    /// Validates the options of a procedure with `phases`.
    pub(crate) fn check_procedure(&self, phases: &[&str]) -> Result<(), SpecError> {
        if self.throttle.is_some() {
            return SpecError::invalid("a system of kind command copies data at its own rate; remove `throttle`");
        }
        self.check(phases, |action, _| match action {
            InterruptAction::Kill(KillTarget::Source | KillTarget::Target) | InterruptAction::Partition(_) => None,
            InterruptAction::Kill(_) | InterruptAction::Abort => Some(
                "an operator's commands cannot be aborted or resumed; interrupt with `kill: source`, `kill: target` or \
                 `partition: source_from_target`",
            ),
        })
    }

    /// Builds the fault that runs `step` on each of `nodes`.
    pub(crate) fn resolve_on_each(self, nodes: &[NodeName], step: &ProcedureStep) -> ResolvedFault {
        self.resolve_procedure(nodes.iter().map(|node| (node.clone(), step.clone())).collect())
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
        options.resolve(Checkpoint::Procedure { steps }, targets, Vec::new())
    }

    /// Builds the fault that runs `step`, which concerns all nodes.
    pub(crate) fn resolve_on_all(self, step: &ProcedureStep, context: &ResolveContext<'_>) -> ResolvedFault {
        let mut fault = self.resolve_on_each(&[NodeName::new()], step);
        fault.footprint.targets = context.all_nodes();
        fault.affecting(context.all_nodes())
    }
}

/// Defines a step's struct with its own fields followed by the common ones, and a `common` method that returns the
/// latter. The doc comment before `interrupt` documents that field.
///
/// `#[serde(flatten)]` is not an option: it does not work with `deny_unknown_fields`.
macro_rules! operation_step {
    (
        $(#[$meta:meta])*
        pub struct $name:ident { $($fields:tt)* }
        $(#[$interrupt:meta])*
        interrupt $(, $throttle:ident)?
    ) => {
        $(#[$meta])*
        #[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize, schemars::JsonSchema)]
        #[serde(deny_unknown_fields)]
        pub struct $name {
            $($fields)*
            $(#[$interrupt])*
            pub interrupt: Option<$crate::operation::Interrupt>,
            /// Accepted outcome. Defaults to `completed`. With an interrupt, defaults to `aborted` for `with: abort` and to
            /// `any` otherwise, except for the membership changes and switchovers of a system of kind command.
            pub expect_outcome: Option<$crate::operation::ExpectedOutcome>,
            /// Timeout for the operation. Defaults to 60s.
            pub timeout: Option<firedrill_core::base::HumanDuration>,
        }

        impl $name {
            fn common(&self) -> $crate::operation::CommonOptions<'_> {
                $crate::operation::CommonOptions {
                    throttle: None$(.or(self.$throttle))?,
                    interrupt: self.interrupt.as_ref(),
                    expected_outcome: self.expect_outcome,
                    timeout: self.timeout,
                }
            }
        }
    };
}
pub(crate) use operation_step;

/// The accepted outcome of an operation. Any other outcome makes the run inconclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ExpectedOutcome {
    /// The operation completed.
    Completed,
    /// The operation was aborted and rolled back.
    Aborted,
    /// The operation stopped partway.
    Stopped,
    /// Completed or aborted, with nothing left partway.
    CompletedOrAborted,
    /// Completed, aborted or stopped: any outcome that leaves the source or the target serving.
    Any,
}

impl ExpectedOutcome {
    /// Returns `configured` if set. Otherwise returns `Completed` without an interrupt, `Aborted` for an abort, and
    /// `Any` for other interrupts.
    #[must_use]
    pub fn or_default(configured: Option<Self>, interrupt: Option<&Interrupt>) -> Self {
        match (configured, interrupt.map(|it| it.with)) {
            (Some(expected_outcome), _) => expected_outcome,
            (None, Some(InterruptAction::Abort)) => Self::Aborted,
            (None, Some(_)) => Self::Any,
            (None, None) => Self::Completed,
        }
    }

    /// Returns whether `outcome` is accepted.
    #[must_use]
    pub fn allows(self, outcome: MigrationEnd) -> bool {
        match self {
            Self::Completed => outcome == MigrationEnd::Completed,
            Self::Aborted => outcome == MigrationEnd::Aborted,
            Self::Stopped => outcome == MigrationEnd::Stopped,
            Self::CompletedOrAborted => matches!(outcome, MigrationEnd::Completed | MigrationEnd::Aborted),
            Self::Any => outcome != MigrationEnd::Unknown,
        }
    }

    /// Returns the name used in scenario files.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Completed => "completed",
            Self::Aborted => "aborted",
            Self::Stopped => "stopped",
            Self::CompletedOrAborted => "completed_or_aborted",
            Self::Any => "any",
        }
    }
}

/// Returns the configured timeout, or the default.
pub(crate) fn timeout(configured: Option<HumanDuration>) -> Duration {
    configured.unwrap_or(DEFAULT_TIMEOUT).get()
}
