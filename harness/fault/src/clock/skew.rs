//! `clock_skew`: shifts the target's wall clocks until the heal.

use tokio::{sync::oneshot, task::JoinHandle};

use super::{offset::ClockOffset, shift};
use crate::prelude::*;

/// Sets the wall clock of each target node ahead or behind. The heal steps it back. Overlapping offsets add up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ClockSkew {
    /// Nodes whose clocks are wrong.
    pub target: Target,
    /// Difference from the correct time. Negative is behind.
    pub offset: ClockOffset,
}

register_fault!(ClockSkew);

impl FaultKind for ClockSkew {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "clock_skew",
        group: FaultGroup::Clock,
        summary: "sets the wall clock of nodes ahead or behind; the heal corrects it",
        evidence: "no process of the node uses the real time, and its server reads the shifted clock before the heal",
        example: "clock_skew: { target: leader, offset: -5m }",
        needs: &[Capability::WALL_CLOCK],
        heals: true,
    };
    const VARIANTS: &'static [Variant] = &[
        Impact::Degradation.variant(1, "{ target: $node, offset: +5m }"),
        Impact::Degradation.variant(1, "{ target: $node, offset: -5m }"),
    ];

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let (offset, footprint) = (self.offset, context.on_running(&self.target)?);
        Ok(ResolvedFault::new(Skew { offset, watch: None }, footprint))
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.target]
    }
}

struct Skew {
    offset: ClockOffset,
    /// The task that watches the nodes until its sender is dropped. A check at the heal alone would miss a node that
    /// has exited since.
    watch: Option<(oneshot::Sender<()>, JoinHandle<shift::Watch>)>,
}

#[async_trait]
impl Injector for Skew {
    async fn inject(&mut self, fault: &FaultContext) -> Result<Injected, BoxError> {
        let evidence = shift::shift(fault, self.offset).await?;
        let (stop, stopped) = oneshot::channel();
        let watch = shift::Watch::new(fault).run(stopped, shift::Until::End);
        self.watch = Some((stop, tokio::spawn(watch)));
        Ok(Injected::Active(evidence))
    }

    async fn heal(&mut self, fault: &FaultContext) -> Result<Evidence, HealError> {
        let (mut reads, mut is_complete) = (None, true);
        if let Some((stop, task)) = self.watch.take() {
            drop(stop);
            // If the task has panicked, no node is known to have read its clock.
            let watch = task.await.unwrap_or_else(|_| shift::Watch::new(fault));
            (reads, is_complete) = (Some(watch.confirm_reads()), watch.is_complete());
        }
        if let Ok(clocks) = fault.backend().wall_clocks() {
            for node in fault.targets() {
                clocks.clear(node, fault.id())?;
            }
        }
        let at = fault.clock().now();
        let Some(reads) = reads else {
            return Ok(Evidence::nothing_to_undo(at));
        };
        // The node may have used the real time since the last check.
        if is_complete && let Err(error) = shift::inspect(fault).await {
            fault.record_inconclusive(&format!("was incomplete: {error}"));
        }
        Ok((at, format!("{reads}; offset removed")).into())
    }
}
