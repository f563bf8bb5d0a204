//! The injector of faults that take nodes down until the heal.

use crate::prelude::*;

/// Sends a signal that ends the targets. The heal starts them.
pub(super) struct Shutdown(pub(super) NodeSignal);

/// Builds a fault whose `injector` takes down the running nodes of `target` with `signal`, and starts them again.
pub(super) fn take_down(
    injector: impl Injector,
    signal: NodeSignal,
    target: &Target,
    context: &mut ResolveContext<'_>,
) -> Result<ResolvedFault, SpecError> {
    let mut footprint = context.on_running(target)?;
    footprint.restarts_nodes = true;
    footprint.ends_nodes_at_once = signal != NodeSignal::Term;
    Ok(ResolvedFault::new(injector, footprint))
}

#[async_trait]
impl Injector for Shutdown {
    async fn inject(&mut self, fault: &FaultContext) -> Result<Injected, BoxError> {
        Ok(Injected::Active(fault.nodes().signal(fault.targets(), self.0).await?))
    }

    async fn heal(&mut self, fault: &FaultContext) -> Result<Evidence, HealError> {
        fault.nodes().start(fault.targets()).await
    }
}
