//! `undrain_zone`: moves replicas back to a drained zone, in stages.

use firedrill_system::{FILL_PHASES, Goal};

use super::PLACEMENT_OPERATION;
use crate::{operation::goal_step, prelude::*};

/// Maximum number of stages.
const STAGES_MAX: u32 = 100;

goal_step! {
    /// Returns a drained zone to service. Replicas move first, in stages, then leaders.
    pub struct UndrainZone {
        /// Name of the zone.
        pub zone: String,
        /// Number of stages, at most 100. Defaults to 1.
        pub stages: Option<u32>,
        /// Pause between stages. Defaults to none.
        pub pause: Option<HumanDuration>,
    }
    /// Fault to inject mid-operation. The trigger is a phase (`move_replicas`, `move_leaders`, `aborting`), a phase of
    /// one of its replica moves (see `move_replica`), or a percentage of moves completed.
    interrupt
}

register_fault!(UndrainZone);

impl FaultKind for UndrainZone {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "undrain_zone",
        summary: "moves replicas, then leaders, back to a drained zone in stages, via the placement group; nothing to heal",
        example: "undrain_zone: { zone: a, stages: 2 }",
        ..PLACEMENT_OPERATION
    };

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        target::check(&Target::Zone(self.zone.clone()), topology)?;
        SpecError::check_count("stages", self.stages, STAGES_MAX)?;
        if let (Some(pause), None | Some(1)) = (self.pause, self.stages) {
            return SpecError::invalid(format!(
                "`pause: {pause}` has no effect with one stage; set `stages` to 2 or more, or remove it"
            ));
        }
        self.common().check_goal(FILL_PHASES)
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let nodes = context.nodes(&Target::Zone(self.zone.clone()))?;
        let goal = Goal::ReturnZone {
            zone: self.zone.clone(),
            stages: self.stages.unwrap_or(1),
            pause_ms: self.pause.map_or(0, HumanDuration::as_millis),
        };
        Ok(self.common().resolve_goal(goal, nodes, Vec::new()))
    }
}
