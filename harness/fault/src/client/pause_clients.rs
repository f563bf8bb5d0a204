//! `pause_clients`: devices stop reading but stay connected.

use crate::{amount::Amount, prelude::*};

/// Devices stop reading and acknowledging, and open no new streams, while their connections stay open. This models
/// frozen or unreachable phones. Users continue to send over other connections. Messages for these devices fill the 64
/// KiB stream window and then queue at the service. After the heal the devices resume where they stopped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PauseClients {
    /// Fraction of devices affected, chosen by the seed. Greater than 0 and at most 1. Defaults to 1.
    #[serde(default = "Amount::all")]
    pub share: Amount,
}

register_fault!(PauseClients);

impl FaultKind for PauseClients {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "pause_clients",
        group: FaultGroup::Client,
        summary: "devices stop reading but stay connected; the heal resumes them",
        evidence: "the devices confirm that they have paused, and after the heal that they have resumed",
        example: "pause_clients: { share: 0.3 }",
        needs: &[capability::SESSIONS],
        heals: true,
    };
    const VARIANTS: &'static [Variant] = &[Impact::Degradation.variant(1, "{ share: 0.3 }")];
    const LABEL: Option<&'static str> = Some("client pause");

    fn check(&self, _: &Topology) -> Result<(), SpecError> {
        self.share.check_share()
    }

    fn resolve(&self, _: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        Ok(ResolvedFault::new(self.clone(), Footprint::sessions()))
    }
}

#[async_trait]
impl Injector for PauseClients {
    async fn inject(&mut self, fault: &FaultContext) -> Result<Injected, BoxError> {
        let devices = fault.clients()?.pause();
        let held = devices.hold(fault.id(), self.share.get(), fault.clock());
        Ok(Injected::Active(held.await?.into()))
    }

    async fn heal(&mut self, fault: &FaultContext) -> Result<Evidence, HealError> {
        Ok(fault.clients()?.pause().release(fault.id(), fault.clock()).await.into())
    }
}
