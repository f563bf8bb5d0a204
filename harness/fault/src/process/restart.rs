//! `restart`: stops the target's processes gracefully and starts them again immediately.

use super::shutdown::take_down;
use crate::prelude::*;

/// Sends the stop signal (SIGTERM by default) and restarts the node immediately. Nothing to heal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Restart(pub Target);

register_fault!(Restart);

impl FaultKind for Restart {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "restart",
        group: FaultGroup::Process,
        summary: "sends the stop signal (SIGTERM by default) and restarts the node immediately; nothing to heal",
        evidence: "the process exited, and a new one became ready",
        example: "restart: any_follower",
        needs: &[Capability::PROCESSES],
        heals: false,
    };

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        take_down(self.clone(), NodeSignal::Term, &self.0, context)
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.0]
    }
}

#[async_trait]
impl Injector for Restart {
    async fn inject(&mut self, fault: &FaultContext) -> Result<Injected, BoxError> {
        let began = fault.nodes().signal(fault.targets(), NodeSignal::Term).await?;
        let ended = fault.nodes().start(fault.targets()).await;
        let ended = ended.map_err(|error| format!("{}; then: {error}", began.text))?;
        Ok(Injected::Finished { began, ended })
    }
}
