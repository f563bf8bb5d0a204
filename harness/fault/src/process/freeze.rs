//! `freeze`: suspends the target's processes, leaving their connections open.

use firedrill_backend::BackendError;
use firedrill_core::history::Unreachable;

use crate::prelude::*;

/// Sends SIGSTOP. The heal sends SIGCONT.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Freeze(pub Target);

register_fault!(Freeze);

impl FaultKind for Freeze {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "freeze",
        group: FaultGroup::Process,
        summary: "sends SIGSTOP; the heal sends SIGCONT",
        evidence: "every thread of the process is in state T; after the heal none is",
        example: "freeze: leader",
        needs: &[Capability::FREEZE],
        heals: true,
    };
    const VARIANTS: &'static [Variant] = &[Impact::Down.variant(4, "$node")];

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let mut footprint = context.on_running(&self.0)?;
        footprint.unreachable = Vec::from_iter(footprint.targets.iter().map(|it| (it.clone(), Unreachable::Frozen)));
        Ok(ResolvedFault::new(self.clone(), footprint))
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.0]
    }
}

#[async_trait]
impl Injector for Freeze {
    async fn inject(&mut self, fault: &FaultContext) -> Result<Injected, BoxError> {
        fault.hold(self.clone());
        Ok(Injected::Active(
            fault.nodes().signal(fault.targets(), NodeSignal::Stop).await?,
        ))
    }

    async fn heal(&mut self, fault: &FaultContext) -> Result<Evidence, HealError> {
        fault.release();
        let targets = fault.targets().iter().cloned();
        let (free, held): (Vec<_>, Vec<_>) = targets.partition(|node| fault.held::<Self>(node).is_empty());
        let (mut parts, mut resumed_early) = (Vec::new(), false);
        for node in free {
            match fault
                .backend()
                .signal(std::slice::from_ref(&node), NodeSignal::Cont)
                .await
            {
                Ok(observed) => {
                    resumed_early |= observed.iter().any(|it| it.resumed_early);
                    parts.extend(observed.into_iter().map(Evidence::from));
                }
                Err(BackendError::NotRunning { how, .. }) => {
                    parts.push(fault.nodes().seen_now(format!("{node}: process has exited ({how})")));
                }
                Err(error) => {
                    fault.nodes().record_timeout(&error);
                    return Err(HealError::dirty(error));
                }
            }
        }
        if resumed_early {
            fault.record_inconclusive("ended early: something else resumed a process of its target");
        }
        let mut evidence = Evidence::combine(parts, fault.clock().now());
        if !held.is_empty() {
            evidence.text = format!("{}; {} still frozen by another fault", evidence.text, held.join(", "));
        }
        Ok(evidence)
    }
}
