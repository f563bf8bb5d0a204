//! `ramp_logins`: ramps the login rate limit of every node, as an operator would.

use firedrill_core::{
    base::{HumanDuration, Rate},
    target::Topology,
};
use firedrill_fault::{FaultGroup, FaultKind, FaultKindInfo, Footprint, ResolveContext, ResolvedFault, SpecError};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::system::LOGIN_LIMIT;

/// Maximum ramp time.
const RAMP_MAX: HumanDuration = HumanDuration::from_secs(3600);

/// Overrides the system-wide login rate limit, which is split equally between the nodes. The limit changes linearly and
/// then stays at its final value. The heal restores each node's configured limit. A node that starts during the fault
/// uses its configured limit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RampLogins {
    /// Initial system-wide limit.
    pub from: Rate,
    /// Final system-wide limit.
    pub to: Rate,
    /// Duration of the ramp, at most 1h.
    pub over: HumanDuration,
}

firedrill_fault::register_fault!(RampLogins);

impl FaultKind for RampLogins {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "ramp_logins",
        group: FaultGroup::Client,
        summary: "ramps the login rate limit from one value to another; the heal restores the configured limit",
        evidence: "every running node reports the operator's ramp and the expected current rate; after the heal, the \
         configured limit",
        example: "ramp_logins: { from: 6/s, to: 60/s, over: 10s }",
        needs: &[LOGIN_LIMIT],
        heals: true,
    };

    fn check(&self, _: &Topology) -> Result<(), SpecError> {
        if self.over.get().is_zero() || self.over > RAMP_MAX {
            return Err(SpecError::Invalid(format!(
                "`over: {}` is out of range; use more than 0s and at most {RAMP_MAX}",
                self.over
            )));
        }
        Ok(())
    }

    fn resolve(&self, _: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        Ok(ResolvedFault::new(
            self.clone(),
            Footprint::of(vec!["log-in limit".to_owned()]),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ramp_must_be_nonzero_and_at_most_an_hour() {
        let check = |yaml: &str| {
            let spec: RampLogins = serde_saphyr::from_str(yaml).expect("valid YAML");
            spec.check(&Topology::default()).map_err(|error| error.to_string())
        };
        assert_eq!(check("{ from: 6/s, to: 60/s, over: 10s }"), Ok(()));
        assert_eq!(
            check("{ from: 60/s, to: 6/s, over: 60m }"),
            Ok(()),
            "a limit can be lowered"
        );
        for over in ["0s", "61m"] {
            let error = check(&format!("{{ from: 6/s, to: 60/s, over: {over} }}")).expect_err("refused");
            assert!(error.contains("more than 0s and at most"), "{error}");
        }
    }
}
