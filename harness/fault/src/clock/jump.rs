//! `clock_jump`: steps the target's wall clocks once.

use std::time::Duration;

use super::{offset::ClockOffset, shift};
use crate::prelude::*;

/// How long after a jump each node must have read its clock.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Steps the wall clock of each target node, as NTP or an operator would. The clock runs on from there, also after a
/// restart, until an opposite jump or the end of the run. Jumps add up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ClockJump {
    /// Nodes whose clocks jump.
    pub target: Target,
    /// Size of the step. Negative is backwards.
    pub offset: ClockOffset,
}

register_fault!(ClockJump);

impl FaultKind for ClockJump {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "clock_jump",
        group: FaultGroup::Clock,
        summary: "steps the wall clock of nodes forwards or backwards and leaves it there",
        evidence: "no process of the node uses the real time, and its server reads the shifted clock within 5 s",
        example: "clock_jump: { target: all, offset: +1h }",
        needs: &[Capability::WALL_CLOCK],
        heals: false,
    };

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        Ok(ResolvedFault::new(self.clone(), context.on_running(&self.target)?))
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.target]
    }
}

#[async_trait]
impl Injector for ClockJump {
    async fn inject(&mut self, fault: &FaultContext) -> Result<Injected, BoxError> {
        let Evidence { at, text } = shift::shift(fault, self.offset).await?;
        let (clock, end) = (fault.clock(), at.plus(READ_TIMEOUT));
        let watch = shift::Watch::new(fault).run(clock.sleep_until(end), shift::Until::AllRead);
        let watch = watch.await;
        let text = format!("{text}; {}", watch.confirm_reads());
        if watch.all_have_read() && !clock.is_virtual() {
            // The offset stays, so every process that starts until the end of the run must see it too.
            let mut run_end = fault.run_end();
            tokio::spawn(async move {
                watch.run(run_end.reached(), shift::Until::End).await.confirm_reads();
            });
        }
        Ok(Injected::once(Evidence { at, text }))
    }
}
