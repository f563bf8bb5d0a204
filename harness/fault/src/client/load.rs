//! `load`: multiplies the request rate.

use crate::{amount::Amount, prelude::*};

/// Maximum ramp time.
const RAMP_MAX: HumanDuration = HumanDuration::from_secs(3600);
/// Maximum rate multiplier.
const FACTOR_MAX: f64 = 100.0;

/// Multiplies the rate of every load on the system. Probes are unaffected, and the schedule stays open-loop.
/// Overlapping factors multiply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Load {
    /// Rate multiplier. Greater than 0 and at most 100.
    pub factor: Amount,
    /// Duration of a linear ramp to the new rate, at most 1h. Defaults to an immediate step.
    pub ramp: Option<HumanDuration>,
}

register_fault!(Load);

impl FaultKind for Load {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "load",
        group: FaultGroup::Client,
        summary: "multiplies the request rate; the heal restores the previous rate",
        evidence: "the generator has issued operations at the new rate, or on the ramp to it",
        example: "load: { factor: 3 }",
        needs: &[capability::LOAD],
        heals: true,
    };
    const LABEL: Option<&'static str> = Some("load change");

    fn check(&self, _: &Topology) -> Result<(), SpecError> {
        if !(self.factor.get() > 0.0 && self.factor.get() <= FACTOR_MAX) {
            return SpecError::invalid(format!(
                "`factor: {}` is out of range; use more than 0 and at most {FACTOR_MAX}",
                self.factor
            ));
        }
        let Some(over) = self.ramp else { return Ok(()) };
        if over.get().is_zero() || over > RAMP_MAX {
            return SpecError::invalid(format!(
                "`ramp: {over}` is out of range; use more than 0s and at most {RAMP_MAX}, or omit it for a \
                 step change"
            ));
        }
        if (self.factor.get() - 1.0).abs() < 1e-3 {
            return SpecError::invalid(format!(
                "`factor: {}` does not change the rate, so there is no ramp; remove `ramp`",
                self.factor
            ));
        }
        Ok(())
    }

    fn resolve(&self, _: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let mut footprint = Footprint::clients();
        footprint.description = Some(format!("load × {}", self.factor));
        Ok(ResolvedFault::new(self.clone(), footprint))
    }
}

#[async_trait]
impl Injector for Load {
    async fn inject(&mut self, fault: &FaultContext) -> Result<Injected, BoxError> {
        let (clients, factor) = (fault.clients()?, self.factor.get());
        let evidence = match self.ramp {
            None => clients.hold(fault.id(), factor, fault.clock()).await?,
            Some(ramp) => clients.ramp(fault.id(), factor, ramp.get(), fault.clock()).await?,
        };
        Ok(Injected::Active(evidence.into()))
    }

    async fn heal(&mut self, fault: &FaultContext) -> Result<Evidence, HealError> {
        let released = fault.clients()?.release(fault.id(), fault.clock()).await;
        // If the workload has already ended, there is no rate to restore or verify.
        Ok(released.map_or_else(|_| Evidence::nothing_to_undo(fault.clock().now()), Evidence::from))
    }
}
