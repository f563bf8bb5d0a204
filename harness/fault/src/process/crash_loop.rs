//! `crash_loop`: kills the target's nodes again after each restart.

use firedrill_backend::Capability;
use firedrill_core::{
    base::HumanDuration,
    target::{self, Target, Topology},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    resolve::{Action, ResolveContext, ResolvedFault},
    spec::{FaultGroup, FaultKind, FaultKindInfo},
    spec_error::SpecError,
};

/// Shortest cycle, so that restarts do not take over the host.
const CYCLE_MIN: HumanDuration = HumanDuration::from_millis(100);

/// Kills the same nodes with SIGKILL and restarts them, over and over. The heal leaves them running.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CrashLoop {
    /// Nodes that crash. They are selected once, at the start.
    pub target: Target,
    /// Time from ready until the next kill. Defaults to 1s.
    #[serde(default = "one_second")]
    pub up: HumanDuration,
    /// Time from a kill until the restart. Defaults to 1s.
    #[serde(default = "one_second")]
    pub down: HumanDuration,
}

crate::register_fault!(CrashLoop);

impl FaultKind for CrashLoop {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "crash_loop",
        group: FaultGroup::Process,
        summary: "kills nodes again after each restart; the heal leaves them running",
        evidence: "each kill and restart is confirmed as for `kill`; fewer than two kills make the run inconclusive",
        example: "crash_loop: { target: leader, up: 500ms, down: 1s }",
        needs: &[Capability::Processes],
        heals: true,
    };

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        target::check(&self.target, topology)?;
        if self.up.get() + self.down.get() < CYCLE_MIN.get() {
            return Err(SpecError::Invalid(format!(
                "`up: {}` and `down: {}` are too short; together they must be at least {CYCLE_MIN}",
                self.up, self.down
            )));
        }
        Ok(())
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let (up, down) = (self.up.get(), self.down.get());
        context.on_running(&self.target, |nodes| Action::CrashLoop { nodes, up, down })
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.target]
    }
}

const fn one_second() -> HumanDuration {
    HumanDuration::from_secs(1)
}
