//! `verification`: makes the SMS provider that delivers verification codes slow or unavailable.

use firedrill_core::{base::HumanDuration, target::Topology};
use firedrill_fault::{FaultGroup, FaultKind, FaultKindInfo, Footprint, ResolveContext, ResolvedFault, SpecError};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::system::VERIFICATION;

/// Degrades the external provider that delivers verification codes. Set exactly one field.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Verification {
    /// Delivery time of a code during the fault.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delay: Option<HumanDuration>,
    /// If `true`, no codes are delivered.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub failing: bool,
}

firedrill_fault::register_fault!(Verification);

impl FaultKind for Verification {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "verification",
        group: FaultGroup::Dependency,
        summary: "makes the provider of sign-up verification codes slow or unavailable",
        evidence: "every running node reports the fault, and a requested code is delayed or refused; after the heal it \
         arrives",
        example: "verification: { failing: true }",
        needs: &[VERIFICATION],
        heals: true,
    };

    fn check(&self, _: &Topology) -> Result<(), SpecError> {
        match (self.delay, self.failing) {
            (None, true) => Ok(()),
            (Some(delay), false) if !delay.get().is_zero() => Ok(()),
            _ => Err(SpecError::Invalid(
                "set either `delay`, such as `delay: 2s`, or `failing: true`".to_owned(),
            )),
        }
    }

    fn resolve(&self, _: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        Ok(ResolvedFault::new(
            self.clone(),
            Footprint::of(vec!["verification".to_owned()]),
        ))
    }
}
