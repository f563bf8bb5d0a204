//! `restart_clients`: restarts many devices at once.

use crate::{amount::Amount, prelude::*};

/// Devices drop their streams and sessions and log in again, as if all users opened the app at the same time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RestartClients {
    /// Fraction of devices affected, chosen by the seed. Greater than 0 and at most 1. Defaults to 1.
    #[serde(default = "Amount::all")]
    pub share: Amount,
}

register_fault!(RestartClients);

impl FaultKind for RestartClients {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "restart_clients",
        group: FaultGroup::Client,
        summary: "devices drop their sessions and log in again, all at once; nothing to heal",
        evidence: "the devices confirm that they have dropped their sessions",
        example: "restart_clients: { share: 0.5 }",
        needs: &[capability::SESSIONS],
        heals: false,
    };
    const LABEL: Option<&'static str> = Some("client restart");

    fn check(&self, _: &Topology) -> Result<(), SpecError> {
        self.share.check_share()
    }

    fn resolve(&self, _: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let mut footprint = Footprint::sessions();
        footprint.description = Some(match self.share.get() {
            1.0.. => "restart of all clients".to_owned(),
            share => format!("restart of {:.0} % of clients", share * 100.0),
        });
        Ok(ResolvedFault::new(self.clone(), footprint))
    }
}

#[async_trait]
impl Injector for RestartClients {
    async fn inject(&mut self, fault: &FaultContext) -> Result<Injected, BoxError> {
        let restarted = fault.clients()?.restart(self.share.get(), fault.clock());
        Ok(Injected::once(restarted.await?.into()))
    }
}
