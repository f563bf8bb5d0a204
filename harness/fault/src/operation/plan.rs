//! The plan of an operation: its work, timeout and expected outcome.

use std::time::Duration;

use firedrill_core::{base::HumanDuration, history::MigrationEnd, target::NodeName};
use firedrill_system::AdminOperation;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    interrupt::{Interrupt, InterruptAction},
    procedure::ProcedureStep,
    rollout::Rollout,
};
use crate::{
    resolve::{Action, ResolvedFault},
    spec_error::SpecError,
};

/// Default operation timeout.
const DEFAULT_TIMEOUT: HumanDuration = HumanDuration::from_secs(60);
/// Maximum operation timeout.
const TIMEOUT_MAX: HumanDuration = HumanDuration::from_secs(3600);

/// A resolved admin operation.
#[derive(Clone, Debug, PartialEq)]
pub struct OperationPlan {
    /// The work to do.
    pub work: OperationKind,
    /// Fault to inject mid-operation.
    pub interrupt: Option<Interrupt>,
    /// Maximum duration of the operation.
    pub timeout: Duration,
    /// The accepted outcome.
    pub expected_outcome: ExpectedOutcome,
}

/// The parameters that every admin operation has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CommonOptions<'a> {
    pub(crate) interrupt: Option<&'a Interrupt>,
    pub(crate) expected_outcome: Option<ExpectedOutcome>,
    pub(crate) timeout: Option<HumanDuration>,
}

impl CommonOptions<'_> {
    /// Builds the fault that runs `work`. `targets` is for display. `needs` lists the affected groups; empty means the
    /// whole service.
    pub(crate) fn resolve(&self, work: OperationKind, targets: Vec<NodeName>, needs: Vec<String>) -> ResolvedFault {
        ResolvedFault {
            targets,
            affected: Vec::new(),
            not_running: Vec::new(),
            needs,
            action: Action::Operation(Box::new(OperationPlan {
                work,
                interrupt: self.interrupt.cloned(),
                timeout: timeout(self.timeout),
                expected_outcome: ExpectedOutcome::or_default(self.expected_outcome, self.interrupt),
            })),
        }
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
        interrupt
    ) => {
        $(#[$meta])*
        #[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize, schemars::JsonSchema)]
        #[serde(deny_unknown_fields)]
        pub struct $name {
            $($fields)*
            $(#[$interrupt])*
            #[serde(default, skip_serializing_if = "Option::is_none")]
            pub interrupt: Option<$crate::operation::Interrupt>,
            /// Accepted outcome. Defaults to `completed`. With an interrupt, defaults to `aborted` for `with: abort` and to
            /// `any` otherwise, except for the membership changes and switchovers of a system of kind command.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            pub expect_outcome: Option<$crate::operation::ExpectedOutcome>,
            /// Timeout for the operation. Defaults to 60s.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            pub timeout: Option<firedrill_core::base::HumanDuration>,
        }

        impl $name {
            const fn common(&self) -> $crate::operation::CommonOptions<'_> {
                $crate::operation::CommonOptions {
                    interrupt: self.interrupt.as_ref(),
                    expected_outcome: self.expect_outcome,
                    timeout: self.timeout,
                }
            }
        }
    };
}
pub(crate) use operation_step;

/// The work that an operation does.
#[derive(Clone, Debug, PartialEq)]
pub enum OperationKind {
    /// The system runs the operation after the harness requests it.
    Delegated(AdminOperation),
    /// The harness restarts nodes one at a time.
    Rollout(Rollout),
    /// The harness runs these steps on the nodes of an external system.
    Procedure(Vec<(NodeName, ProcedureStep)>),
    /// The harness restores all nodes from a backup.
    Restore {
        /// All nodes.
        nodes: Vec<NodeName>,
        /// ID of the backup. Defaults to the latest.
        from: Option<String>,
        /// Read rate limit. Defaults to the nodes' configured limit.
        bytes_per_second: Option<u64>,
    },
    /// Nodes write a backup, and the harness tells them when to finish.
    Backup {
        /// Nodes that write the backup.
        writers: Vec<NodeName>,
        /// Write rate limit per node. Defaults to the nodes' configured limit.
        bytes_per_second: Option<u64>,
        /// Minimum time for which log entries are appended after the snapshots.
        follow: Duration,
        /// Whether the writers continue until they are told to finish.
        held: bool,
    },
}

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

/// Validates an operation timeout.
pub(crate) fn check_timeout(configured: Option<HumanDuration>) -> Result<(), SpecError> {
    match configured {
        Some(timeout) if timeout.get().is_zero() || timeout > TIMEOUT_MAX => Err(SpecError::Invalid(format!(
            "`timeout: {timeout}` is out of range; use more than 0s and at most {TIMEOUT_MAX}"
        ))),
        _ => Ok(()),
    }
}
