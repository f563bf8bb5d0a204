//! `disconnect`: disconnects many devices at once and optionally reconnects them gradually.

use crate::{amount::Amount, prelude::*};

/// Maximum reconnect period.
const OVER_MAX: HumanDuration = HumanDuration::from_secs(3600);

/// Devices close their streams and do not reopen them. A fraction can reconnect gradually; the rest reconnect together
/// at the heal. Sessions are kept, and users continue to send over other connections.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Disconnect {
    /// Fraction of devices affected, chosen by the seed. Greater than 0 and at most 1. Defaults to 1.
    #[serde(default = "Amount::all")]
    pub share: Amount,
    /// Devices that reconnect before the heal. Defaults to none.
    pub back: Option<Reconnect>,
}

/// How devices reconnect before the heal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Reconnect {
    /// Fraction of the disconnected devices that reconnect. Greater than 0 and at most 1. Defaults to 1.
    #[serde(default = "Amount::all")]
    pub share: Amount,
    /// Period over which they reconnect, each at a time chosen by the seed. At most 1h.
    pub over: HumanDuration,
}

register_fault!(Disconnect);

impl FaultKind for Disconnect {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "disconnect",
        group: FaultGroup::Client,
        summary: "disconnects devices at once and reconnects a fraction gradually; the heal reconnects the rest",
        evidence: "the devices confirm that they have disconnected, and after the heal that they have resumed",
        example: "disconnect: { share: 0.8, back: { share: 0.9, over: 10s } }",
        needs: &[capability::SESSIONS],
        heals: true,
    };
    const VARIANTS: &'static [Variant] = &[Impact::Degradation.variant(2, "{ share: 0.5 }")];
    const LABEL: Option<&'static str> = Some("client disconnect");

    fn check(&self, _: &Topology) -> Result<(), SpecError> {
        self.share.check_share()?;
        let Some(back) = &self.back else { return Ok(()) };
        back.share.check_share()?;
        if back.over.get().is_zero() || back.over > OVER_MAX {
            return SpecError::invalid(format!(
                "`over: {}` is out of range; use more than 0s and at most {OVER_MAX}, or use `restart_clients` to \
                 reconnect immediately",
                back.over
            ));
        }
        Ok(())
    }

    fn resolve(&self, _: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        Ok(ResolvedFault::new(self.clone(), Footprint::sessions()))
    }
}

#[async_trait]
impl Injector for Disconnect {
    async fn inject(&mut self, fault: &FaultContext) -> Result<Injected, BoxError> {
        let reconnect = self.back.as_ref().map(|back| (back.share.get(), back.over.get()));
        let devices = fault.clients()?.disconnect();
        let held = devices.hold(fault.id(), self.share.get(), reconnect, fault.clock());
        Ok(Injected::Active(held.await?.into()))
    }

    async fn heal(&mut self, fault: &FaultContext) -> Result<Evidence, HealError> {
        let devices = fault.clients()?.disconnect();
        Ok(devices.release(fault.id(), fault.clock()).await.into())
    }
}
