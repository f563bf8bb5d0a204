//! `until_repaired`: a partition that lasts until simulated operators can repair it.

use firedrill_backend::{Capability, Plane};
use firedrill_core::{
    base::HumanDuration,
    target::{Target, Topology},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    network::{
        partition::Partition,
        repair::{OperatorAccess, Repair},
    },
    resolve::{Action, ResolveContext, ResolvedFault},
    spec::{FaultGroup, FaultKind, FaultKindInfo},
    spec_error::SpecError,
};

/// Minimum for `try_every`, which is also the timeout of one attempt.
const TRY_INTERVAL_MIN: HumanDuration = HumanDuration::from_millis(100);

/// A partition that is repaired as soon as operator tools reach a node, or otherwise when an operator arrives on site.
/// All times are measured from the start of the fault.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UntilRepaired {
    /// The partition to apply.
    pub partition: Partition,
    /// The network path that operator tools use.
    pub tools: OperatorAccess,
    /// When operators notice the fault and first try their tools.
    pub noticed_after: HumanDuration,
    /// Interval between attempts. Defaults to 1s.
    #[serde(default = "UntilRepaired::try_every")]
    pub try_every: HumanDuration,
    /// When an operator arrives on site and repairs the fault manually.
    pub on_site_after: HumanDuration,
}

impl UntilRepaired {
    const fn try_every() -> HumanDuration {
        HumanDuration::from_secs(1)
    }
}

crate::register_fault!(UntilRepaired);

impl FaultKind for UntilRepaired {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "until_repaired",
        group: FaultGroup::Network,
        summary: "a partition that operators repair once their in-band or out-of-band tools reach a node, or once they \
         are on site",
        evidence: "same as `partition`; the heal evidence also reports the tools' attempts",
        example: "until_repaired: { partition: { all_nodes: true }, tools: in_band, noticed_after: 2s, \
                  on_site_after: 20s }",
        needs: &[Capability::Tools],
        heals: false,
    };

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        self.partition.check(topology)?;
        if self.noticed_after >= self.on_site_after {
            return Err(SpecError::Invalid(format!(
                "`noticed_after: {}` must be less than `on_site_after: {}`",
                self.noticed_after, self.on_site_after
            )));
        }
        if self.try_every < TRY_INTERVAL_MIN {
            return Err(SpecError::Invalid(format!(
                "`try_every: {}` is too short; use at least {TRY_INTERVAL_MIN}",
                self.try_every
            )));
        }
        Ok(())
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let mut resolved = self.partition.resolve(context)?;
        if let Action::LinkRules(rules) = resolved.action {
            let repair = Repair {
                tools: self.tools,
                noticed_after: self.noticed_after.get(),
                try_every: self.try_every.get(),
                on_site_after: self.on_site_after.get(),
            };
            resolved.action = Action::UntilRepaired { rules, repair };
        }
        Ok(resolved)
    }

    fn targets(&self) -> Vec<&Target> {
        self.partition.targets()
    }

    fn plane(&self) -> Option<Plane> {
        Some(self.partition.plane)
    }

    fn needs_packets(&self) -> bool {
        self.partition.reject
    }
}
